"""Finding the node, sending it requests, and waiting for it."""

import asyncio
import contextlib
import json
import logging
import os
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import TypeVar
from urllib.parse import quote, urlencode

import aiohttp
from yarl import URL

from ._types import Error, File, Json, Unreachable

T = TypeVar("T")
Query = Sequence[tuple[str, object]]

log = logging.getLogger("banyan")

RETRY_PAUSE_S = 0.1
# A node whose machine has vanished closes no connection. TCP notices after 10 s of silence and three probes.
KEEPALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 3, "TCP_KEEPCNT": 3}


class NotSent(Unreachable):
    """No node has seen the request."""


def default_address() -> str:
    """The node that the environment names, or else the one that the `banyan` command would talk to."""
    if named := os.environ.get("BANYAN_URL") or os.environ.get("BANYAN_SOCKET"):
        return os.path.expanduser(named)
    name = f"{os.environ.get('BANYAN_MESH') or 'default'}.sock"
    own = Path(f"/tmp/banyan-{os.geteuid()}", name)
    for runtime in (os.environ.get("XDG_RUNTIME_DIR", ""), f"/run/user/{os.geteuid()}"):
        if os.path.isabs(runtime) and os.path.isdir(runtime):
            own = Path(runtime, "banyan", name)
            break
    service = Path("/run/banyan", name)
    try:
        return str(service if not os.path.exists(own) and service.exists() else own)
    except PermissionError:
        # The attempt to connect then says that access is denied.
        return str(service)


def default_token() -> str | None:
    """The token of the environment. Its file is read for each request, so that it can be replaced."""
    if token := os.environ.get("BANYAN_TOKEN"):
        return token.strip()
    if file := os.environ.get("BANYAN_TOKEN_FILE"):
        for line in Path(file).read_text().splitlines():
            if words := line.partition("#")[0].split():
                return words[0]
    return None


def path_of(route: str, name: str, action: str = "") -> str:
    return f"/v1/{route}/{quote(name, safe='')}{action}"


def seconds(time: float) -> str:
    return f"{round(time * 1000)}ms"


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
    except aiohttp.ClientConnectorError as error:
        if isinstance(error, aiohttp.ClientSSLError):
            raise Error("denied", str(error)) from None
        if isinstance(error.os_error, PermissionError):
            raise Error("denied", str(error), "run as the node's user, or in its --socket-group") from None
        raise NotSent("unreachable", str(error), "does `banyan run` run?") from None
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

    def __init__(self, address: File | None, token: str | None, patience: float | None) -> None:
        self._address = None if address is None else os.fspath(address)
        self._token = token
        self._patience = patience
        self._sessions: dict[str, aiohttp.ClientSession] = {}
        self._is_away = False
        self._is_closed = False

    def _session(self, address: str) -> aiohttp.ClientSession:
        if address not in self._sessions:
            connector: aiohttp.BaseConnector
            if "://" in address:
                connector = aiohttp.TCPConnector(limit=0, use_dns_cache=False, socket_factory=tcp_socket)
            else:
                connector = aiohttp.UnixConnector(address, limit=0)
            timeout = aiohttp.ClientTimeout(total=None, sock_connect=5)
            self._sessions[address] = aiohttp.ClientSession(connector=connector, timeout=timeout)
        return self._sessions[address]

    async def open(
        self,
        method: str,
        path: str,
        query: Query = (),
        body: bytes | AsyncIterator[bytes] | None = None,
        headers: dict[str, str] | None = None,
    ) -> aiohttp.ClientResponse:
        """Sends one request. The caller closes the response. Parameters that are None are left out."""
        if self._is_closed:
            raise ValueError("the node's client is closed")
        address = self._address or default_address()
        base, headers = "http://banyan", dict(headers or {})
        if "://" in address:
            base = address.rstrip("/")
            if token := self._token or default_token():
                headers["Authorization"] = f"Bearer {token}"
        given = urlencode([(key, value) for key, value in query if value is not None], quote_via=quote)
        url = URL(f"{base}{path}?{given}", encoded=True)
        with losses():
            response = await self._session(address).request(method, url, data=body, headers=headers)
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

    async def retry(self, attempt: Callable[[], Awaitable[T]], on: type[Unreachable] = Unreachable) -> T:
        """Repeats `attempt` while the node is away."""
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
                    log.warning("waiting for the node: %s", error.message)
            await asyncio.sleep(RETRY_PAUSE_S)

    async def close(self) -> None:
        self._is_closed = True
        for session in self._sessions.values():
            await session.close()
