"""Request and reply between nodes."""

import asyncio
import contextlib
import json
import time
from collections import deque
from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple

import aiohttp

from ._connection import ANSWER_GRACE_S, CONNECT_TIMEOUT_S, Connection, NotSent, losses, path_of
from ._durations import Duration, for_node, to_limit
from ._logs import log
from ._reader import Reader
from ._types import Answer, Error, Payload, Question, Unreachable, name_of, payload_of, to_bytes

# The time that the nodes have for their answers, unless the call has a timeout.
ANSWERS_TIMEOUT_S = 5.0


class Asking:
    """One request. It runs at most once, so it is repeated only if no node has seen it."""

    def __init__(self, name: str, payload: Payload, to: str | Sequence[str], timeout: Duration | None) -> None:
        self._name, self._payload = name, to_bytes(payload)
        self._targets = [("to", target) for target in ([to] if isinstance(to, str) else to)]
        self._timeout_s, self._began = to_limit(timeout), time.monotonic()

    async def run(self, connection: Connection) -> list[Answer]:
        limit_s = None if self._timeout_s is None else self._timeout_s + ANSWER_GRACE_S
        try:
            lines = await connection.within(connection.retry(lambda: self._attempt(connection), NotSent), limit_s)
        except Error as error:
            if error.code == "unknown_peer" and not self._targets:
                message = f"nobody answers {self._name}: the node has no responder for it, and no peers"
                raise Error(error.code, message) from None
            raise
        # What follows the last newline is a heartbeat, or was cut off.
        views = [json.loads(line)["data"] for line in lines.split(b"\n")[:-1] if line.strip()]
        if not views or views[-1]["remaining"]:
            raise Unreachable("shutting_down", "the node has stopped before all had answered")
        return [Answer(payload_of(view), name_of(view["node"]), view["outcome"], view.get("reason")) for view in views]

    def _left_s(self) -> float:
        if self._timeout_s is None:
            return ANSWERS_TIMEOUT_S
        return max(self._began + self._timeout_s - time.monotonic(), 0)

    async def _attempt(self, connection: Connection) -> bytes:
        is_sent = False

        async def body() -> AsyncIterator[bytes]:
            nonlocal is_sent
            is_sent = True
            scope.reschedule(asyncio.get_running_loop().time() + self._left_s() + ANSWER_GRACE_S)
            yield self._payload

        try:
            async with asyncio.timeout(max(self._left_s(), CONNECT_TIMEOUT_S) + ANSWER_GRACE_S) as scope:
                # A proxy's error does not tell whether the node has seen the request.
                if connection.is_proxied is not False:
                    await connection.probe()
                query = [*self._targets, ("timeout", for_node(self._left_s()))]
                # The body leaves only once the node reads it. A node that hangs now never runs the request later.
                path = path_of("questions", self._name)
                async with await connection.open("POST", path, query, body(), awaits_continue=True) as response:
                    with losses():
                        return await response.read()
        except TimeoutError:
            raise connection.timeout() from None
        except Unreachable as error:
            raise error if is_sent else NotSent(*error.args) from None


def to_answer(result: Payload | None) -> bytes:
    return b"" if result is None else to_bytes(result)


class Asked(NamedTuple):
    question: Question
    deadline: float
    # A node numbers its requests anew on each run, so an answer belongs to the connection of its request.
    response: aiohttp.ClientResponse | None

    @property
    def has_expired(self) -> bool:
        return time.monotonic() >= self.deadline


class Responder(Reader[Question]):
    """The requests of one name.

    A request's time runs from its arrival, so they are read as they come, also while the handler is busy. The node's limit on
    open requests bounds those that wait here.
    """

    def __init__(self, connection: Connection, name: str) -> None:
        super().__init__(connection)
        self._name = name
        self._asked: deque[Asked] = deque()
        self._arrived = asyncio.Event()
        self._reading: asyncio.Task[None] | None = None

    async def _request(self) -> aiohttp.ClientResponse:
        return await self._connection.open_stream("GET", path_of("questions", self._name))

    def _parse(self) -> None:
        end, now = self._buffer.rfind(b"\n") + 1, time.monotonic()
        self._asked = deque(asked for asked in self._asked if asked.deadline > now)
        for line in filter(bytearray.strip, self._buffer[:end].splitlines()):
            view = json.loads(line)["data"]
            question = Question(payload_of(view), view["id"], view["from"], view["timeout_ms"] / 1000)
            self._asked.append(Asked(question, now + question.timeout, self._response))
            self._arrived.set()
        del self._buffer[:end]

    async def _read_on(self) -> None:
        try:
            while True:
                await self._read()
        finally:
            self._arrived.set()

    def _is_open(self, asked: Asked) -> bool:
        return asked.response is self._response and not asked.has_expired

    async def next(self) -> Asked | None:
        """The oldest request whose asker still waits, or None once this is closed."""
        return await self._connection.within(self._next(), None)

    async def _next(self) -> Asked | None:
        while not self._is_closed:
            self._reading = self._reading or asyncio.create_task(self._read_on())
            while self._asked:
                if self._is_open(asked := self._asked.popleft()):
                    asked.question.timeout = asked.deadline - time.monotonic()
                    return asked
            if self._reading.done():
                self._reading.result()
            self._arrived.clear()
            await self._arrived.wait()
        return None

    async def reply(self, asked: Asked, result: bytes | Exception) -> None:
        """Sends the answer, or why there is none. The asker learns by itself of one that cannot be sent."""
        path, query = f"/v1/answers/{asked.question.id}", []
        if isinstance(result, Exception):
            log.error("the request %s has failed", self._name, exc_info=result)
            query, result = [("failed", "true")], f"{type(result).__name__}: {result}".encode(errors="replace")
        if not self._is_open(asked):
            return log.warning("an answer to %s was not sent: its asker no longer waits", self._name)
        limit_s = asked.deadline - time.monotonic() + ANSWER_GRACE_S
        try:
            await self._connection.within(self._connection.call("POST", path, query, result), limit_s)
        except Error as error:
            log.warning("an answer to %s was not sent: %s", self._name, error)
            if error.code == "body_too_large":
                with contextlib.suppress(Error):
                    refusal = self._connection.call("POST", path, [("failed", "true")], str(error).encode())
                    await self._connection.within(refusal, limit_s)

    def close(self) -> None:
        super().close()
        if self._reading is not None:
            self._reading.cancel()
        self._arrived.set()
