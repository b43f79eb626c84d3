"""The client for `asyncio`. The methods of `Node` have the documentation.

Its connections are served by a thread too. On the program's loop, nothing would be sent while a coroutine computes, and
what is queued would be cancelled when the main task returns.
"""

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Never, Self, TypeVar

from . import _publish, _put
from ._address import Address
from ._background import Background
from ._connection import Connection
from ._durations import Duration, to_limit
from ._follow import Follower
from ._habits import refuse_attribute, refuse_message
from ._listen import Listener
from ._process import Handle
from ._questions import Asked, Asking, Responder, to_answer
from ._send import Sending, Transfer, wait_for_transfer
from ._source import Source
from ._stream import BaseStream
from ._types import Answer, File, Gap, Message, Mode, Object, OnGap, Payload, Published, Question, Start, Value, to_view
from ._values import Values, publish_value

T = TypeVar("T")
Handler = Callable[[Question], Payload | None | Awaitable[Payload | None]]

# `listen` and `follow` are not awaited, so they hold up the program's loop until the node has fixed the position: for one round
# trip, and never longer than this.
PLACE_TIMEOUT_S = 0.25


class AsyncStream(BaseStream[T]):
    """As `Stream`, with `async for` and `async with`. Cancelling a wait for the next item loses nothing."""

    def __aiter__(self) -> Self:
        return self

    async def next(self, timeout: Duration | None = None) -> T:
        deadline = None
        while True:
            item = None if self._is_waiting else self._source.take()
            if isinstance(item, Gap):
                await _result(self._tell(item))
            elif item is not None:
                return item
            elif self._source.has_ended:
                await self.close()
                raise StopAsyncIteration
            else:
                deadline = deadline or self._deadline(timeout)
                try:
                    await self._background.run_async(self._wait(deadline))
                except ValueError:
                    # Another task has closed the node.
                    if not self._source.has_ended:
                        raise
                self._is_waiting = False

    __anext__ = next

    def _begin(self) -> Self:
        self._is_waiting = not self._background.run(self._source.try_to_place(PLACE_TIMEOUT_S))
        return self

    async def __aenter__(self) -> Self:
        if not self._source.is_placed:
            await self._background.run_async(self._source.place(self._placing_timeout_s))
        return self

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error is None:
            self._confirm()
        await self.close()

    async def close(self) -> None:
        with contextlib.suppress(ValueError):
            await self._background.run_async(self._close())


class AsyncPublisher:
    """As `Publisher`. The publication begins with `async with`."""

    def __init__(self, handle: Handle, terms: _publish.Terms) -> None:
        self._handle, self._terms = handle, terms
        self._background = handle.current()
        self._publication: _publish.Publication | None = None

    async def __aenter__(self) -> Self:
        self._publication = await self._background.run_async(self._background.client.publish(self._terms))
        return self

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error is not None:
            with contextlib.suppress(ValueError):
                await self._background.run_async(self._begun().abort())
        elif not self._background.is_inherited:
            await self.close()

    def _begun(self) -> _publish.Publication:
        if self._publication is None:
            raise ValueError("write `async with node.publish(…) as publisher`")
        return self._publication

    async def send(self, payload: Payload, *, timeout: Duration | None = None) -> None:
        if rest := self._begun().send(_publish.encode(payload), timeout):
            await self._background.run_async(rest)

    async def close(self, *, timeout: Duration | None = None) -> Published:
        publication = self._begun()
        return publication.completed or await self._background.run_async(publication.finish(to_limit(timeout)))


class AsyncNode:
    """As `Node`, for `asyncio`. Use it with `async with`, or call `close`."""

    def __init__(
        self, address: File | None = None, *, token: str | None = None, patience: Duration | None = None
    ) -> None:
        self._handle = Handle(Address(address, token), patience)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, error: type[BaseException] | None, exception: BaseException | None = None, *_: object
    ) -> None:
        await self._handle.close_async(None, exception)

    if not TYPE_CHECKING:
        __getattr__ = refuse_attribute

    def publish(
        self,
        track: str,
        *_: Never,
        mode: Mode | None = None,
        keep: Duration | None = None,
        receivers: int = 0,
        timeout: Duration | None = None,
    ) -> AsyncPublisher:
        refuse_message(_)
        return AsyncPublisher(self._handle, _publish.Terms(track, mode, keep, receivers, timeout))

    def follow(
        self,
        track: str,
        *,
        start: Start = "latest",
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
        timeout: Duration | None = None,
    ) -> AsyncStream[Object]:
        return self._stream(lambda to: Follower(to, track, start, position, position_file), on_gap, timeout)

    def _stream(
        self, source: Callable[[Connection], Source[T]], on_gap: OnGap, timeout: Duration | None
    ) -> AsyncStream[T]:
        background, timeout_s = self._handle.current(), to_limit(timeout)
        return AsyncStream(self._handle, background, source(background.client.connection), on_gap, timeout_s)._begin()

    async def publish_value(self, track: str, value: Payload, *, timeout: Duration | None = None) -> Published:
        background = self._handle.current()
        return await background.run_async(
            publish_value(background.client.connection, track, to_view(value), to_limit(timeout))
        )

    def follow_values(self, track: str, *, timeout: Duration | None = None) -> AsyncStream[Value]:
        return self._stream(lambda to: Values(to, track), None, timeout)

    async def put(
        self,
        topic: str,
        payload: Payload,
        *,
        retain: bool = False,
        wait: int | None = None,
        timeout: Duration | None = None,
    ) -> None:
        background = self._handle.current()
        if rest := background.client.writer.put(_put.encode(topic, payload, retain), wait, timeout):
            await background.run_async(rest)

    async def flush(self, *, timeout: Duration | None = None) -> None:
        background = self._handle.current()
        await background.run_async(background.client.writer.flush(to_limit(timeout)))

    def listen(
        self,
        *filters: str,
        since: Duration = 0,
        once: bool = False,
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
        timeout: Duration | None = None,
    ) -> AsyncStream[Message]:
        return self._stream(lambda to: Listener(to, filters, since, once, position, position_file), on_gap, timeout)

    async def ask(
        self, name: str, payload: Payload = b"", *, to: str | Sequence[str] = (), timeout: Duration | None = None
    ) -> list[Answer]:
        background = self._handle.current()
        return await background.run_async(Asking(name, payload, to, timeout).run(background.client.connection))

    async def answer(self, name: str, handler: Handler) -> None:
        """As `Node.answer`, until it is cancelled. Each request runs in its own task."""
        background = self._handle.current()
        responder = background.client.keep(Responder(background.client.connection, name))
        running: set[asyncio.Task[None]] = set()
        try:
            while asked := await background.run_async(responder.next()):
                task = asyncio.create_task(_answer_one(background, responder, handler, asked))
                running.add(task)
                task.add_done_callback(running.discard)
        except ValueError:
            # Another task has closed the node.
            if not responder.has_ended:
                raise
        finally:
            for task in running:
                task.cancel()
            background.call_soon(responder.close)

    async def send(
        self,
        path: File,
        *,
        to: str | Sequence[str] = "all",
        into: File | None = None,
        exclude: str | Sequence[str] = (),
        standing: bool = False,
        delete: bool = False,
        adopt: bool = False,
        on_progress: Callable[[Transfer], object] | None = None,
        timeout: Duration | None = None,
    ) -> Transfer:
        background = self._handle.current()
        flags = {"standing": standing, "delete": delete, "adopt": adopt}
        sending = Sending(background.client.connection, path, to, into, exclude, flags, timeout)
        try:
            while not sending.has_ended:
                progress = await background.run_async(sending.report())
                if on_progress is not None:
                    await _result(on_progress(progress))
        finally:
            if not sending.has_ended:
                with contextlib.suppress(ValueError):
                    await background.run_async(sending.cancel())
        return sending.result()

    async def wait_for_transfer(self, name: str, *, timeout: Duration | None = None) -> None:
        background = self._handle.current()
        await background.run_async(wait_for_transfer(background.client.connection, name, to_limit(timeout)))

    async def close(self, *, timeout: Duration | None = None) -> None:
        await self._handle.close_async(timeout, None)


async def _result(returned: T | Awaitable[T]) -> T:
    """The result of a callback, with or without `async`."""
    return await returned if inspect.isawaitable(returned) else returned


async def _answer_one(background: Background, responder: Responder, handler: Handler, asked: Asked) -> None:
    # Another handler may have held up the program's loop since the request was handed over.
    if asked.has_expired:
        return
    result: bytes | Exception
    try:
        result = to_answer(await _result(handler(asked.question)))
    except Exception as error:
        result = error
    with contextlib.suppress(ValueError):
        await background.run_async(responder.reply(asked, result))
