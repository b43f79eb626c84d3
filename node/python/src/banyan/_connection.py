"""Sending the node requests, and waiting for it."""

import asyncio
import contextlib
import json
import logging
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from typing import TypeVar
from urllib.parse import quote, urlencode

import aiohttp
from yarl import URL

from ._address import Address
from ._durations import Duration, to_seconds
from ._types import Error, Json, Unreachable

T = TypeVar("T")
Query = Sequence[tuple[str, object]]

log = logging.getLogger("banyan")

RETRY_PAUSE_S = 0.1
# A node whose machine has vanished closes no connection. TCP notices after 10 s of silence and three probes.
KEEPALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 3, "TCP_KEEPCNT": 3}


class NotSent(Unreachable):
    """No node has seen the request."""


def path_of(route: str, name: str, action: str = "") -> str:
    return f"/v1/{route}/{quote(name, safe='')}{action}"


def unwrap(document: bytes) -> Json:
    """The data of an answer. Raises the error that it is."""
    try:
        envelope = json.loads(document)
        data: Json = envelope["data"]
    except (ValueError, KeyError, TypeError):
        raise Error("internal", f"this is not the answer of a node: {document[:80]!r}") from None
    if envelope.get("schema") != "banyan.error/v1":
        return data
    kind = NotSent if data["code"] in ("shutting_down", "too_many_connections") else Error
    raise kind(data["code"], data["message"], data.get("hint") or "", data.get("details"))


@contextlib.contextmanager
def losses() -> Iterator[None]:
    """Turns the failures of a connection into Unreachable."""
    try:
        yield
    except (aiohttp.ClientError, OSError) as error:
        raise Unreachable("unreachable", f"the connection to the node broke: {error}") from None


def tcp_socket(found: aiohttp.AddrInfoType) -> socket.socket:
    made = socket.socket(*found[:3])
    made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in KEEPALIVE.items():
        if hasattr(socket, name):
            made.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return made


class Connection:
    """The way to one node."""

    def __init__(self, address: Address, patience: Duration | None) -> None:
        self.address = address
        self._patience = None if patience is None else to_seconds(patience)
        self._sessions: dict[str, aiohttp.ClientSession] = {}
        self._is_away = False
        self._is_closed = False

    def _session(self, address: str) -> aiohttp.ClientSession:
        if address not in self._sessions:
            connector: aiohttp.BaseConnector
            if self.address.is_url:
                connector = aiohttp.TCPConnector(limit=0, use_dns_cache=False, socket_factory=tcp_socket)
            else:
                connector = aiohttp.UnixConnector(address, limit=0)
            timeout = aiohttp.ClientTimeout(total=None, sock_connect=5)
            self._sessions[address] = aiohttp.ClientSession(connector=connector, timeout=timeout)
        return self._sessions[address]

    def check_open(self) -> None:
        if self._is_closed:
            raise ValueError("the node's client is closed")

    async def open(
        self,
        method: str,
        path: str,
        query: Query = (),
        body: bytes | AsyncIterator[bytes] | None = None,
        headers: dict[str, str] | None = None,
    ) -> aiohttp.ClientResponse:
        """Sends one request. The caller closes the response. Parameters that are None are left out."""
        self.check_open()
        place, headers = self.address.find(), dict(headers or {})
        base = place if self.address.is_url else "http://banyan"
        if token := self.address.token():
            headers["Authorization"] = f"Bearer {token}"
        given = urlencode([(key, value) for key, value in query if value is not None], quote_via=quote)
        url = URL(f"{base}{path}?{given}", encoded=True)
        with losses():
            try:
                response = await self._session(place).request(method, url, data=body, headers=headers)
            except aiohttp.ClientConnectorError as error:
                raise self._not_connected(place, error) from None
            if response.status != 200:
                with contextlib.closing(response):
                    if response.status >= 500 and response.content_type != "application/json":
                        raise Unreachable("unreachable", f"a proxy has answered with {response.status}")
                    unwrap(await response.read())
                    raise Error("internal", f"the node has answered with {response.status}")
        if self._is_away:
            self._is_away = False
            log.info("the node is back")
        return response

    def _not_connected(self, place: str, error: aiohttp.ClientConnectorError) -> Error:
        if isinstance(error, aiohttp.ClientSSLError):
            return Error("denied", str(error))
        if isinstance(error.os_error, PermissionError) and not self.address.is_url:
            return Error("denied", f"this user may not use {place}", "run as the node's user, or in its --socket-group")
        is_absent = isinstance(error.os_error, FileNotFoundError | ConnectionRefusedError)
        reason = "" if is_absent else f": {error.os_error}"
        return NotSent("unreachable", f"no node answers at {self.address}{reason}", self.address.hint())

    async def call(
        self,
        method: str,
        path: str,
        query: Query = (),
        body: bytes | None = None,
        headers: dict[str, str] | None = None,
    ) -> Json:
        """Sends one request, and returns the data of its answer."""
        async with await self.open(method, path, query, body, headers) as response:
            with losses():
                return unwrap(await response.read())

    async def known_tracks(self) -> list[Json]:
        """The tracks that the node knows of without asking others."""
        return list((await self.call("GET", "/v1/tracks", headers={"Cache-Control": "only-if-cached"}))["tracks"])

    async def retry(self, attempt: Callable[[], Awaitable[T]], on: type[Unreachable] = Unreachable) -> T:
        """Retries `attempt` while the node is down."""
        since: float | None = None
        while True:
            try:
                return await attempt()
            except on as error:
                since = since or time.monotonic()
                if self._patience is not None and time.monotonic() - since >= self._patience:
                    raise
                if not self._is_away:
                    self._is_away = True
                    log.warning("waiting for the node: %s", error)
            await asyncio.sleep(RETRY_PAUSE_S)

    async def close(self) -> None:
        self._is_closed = True
        for session in self._sessions.values():
            await session.close()
