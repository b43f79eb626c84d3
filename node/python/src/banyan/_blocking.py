"""The synchronous client. Its connections are served by an event loop on a thread of its own."""

import inspect
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Generic, Never, Self, TypeVar

from . import _publish, _put
from ._address import Address
from ._background import Background
from ._durations import Duration
from ._follow import Follower
from ._habits import refuse_attribute, refuse_message
from ._listen import Listener
from ._questions import Responder, ask, to_answer
from ._reader import Reader
from ._types import Answer, File, Message, Mode, Object, OnGap, Payload, Published, Question, Start

T = TypeVar("T")


class Stream(Generic[T]):
    """Objects or messages, for one thread's `for` loop.

    Each `Gap` goes to `on_gap`. Without that, a known loss is raised, and a possible loss is logged as a warning.

    An item counts as handled when the loop asks for the next, or leaves a `with` block without an exception. `with` also
    connects at once; otherwise the first item that is asked for does.
    """

    def __init__(self, loop: Background, reader: Reader[T]) -> None:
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
    """One publication. Leaving its `with` block ends it; if the block raises, subscribers learn that it was aborted."""

    def __init__(self, loop: Background, publication: _publish.Publication) -> None:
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

    `address` is the path of a socket, or the URL or HOST:PORT of an HTTP port, which needs a `token`. By default they come from
    BANYAN_URL, BANYAN_SOCKET, BANYAN_TOKEN and BANYAN_TOKEN_FILE; without these it is the node of this machine.
    While the node is down, calls wait indefinitely, or for `patience`. A rejected call raises `Error`.
    All times are seconds, a timedelta, or text such as "10m".
    """

    def __init__(
        self, address: File | None = None, *, token: str | None = None, patience: Duration | None = None
    ) -> None:
        self._loop = Background(Address(address, token), patience)
        self._client = self._loop.client

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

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
    ) -> Publisher:
        """Starts a publication, which survives restarts of the node.

        In the default `mode`, "live", a slow subscriber skips ahead. In "reliable", backpressure makes `send` wait.
        `keep` is the retention for subscribers that reconnect, such as "10m" or "100MB". With `receivers`, the publication
        waits up to `timeout` for that many subscribing nodes, is reliable, fails unless they receive everything, and
        does not survive a restart of its node.
        """
        refuse_message(_)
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
        """Subscribes to a track: its objects arrive in order and without duplicates, across all its publications.

        The stream starts at the checkpoint in `position_file`, which it keeps up to date. Without one, it starts after
        the object whose offset was `position`, or else at `start`.
        """
        follower = Follower(self._client.connection, track, start, position, position_file, on_gap)
        return Stream(self._loop, self._client.keep(follower))

    def put(
        self, topic: str, payload: Payload, *, retain: bool = False, wait: int | None = None, timeout: Duration = 10
    ) -> None:
        """Writes a message of up to 1 MiB. `retain` makes it the topic's retained message; an empty one clears that.

        Once the node has accepted a first message, `put` only queues, and an error is raised by a later `put`, `flush` or
        `close`. With `wait=0` it returns when the node has the message, and with `wait=N` when N other nodes have confirmed
        it within `timeout`. Only nodes with a matching listener confirm.
        """
        message = _put.encode(topic, payload, retain)
        writer = self._client.writer or self._loop.run(self._client.start_writer())
        if wait is not None:
            return self._loop.run(writer.write_now(message, wait, timeout))
        if not writer.has_written and self._loop.run(writer.write_first(message)):
            return
        while not writer.offer(message):
            self._loop.run(writer.outbox.wait_for_room())

    def flush(self) -> None:
        """Waits until the node has all messages that were put."""
        self._loop.run(self._client.flush())

    def listen(
        self,
        *filters: str,
        since: Duration = 0,
        once: bool = False,
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
    ) -> Stream[Message]:
        """Subscribes to topics: first their retained messages, then the messages of the last `since`, then new ones.

        In a filter `+` stands for one level between slashes, and a last `#` for all the rest.
        With `once` it ends before the new ones. Positions are as for `follow`, and hold for the same filters.
        """
        listener = Listener(self._client.connection, filters, since, once, position, position_file, on_gap)
        return Stream(self._loop, self._client.keep(listener))

    def ask(
        self, name: str, payload: Payload = b"", *, to: str | Sequence[str] = (), timeout: Duration = 5
    ) -> list[Answer]:
        """Sends a request to all nodes, or to the labels and tags in `to`. The result lists each, even without a reply."""
        return self._loop.run(ask(self._client.connection, name, payload, to, timeout))

    def answer(self, name: str, handler: Callable[[Question], Payload | None]) -> None:
        """Replies to each request of this name with what `handler` returns, until `close`. An exception fails the request.

        It handles one request at a time. Several threads or programs that answer one name take turns.
        """
        if inspect.iscoroutinefunction(handler):
            raise TypeError("a handler with `async` needs AsyncNode")
        responder = self._client.keep(Responder(self._client.connection, name))
        with Stream(self._loop, responder) as questions:
            for question in questions:
                result: bytes | Exception
                try:
                    result = to_answer(handler(question))
                except Exception as error:
                    result = error
                self._loop.run(responder.reply(question, result))

    def close(self) -> None:
        """Sends the queued messages, ends all streams, and aborts open publications. This also runs at exit."""
        self._loop.close()
