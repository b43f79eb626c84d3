"""Sending the node requests, and waiting for it."""

import asyncio
import contextlib
import json
import socket
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

import aiohttp
from yarl import URL

from ._address import Address
from ._logs import log
from ._types import CLOSED, Error, Json, NoAnswer, Timeout, Unreachable, shown_as

T = TypeVar("T")
Query = Sequence[tuple[str, object]]

RETRY_PAUSE_S = 0.1
CONNECT_TIMEOUT_S = 5
# When the node is given the timeout of a call, its answer has this much longer.
ANSWER_GRACE_S = 0.75
# A wait with a patience asks at this interval whether the node is there, and lets it take at least that long to answer.
PROBE_INTERVAL_S = 0.5
PROBE_TIMEOUT_MIN_S = 0.75
# The longest patience of closing without a timeout, which must end before Docker kills the program after 10 s; and that of
# closing again while the node is still away.
CLOSE_PATIENCE_S = 8.0
CLOSE_AGAIN_PATIENCE_S = 1.0
# The time for sending what is queued after an exception or a signal.
ABORT_TIMEOUT_S = 3.0
# A node that is being asked counts as silent after this time.
SILENCE_S = 1.5
# A proxy holds a stream back if it has not begun this long before and after the node has answered another request.
HELD_BACK_S = 2.0
# A node whose machine has vanished closes no connection. TCP notices after 10 s of silence and three probes.
KEEPALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 3, "TCP_KEEPCNT": 3}

RESPONSE_BUFFERING = "set `proxy_buffering off` in nginx or `flush_interval -1` in Caddy"
BODY_SIZE = "raise `client_max_body_size` in nginx, or `request_body max_size` in Caddy"


@shown_as(Unreachable)
class NotSent(Unreachable):
    """No node has seen the request."""


@shown_as(Unreachable)
class ProxyTimeout(Unreachable):
    """A proxy has stopped waiting for the node's answer."""


def path_of(route: str, name: str, action: str = "") -> str:
    return f"/v1/{route}/{quote(name, safe='')}{action}"


def unwrap(document: bytes) -> Json:
    """The data of an answer. Raises the error that it is."""
    try:
        envelope = json.loads(document)
        data: Json = envelope["data"]
    except (ValueError, KeyError, TypeError):
        # A proxy that speaks HTTP/1.0 to the node takes the end of the connection for the end of the answer.
        if b'{"schema"'.startswith(document.strip()[:9]):
            raise Unreachable("unreachable", "the connection to the node broke before the answer") from None
        raise Error("internal", f"this is not the answer of a node: {document[:80]!r}") from None
    if envelope.get("schema") != "banyan.error/v1":
        return data
    kind = NotSent if data["code"] in ("shutting_down", "too_many_connections") else Error
    raise kind(data["code"], data["message"], data.get("hint") or "", data.get("details"))


async def _refusal(response: aiohttp.ClientResponse) -> Error:
    """The error of a response whose status is not 200."""
    if response.content_type != "application/json":
        said = f"a proxy has answered with {response.status}"
        match response.status:
            case 408:
                return Error("timeout", f"{said}: the request was too slow", "raise `client_body_timeout` in nginx")
            case 413:
                return Error("body_too_large", f"{said}: the request is too large", BODY_SIZE)
            case 414 | 431:
                return Error("proxy", f"{said}: the URL is too long", "raise `large_client_header_buffers` in nginx")
            case 504:
                return ProxyTimeout("unreachable", said, "if the node runs, raise `proxy_read_timeout` in nginx")
            case status if status >= 500:
                return Unreachable("unreachable", said)
    unwrap(await response.read() or b"%d" % response.status)
    return Error("internal", f"the node has answered with {response.status}")


@contextlib.contextmanager
def losses() -> Iterator[None]:
    """Turns the failures of a connection into Unreachable."""
    try:
        yield
    except Error:
        raise
    except (aiohttp.ClientError, OSError) as error:
        raise Unreachable("unreachable", f"the connection to the node broke: {error}") from None


def tcp_socket(found: aiohttp.AddrInfoType) -> socket.socket:
    made = socket.socket(*found[:3])
    made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in KEEPALIVE.items():
        if hasattr(socket, name):
            made.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return made


async def _unless(work: Awaitable[T], timeout_s: float | None, alarm: Callable[[], Awaitable[Error]] | None) -> T:
    """Awaits `work`. Cancels it and raises the error of `alarm` if that returns, or `_Expired` after the timeout."""
    raised: list[Exception] = []

    async def watch(alarm: Callable[[], Awaitable[Error]]) -> None:
        try:
            raised.append(await alarm())
        except Exception as error:
            raised.append(error)
        if not scope.expired():
            scope.reschedule(0)

    watching = None
    try:
        async with asyncio.timeout(timeout_s) as scope:
            watching = asyncio.create_task(watch(alarm)) if alarm else None
            return await work
    except TimeoutError:
        if not scope.expired():
            raise
    finally:
        if watching:
            watching.cancel()
    raise raised.pop() if raised else _Expired


class _Expired(Exception):
    pass


class Connection:
    """The way to one node. Requests wait for it without a limit; each call of the program sets one with `within`."""

    def __init__(self, address: Address, patience_s: float | None) -> None:
        self.address = address
        self._patience_s = patience_s
        self._sessions: dict[str, aiohttp.ClientSession] = {}
        # While the node is down: since when, and the last sign of it.
        self.absence: tuple[float, Error] | None = None
        self._answered_at = 0.0
        self._has_given_up = False
        # A node sends neither of the headers by which proxies name themselves. None until the first response.
        self.is_proxied: bool | None = None if address.is_url else False
        # Whether a stream has come through, so that no proxy holds them back.
        self._passes_streams = False
        # The paths of the publications that this client has lately given up, each with the time.
        self.abandoned: dict[str, float] = {}
        self._is_closed = False

    def _session(self, address: str) -> aiohttp.ClientSession:
        if address not in self._sessions:
            connector: aiohttp.BaseConnector
            if self.address.is_url:
                connector = aiohttp.TCPConnector(limit=0, use_dns_cache=False, socket_factory=tcp_socket)
            else:
                connector = aiohttp.UnixConnector(address, limit=0)
            timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_TIMEOUT_S, ceil_threshold=float("inf"))
            self._sessions[address] = aiohttp.ClientSession(connector=connector, timeout=timeout)
        return self._sessions[address]

    async def open(
        self,
        method: str,
        path: str,
        query: Query = (),
        body: Any = None,
        headers: dict[str, str] | None = None,
        awaits_continue: bool = False,
    ) -> aiohttp.ClientResponse:
        """Sends one request. The caller closes the response. Parameters that are None are left out."""
        if self._is_closed:
            raise ValueError(CLOSED)
        # A proxy that compresses holds small pieces of a stream back.
        place, headers = self.address.find(), {"Prefer": "heartbeat", "Accept-Encoding": "identity", **(headers or {})}
        base = place if self.address.is_url else "http://banyan"
        if "Authorization" not in headers and (token := self.address.token()):
            headers["Authorization"] = f"Bearer {token}"
        given = urlencode([(key, value) for key, value in query if value is not None], quote_via=quote)
        url = URL(f"{base}{path}?{given}", encoded=True)
        with losses():
            try:
                session = self._session(place)
                response = await session.request(method, url, data=body, headers=headers, expect100=awaits_continue)
            except aiohttp.ClientConnectorError as error:
                raise self._not_connected(place, error) from None
            except aiohttp.ConnectionTimeoutError:
                raise NotSent("unreachable", f"no node answers at {self.address}: connecting has timed out") from None
            self.is_proxied = "Server" in response.headers or "Via" in response.headers
            if response.status != 200:
                with contextlib.closing(response):
                    raise await _refusal(response)
        self._note_answer()
        return response

    def _not_connected(self, place: str, error: aiohttp.ClientConnectorError) -> Error:
        if isinstance(error, aiohttp.ClientSSLError):
            return Error("denied", str(error))
        if isinstance(error.os_error, PermissionError) and not self.address.is_url:
            return Error("denied", f"this user may not use {place}", "run as the node's user, or in its --socket-group")
        is_absent = isinstance(error.os_error, FileNotFoundError | ConnectionRefusedError)
        reason = "" if is_absent else f": {error.os_error}"
        return NotSent("unreachable", f"no node answers at {self.address}{reason}", self.address.hint())

    async def open_stream(
        self,
        method: str,
        path: str,
        query: Query = (),
        body: Any = None,
        headers: dict[str, str] | None = None,
    ) -> aiohttp.ClientResponse:
        """As `open`, for a response that the node begins at once. Fails if a proxy holds it back."""

        async def held_back() -> Error:
            await asyncio.sleep(HELD_BACK_S)
            await self.retry(self.probe)
            await asyncio.sleep(HELD_BACK_S)
            if self._passes_streams or not self.is_proxied:
                await asyncio.Future()
            return Error("proxy", f"a proxy at {self.address} holds back the stream of {path}", RESPONSE_BUFFERING)

        response = await _unless(self.open(method, path, query, body, headers), None, held_back)
        self._passes_streams = True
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

    async def known_tracks(self) -> list[Json]:
        """The tracks that the node knows of without asking others."""
        return list((await self.call("GET", "/v1/tracks", headers={"Cache-Control": "only-if-cached"}))["tracks"])

    async def probe(self) -> None:
        """Raises Unreachable unless the node answers, if only with a refusal."""
        try:
            async with await self.open("GET", "/livez") as response:
                with losses():
                    await response.read()
        except Unreachable:
            raise
        except Error:
            self._note_answer()

    def _note_answer(self) -> None:
        self._answered_at, self._has_given_up = time.monotonic(), False
        if self.absence:
            self.absence = None
            log.info("the node is back")

    async def pause(self, error: Error) -> None:
        """Waits before the next attempt after `error`."""
        if isinstance(error, Unreachable):
            if self.absence is None:
                log.warning("waiting for the node: %s", error)
            self.absence = (self.absence[0] if self.absence else time.monotonic(), error)
        await asyncio.sleep(RETRY_PAUSE_S)

    async def retry(self, attempt: Callable[[], Awaitable[T]], on: type[Unreachable] = Unreachable) -> T:
        """Retries `attempt` while the node is down."""
        while True:
            try:
                return await attempt()
            except NoAnswer:
                raise
            except on as error:
                await self.pause(error)

    def check_patience(self) -> None:
        """Raises Unreachable if the node has been down for longer than the patience. Any thread may call this."""
        absence = self.absence
        if absence and self._patience_s is not None and time.monotonic() - absence[0] >= self._patience_s:
            raise Unreachable(absence[1].code, absence[1].message, absence[1].hint)

    async def within(self, work: Awaitable[T], timeout_s: float | None, late: str = "") -> T:
        """Awaits `work` for at most `timeout_s`, and only until the node has been silent for the patience.

        `late` says what a timeout means if the node is there. Without it, a timeout means that the node has not answered.
        """
        return await self._within(work, timeout_s, self._patience_s, late)

    async def closing(self, work: Awaitable[None], timeout_s: float | None, patience_s: float | None = None) -> None:
        """As `within`, but never waits for a silent node without a limit. `patience_s` can shorten the client's."""
        limits_s = [self._patience_s, patience_s, CLOSE_PATIENCE_S if timeout_s is None else None]
        if self._has_given_up and timeout_s in (None, ABORT_TIMEOUT_S):
            limits_s.append(CLOSE_AGAIN_PATIENCE_S)
        patience_s = min((limit_s for limit_s in limits_s if limit_s is not None), default=None)
        began = time.monotonic()
        try:
            await self._within(work, timeout_s, patience_s, "the time for closing is over")
        except Error as error:
            self._has_given_up |= isinstance(error, Unreachable) or self.is_silent(began)
            raise

    def is_silent(self, since: float) -> bool:
        """Whether the node is down, or has stopped answering during a wait that began at `since`."""
        return self.absence is not None or time.monotonic() - max(since, self._answered_at) > SILENCE_S

    async def _within(self, work: Awaitable[T], timeout_s: float | None, patience_s: float | None, late: str) -> T:
        if timeout_s is None and patience_s is None:
            return await work
        try:
            return await _unless(work, timeout_s, None if patience_s is None else lambda: self._silence(patience_s))
        except _Expired:
            raise self.timeout(late) from None

    def timeout(self, late: str = "") -> Timeout:
        """The error of a call whose time is over."""
        if absence := self.absence:
            return NoAnswer("timeout", absence[1].message, absence[1].hint)
        if late:
            return Timeout("timeout", late)
        return NoAnswer("timeout", f"the node at {self.address} has not answered in time")

    async def _silence(self, patience_s: float) -> Unreachable:
        """Returns once the node has not answered for `patience_s`."""
        since = time.monotonic()
        await asyncio.sleep(min(patience_s, PROBE_INTERVAL_S) / 2)
        # An answer to any request since the last look will do, so that many waits share their probes.
        looked_at = since
        while True:
            try:
                if self._answered_at <= looked_at:
                    async with asyncio.timeout(max(since + patience_s - time.monotonic(), PROBE_TIMEOUT_MIN_S)):
                        await self.probe()
            except TimeoutError:
                return Unreachable("unreachable", f"the node at {self.address} does not answer")
            except Unreachable as error:
                if time.monotonic() - since >= patience_s:
                    return Unreachable(error.code, error.message, error.hint)
                await asyncio.sleep(RETRY_PAUSE_S)
            else:
                looked_at = time.monotonic()
                since = self._answered_at + PROBE_INTERVAL_S
                await asyncio.sleep(max(since - looked_at, RETRY_PAUSE_S))

    async def close(self) -> None:
        self._is_closed = True
        for session in self._sessions.values():
            await session.close()
