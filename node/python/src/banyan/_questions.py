"""Request and reply between nodes."""

import json
from collections.abc import Sequence

import aiohttp

from ._connection import Connection, NotSent, log, losses, path_of
from ._durations import Duration, for_node
from ._reader import Reader
from ._types import Answer, Error, Payload, Question, Unreachable, name_of, payload_of, to_bytes


async def ask(
    connection: Connection, name: str, payload: Payload, to: str | Sequence[str], timeout: Duration
) -> list[Answer]:
    query = [*(("to", target) for target in ([to] if isinstance(to, str) else to)), ("timeout", for_node(timeout))]
    # A question runs at most once, so it is repeated only if no node has seen it.
    path, body = path_of("questions", name), to_bytes(payload)
    try:
        response = await connection.retry(lambda: connection.open("POST", path, query, body), NotSent)
    except Error as error:
        if error.code == "unknown_peer" and not to:
            raise Error(error.code, f"nobody answers {name}: the node has no responder for it, and no peers") from None
        raise
    async with response:
        with losses():
            views = [json.loads(line)["data"] for line in (await response.read()).splitlines()]
    if not views or views[-1]["remaining"]:
        raise Unreachable("shutting_down", "the node has stopped before all had answered")
    return [Answer(payload_of(view), name_of(view["node"]), view["outcome"], view.get("reason")) for view in views]


def to_answer(result: Payload | None) -> bytes:
    return b"" if result is None else to_bytes(result)


class Responder(Reader[Question]):
    """The requests of one name."""

    def __init__(self, connection: Connection, name: str) -> None:
        super().__init__(connection)
        self._name = name

    async def _request(self) -> aiohttp.ClientResponse:
        return await self._connection.open("GET", path_of("questions", self._name))

    def _parse(self) -> None:
        end = self._buffer.rfind(b"\n") + 1
        for line in self._buffer[:end].splitlines():
            view = json.loads(line)["data"]
            self._queue.append((Question(payload_of(view), view["id"], view["from"], view["timeout_ms"] / 1000), None))
        del self._buffer[:end]

    async def reply(self, question: Question, result: bytes | Exception) -> None:
        """Sends the answer, or why there is none. The asker learns by itself of one that cannot be sent."""
        query = []
        if isinstance(result, Exception):
            log.error("the request %s has failed", self._name, exc_info=result)
            query, result = [("failed", "true")], f"{type(result).__name__}: {result}".encode(errors="replace")
        try:
            # The next node numbers its questions anew.
            if self._response is not None and self._response.content.exception() is None:
                await self._connection.call("POST", f"/v1/answers/{question.id}", query, result)
        except Error as error:
            log.warning("an answer to %s was not sent: %s", self._name, error)
