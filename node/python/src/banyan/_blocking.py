"""The client for plain code. Its connections are served by an event loop on a thread of its own."""

import asyncio
import atexit
import contextlib
import threading
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Generic, Self, TypeVar

from . import _publish, _put
from ._client import Client
from ._follow import Follower
from ._listen import Listener
from ._questions import Responder, ask
from ._reader import Reader
from ._types import Answer, File, Message, Mode, Object, OnGap, Payload, Published, Question, Start, to_bytes

T = TypeVar("T")


class _Loop:
    """An event loop on its thread."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="banyan", daemon=True)
        self._thread.start()
        self._lock = threading.Lock()
        self.is_closed = False

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        with self._lock:
            # After a fork the thread is gone too.
            if self.is_closed or not self._thread.is_alive():
                work.close()
                raise ValueError("this Node is closed, or belongs to another process")
            future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result()
        finally:
            future.cancel()

    def close(self) -> None:
        with self._lock:
            self.is_closed = True
        if self._thread.is_alive():
            asyncio.run_coroutine_threadsafe(self._end_tasks(), self._loop).result()
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    async def _end_tasks(self) -> None:
        """Wakes the threads that still wait."""
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    def call_soon(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(lambda: self._loop.create_task(work()))


class Stream(Generic[T]):
    """Objects or messages, for one thread's `for` loop. A gap raises `Gap`, unless the stream has `on_gap`.

    An item counts as handled when the loop asks for the next, or leaves a `with` block without an exception. `with` also
    connects at once; otherwise the first item that is asked for does.
    """

    def __init__(self, loop: _Loop, reader: Reader[T]) -> None:
        self._loop = loop
        self._reader = reader

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        while (item := self._reader.take()) is None:
            if self._reader.has_ended:
                self.close()
                raise StopIteration
            try:
                self._loop.run(self._reader.fill())
            except Exception:
                # Another thread has closed the stream or its node.
                if not self._reader.has_ended:
                    raise
        return item

    def __enter__(self) -> Self:
        self._loop.run(self._reader.open())
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error is None:
            self._reader.confirm()
        self.close()

    def __del__(self) -> None:
        # A follower that nobody reads would hold up a reliable track.
        if not self._reader.has_ended:
            self._reader.release_file()
            self._loop.call_soon(self._reader.close)

    def close(self) -> None:
        if not self._loop.is_closed:
            self._loop.run(self._reader.close())


class Publisher:
    """One publication. Leaving its `with` block ends it; an exception there tells followers that it has broken off."""

    def __init__(self, loop: _Loop, publication: _publish.Publication) -> None:
        self._loop = loop
        self._publication = publication

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error is None:
            self.close()
        elif not self._loop.is_closed:
            self._loop.run(self._publication.abort())

    def send(self, payload: Payload) -> None:
        """Queues one object of up to 16 MiB. Waits while 4 MiB are queued."""
        item = _publish.encode(payload)
        while not self._publication.offer(item):
            self._loop.run(self._publication.outbox.wait_for_room())

    def close(self) -> Published:
        """Ends the publication, and waits until its receivers have everything or make no progress."""
        return self._loop.run(self._publication.finish())


class Node:
    """A client of a node, which threads may share.

    `address` is the path of a socket, or the URL of an HTTP port, which needs a `token`. By default they come from
    BANYAN_URL, BANYAN_SOCKET, BANYAN_TOKEN and BANYAN_TOKEN_FILE; without these it is the node of this machine.
    Calls wait for a node that is away, for ever or for `patience` seconds. Refusals raise `Error`.
    """

    def __init__(self, address: File | None = None, *, token: str | None = None, patience: float | None = None) -> None:
        self._client = Client(address, token, patience)
        self._loop = _Loop()
        atexit.register(self.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def publish(
        self, track: str, *, mode: Mode | None = None, keep: str | None = None, receivers: int = 0, timeout: float = 30
    ) -> Publisher:
        """Begins a publication, which goes on through restarts of the node.

        A slow follower skips in the `mode` "live", the default, and makes `send` wait in "reliable". `keep` is how much
        the nodes keep for followers that come back, such as "10m" or "100MB". With `receivers` it waits up to `timeout`
        seconds for so many following nodes, is reliable, fails unless they get everything, and ends with its node.
        """
        return Publisher(self._loop, self._loop.run(self._client.publish(track, mode, keep, receivers, timeout)))

    def follow(
        self,
        track: str,
        *,
        start: Start = "latest",
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
    ) -> Stream[Object]:
        """The objects of a track, each once and in order, through all its publications.

        It begins at the position in `position_file`, which it keeps current; else after the object that had `position`;
        else at `start`.
        """
        follower = Follower(self._client.connection, track, start, position, position_file, on_gap)
        return Stream(self._loop, self._client.keep(follower))

    def put(
        self, topic: str, payload: Payload, *, retain: bool = False, wait: int | None = None, timeout: float = 10
    ) -> None:
        """Writes a message of up to 1 MiB. `retain` makes it the topic's last value; an empty one removes that.

        The message is only queued, and a refusal is raised by a later `put`, `flush` or `close`. With `wait=0` the call
        returns when the node has it, and with `wait=N` when N other nodes have confirmed it within `timeout` seconds.
        """
        message = _put.encode(topic, payload, retain)
        writer = self._client.writer or self._loop.run(self._client.start_writer())
        if wait is not None:
            return self._loop.run(writer.write_now(message, wait, timeout))
        while not writer.offer(message):
            self._loop.run(writer.outbox.wait_for_room())

    def flush(self) -> None:
        """Waits until the node has all messages that were put."""
        self._loop.run(self._client.flush())

    def listen(
        self,
        *filters: str,
        since: float = 0,
        once: bool = False,
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
    ) -> Stream[Message]:
        """The last values of the topics that match, the messages of the last `since` seconds, and then all new ones.

        With `once` it ends before the new ones. Positions are as for `follow`, and hold for the same filters.
        """
        listener = Listener(self._client.connection, filters, since, once, position, position_file, on_gap)
        return Stream(self._loop, self._client.keep(listener))

    def ask(
        self, name: str, payload: Payload = b"", *, to: str | Sequence[str] = (), timeout: float = 5
    ) -> list[Answer]:
        """Asks all nodes, or the labels and tags in `to`. Each has an entry in the result, also if it has not answered."""
        return self._loop.run(ask(self._client.connection, name, payload, to, timeout))

    def answer(self, name: str, handler: Callable[[Question], Payload]) -> None:
        """Answers each question of this name with what `handler` returns, until `close`. An exception fails the question."""
        responder = self._client.keep(Responder(self._client.connection, name))
        with Stream(self._loop, responder) as questions:
            for question in questions:
                result: bytes | Exception
                try:
                    result = to_bytes(handler(question))
                except Exception as error:
                    result = error
                self._loop.run(responder.reply(question, result))

    def close(self) -> None:
        """Sends the queued messages, ends all streams, and breaks off open publications. The program's end does so too."""
        atexit.unregister(self.close)
        if self._loop.is_closed:
            return
        try:
            self._loop.run(self._client.close())
        finally:
            self._loop.close()
