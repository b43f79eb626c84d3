"""The client for `asyncio`. The methods of `Node` have the documentation."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Generic, Never, Self, TypeVar

from . import _publish, _put
from ._address import Address
from ._background import Background
from ._client import Client
from ._durations import Duration
from ._follow import Follower
from ._habits import refuse_attribute, refuse_message
from ._listen import Listener
from ._questions import Responder, ask, to_answer
from ._reader import Reader
from ._types import Answer, File, Message, Mode, Object, OnGap, Payload, Published, Question, Start

T = TypeVar("T")
Handler = Callable[[Question], Payload | None | Awaitable[Payload | None]]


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
    """As `Node`, for `asyncio`. Use it with `async with`, or call `close`."""

    def __init__(
        self, address: File | None = None, *, token: str | None = None, patience: Duration | None = None
    ) -> None:
        self._address, self._patience = Address(address, token), patience
        self._client = Client(self._address, patience)
        # Messages are sent from a thread. On the program's loop they would be cancelled when its main task returns.
        self._writing: Background | None = None
        # Keeps the messages of several tasks in order while one of them waits.
        self._turn = asyncio.Lock()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    if not TYPE_CHECKING:
        __getattr__ = refuse_attribute

    def publish(
        self,
        track: str,
        *_: Never,
        mode: Mode | None = None,
        keep: Duration | None = None,
        receivers: int = 0,
        timeout: Duration = 30,
    ) -> AsyncPublisher:
        refuse_message(_)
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
        self, topic: str, payload: Payload, *, retain: bool = False, wait: int | None = None, timeout: Duration = 10
    ) -> None:
        message = _put.encode(topic, payload, retain)
        if self._writing is None:
            self._client.connection.check_open()
            self._writing = Background(self._address, self._patience)
        writing = self._writing
        async with self._turn:
            writer = writing.client.writer or await writing.run_async(writing.client.start_writer())
            if wait is None:
                if writer.has_written or not await writing.run_async(writer.write_first(message)):
                    while not writer.offer(message):
                        await writing.run_async(writer.outbox.wait_for_room())
                return
        await writing.run_async(writer.write_now(message, wait, timeout))

    async def flush(self) -> None:
        if self._writing is not None:
            await self._writing.run_async(self._writing.client.flush())

    def listen(
        self,
        *filters: str,
        since: Duration = 0,
        once: bool = False,
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
    ) -> AsyncStream[Message]:
        listener = Listener(self._client.connection, filters, since, once, position, position_file, on_gap)
        return AsyncStream(self._client.keep(listener))

    async def ask(
        self, name: str, payload: Payload = b"", *, to: str | Sequence[str] = (), timeout: Duration = 5
    ) -> list[Answer]:
        return await ask(self._client.connection, name, payload, to, timeout)

    async def answer(self, name: str, handler: Handler) -> None:
        """As `Node.answer`, until it is cancelled. Each request runs in its own task."""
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
        try:
            if self._writing is not None:
                await self._writing.close_async()
        finally:
            await self._client.close()


async def _answer_one(responder: Responder, handler: Handler, question: Question) -> None:
    result: bytes | Exception
    try:
        payload = handler(question)
        result = to_answer(await payload if inspect.isawaitable(payload) else payload)
    except Exception as error:
        result = error
    await responder.reply(question, result)
