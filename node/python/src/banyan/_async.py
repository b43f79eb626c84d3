"""The client for `asyncio`. The methods of `Node` have the documentation."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Sequence
from typing import Generic, Self, TypeVar

from . import _publish, _put
from ._client import Client
from ._follow import Follower
from ._listen import Listener
from ._questions import Responder, ask
from ._reader import Reader
from ._types import Answer, File, Message, Mode, Object, OnGap, Payload, Published, Question, Start, to_bytes

T = TypeVar("T")


class AsyncStream(Generic[T]):
    """As `Stream`, with `async for` and `async with`. Cancelling a wait for the next item loses nothing."""

    def __init__(self, reader: Reader[T]) -> None:
        self._reader = reader

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while (item := self._reader.take()) is None:
            if self._reader.has_ended:
                await self.close()
                raise StopAsyncIteration
            await self._reader.fill()
        return item

    async def __aenter__(self) -> Self:
        await self._reader.open()
        return self

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error is None:
            self._reader.confirm()
        await self.close()

    def __del__(self) -> None:
        self._reader.release_file()

    async def close(self) -> None:
        await self._reader.close()


class AsyncPublisher:
    """As `Publisher`. The publication begins with `async with`."""

    def __init__(self, begin: Callable[[], Awaitable[_publish.Publication]]) -> None:
        self._begin = begin
        self._publication: _publish.Publication | None = None

    async def __aenter__(self) -> Self:
        self._publication = await self._begin()
        return self

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error is None:
            await self.close()
        else:
            await self._begun().abort()

    def _begun(self) -> _publish.Publication:
        if self._publication is None:
            raise ValueError("write `async with node.publish(…) as publisher`")
        return self._publication

    async def send(self, payload: Payload) -> None:
        publication, item = self._begun(), _publish.encode(payload)
        while not publication.offer(item):
            await publication.outbox.wait_for_room()

    async def close(self) -> Published:
        return await self._begun().finish()


class AsyncNode:
    """As `Node`, for `asyncio`. Use it with `async with`, so that queued messages are sent before the loop ends."""

    def __init__(self, address: File | None = None, *, token: str | None = None, patience: float | None = None) -> None:
        self._client = Client(address, token, patience)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def publish(
        self, track: str, *, mode: Mode | None = None, keep: str | None = None, receivers: int = 0, timeout: float = 30
    ) -> AsyncPublisher:
        return AsyncPublisher(lambda: self._client.publish(track, mode, keep, receivers, timeout))

    def follow(
        self,
        track: str,
        *,
        start: Start = "latest",
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
    ) -> AsyncStream[Object]:
        follower = Follower(self._client.connection, track, start, position, position_file, on_gap)
        return AsyncStream(self._client.keep(follower))

    async def put(
        self, topic: str, payload: Payload, *, retain: bool = False, wait: int | None = None, timeout: float = 10
    ) -> None:
        message = _put.encode(topic, payload, retain)
        writer = self._client.writer or await self._client.start_writer()
        if wait is not None:
            return await writer.write_now(message, wait, timeout)
        while not writer.offer(message):
            await writer.outbox.wait_for_room()

    async def flush(self) -> None:
        await self._client.flush()

    def listen(
        self,
        *filters: str,
        since: float = 0,
        once: bool = False,
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
    ) -> AsyncStream[Message]:
        listener = Listener(self._client.connection, filters, since, once, position, position_file, on_gap)
        return AsyncStream(self._client.keep(listener))

    async def ask(
        self, name: str, payload: Payload = b"", *, to: str | Sequence[str] = (), timeout: float = 5
    ) -> list[Answer]:
        return await ask(self._client.connection, name, payload, to, timeout)

    async def answer(self, name: str, handler: Callable[[Question], Payload | Awaitable[Payload]]) -> None:
        """As `Node.answer`, until it is cancelled. Each question has a task of its own."""
        responder = self._client.keep(Responder(self._client.connection, name))
        running: set[asyncio.Task[None]] = set()
        try:
            async for question in AsyncStream(responder):
                task = asyncio.create_task(_answer_one(responder, handler, question))
                running.add(task)
                task.add_done_callback(running.discard)
        finally:
            for task in running:
                task.cancel()
            await responder.close()

    async def close(self) -> None:
        await self._client.close()


async def _answer_one(
    responder: Responder, handler: Callable[[Question], Payload | Awaitable[Payload]], question: Question
) -> None:
    result: bytes | Exception
    try:
        payload = handler(question)
        result = to_bytes(await payload if inspect.isawaitable(payload) else payload)
    except Exception as error:
        result = error
    await responder.reply(question, result)
