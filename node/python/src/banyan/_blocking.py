"""The synchronous client. Its connections are served by an event loop on a thread of its own."""

import contextlib
import inspect
from collections.abc import Callable, Sequence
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
from ._questions import Asking, Responder, to_answer
from ._send import Sending, Transfer, wait_for_transfer
from ._source import Source
from ._stream import BaseStream
from ._types import Answer, File, Gap, Message, Mode, Object, OnGap, Payload, Published, Question, Start, Value, to_view
from ._values import Values, publish_value

T = TypeVar("T")


class Stream(BaseStream[T]):
    """Objects, messages or values, for one thread's `for` loop.

    Each `Gap` goes to `on_gap`. Without that, a known loss is raised, and a possible loss is logged as a warning.

    An item counts as handled when the loop asks for the next, or leaves a `with` block without an exception.
    """

    def __iter__(self) -> Self:
        return self

    def next(self, timeout: Duration | None = None) -> T:
        """The next item. Raises `Timeout` if none comes within `timeout`, or else within that of the stream.

        The stream stays readable after that. At its end, this raises StopIteration.
        """
        deadline = None
        while True:
            item = None if self._is_waiting else self._source.take()
            if isinstance(item, Gap):
                self._tell(item)
            elif item is not None:
                return item
            elif self._source.has_ended:
                self.close()
                raise StopIteration
            else:
                deadline = deadline or self._deadline(timeout)
                try:
                    self._background.run(self._wait(deadline))
                except ValueError:
                    # Another thread has closed the node.
                    if not self._source.has_ended:
                        raise
                self._is_waiting = False

    __next__ = next

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error is None:
            self._confirm()
        self.close()

    def close(self) -> None:
        with contextlib.suppress(ValueError):
            self._background.run(self._close())


class Publisher:
    """One publication. Leaving its `with` block ends it; if the block raises, subscribers learn that it was interrupted."""

    def __init__(self, handle: Handle, background: Background, publication: _publish.Publication) -> None:
        # The client stays open for as long as the program has a publisher of it.
        self._handle = handle
        self._background, self._publication = background, publication

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error is not None:
            with contextlib.suppress(ValueError):
                self._background.run(self._publication.abort())
        elif not self._background.is_inherited:
            self.close()

    def send(self, payload: Payload, *, timeout: Duration | None = None) -> None:
        """Queues one object of up to 16 MiB. While 4 MiB are queued it waits, for at most `timeout`."""
        if rest := self._publication.send(_publish.encode(payload), timeout):
            self._background.run(rest)

    def close(self, *, timeout: Duration | None = None) -> Published:
        """Ends the publication, and waits until its receivers have everything or make no progress.

        It gives up as `Node.close` does, and then raises an error that says how many objects were not sent.
        """
        return self._publication.completed or self._background.run(self._publication.finish(to_limit(timeout)))


class Node:
    """A client of a node, which threads may share, and which a child process may use after `fork`.

    `address` is the path of a socket, or the URL or HOST:PORT of an HTTP port, which needs a `token`. By default they come from
    BANYAN_URL, BANYAN_SOCKET, BANYAN_TOKEN and BANYAN_TOKEN_FILE; without these it is the node of this machine.

    A call's `timeout` bounds all of it, and raises `Timeout`. `patience` bounds each wait for a node that is down or hangs, and
    raises `Unreachable`. Without either, a call waits until the node is back. A rejected call raises `Error`.
    All times are seconds, a timedelta, or text such as "10m".
    """

    def __init__(
        self, address: File | None = None, *, token: str | None = None, patience: Duration | None = None
    ) -> None:
        self._handle = Handle(Address(address, token), patience)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: type[BaseException] | None, exception: BaseException | None = None, *_: object) -> None:
        self._handle.close(None, exception)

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
    ) -> Publisher:
        """Starts a publication, which survives restarts of the node.

        In the default `mode`, "reliable", a slow subscriber makes `send` wait (backpressure). In "live", it skips ahead.
        `keep` is the retention for subscribers that reconnect, such as "10m" or "100MB". With `receivers`, the publication
        waits up to `timeout` (by default 30 s) for that many subscribing nodes, fails unless they receive
        everything, and does not survive a restart of its node.
        """
        refuse_message(_)
        terms, background = _publish.Terms(track, mode, keep, receivers, timeout), self._handle.current()
        return Publisher(self._handle, background, background.run(background.client.publish(terms)))

    def follow(
        self,
        track: str,
        *,
        start: Start = "latest",
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
        timeout: Duration | None = None,
    ) -> Stream[Object]:
        """Subscribes to a track: its objects arrive in order and without duplicates, across all its publications.

        The stream starts at the checkpoint in `position_file`, which it keeps up to date. Without one, it starts after
        the object whose offset was `position`, or else at `start`. That point is fixed when the call returns.
        `timeout` bounds this call and each read.
        """
        return self._stream(lambda to: Follower(to, track, start, position, position_file), on_gap, timeout)

    def _stream(self, source: Callable[[Connection], Source[T]], on_gap: OnGap, timeout: Duration | None) -> Stream[T]:
        if inspect.iscoroutinefunction(on_gap):
            raise TypeError("an on_gap with `async` needs AsyncNode")
        background, timeout_s = self._handle.current(), to_limit(timeout)
        stream = Stream(self._handle, background, made := source(background.client.connection), on_gap, timeout_s)
        background.run(made.place(stream._placing_timeout_s))
        return stream

    def publish_value(self, track: str, value: Payload, *, timeout: Duration | None = None) -> Published:
        """Publishes a value of any size, and waits until its current readers have it or make no progress.

        The value is not copied, so no other thread may change it meanwhile. The nodes retain it for late readers.
        """
        background = self._handle.current()
        return background.run(publish_value(background.client.connection, track, to_view(value), to_limit(timeout)))

    def follow_values(self, track: str, *, timeout: Duration | None = None) -> Stream[Value]:
        """Subscribes to the values of `publish_value`. Each read returns the newest whole value that it has not returned yet."""
        return self._stream(lambda to: Values(to, track), None, timeout)

    def put(
        self,
        topic: str,
        payload: Payload,
        *,
        retain: bool = False,
        wait: int | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Writes a message of up to 1 MiB. `retain` makes it the topic's retained message; an empty one clears that.

        Usually `put` returns when the node has the message. In a burst, and while the node is down after a first message, it
        only queues. If such a message is lost, that is logged, and raised by `flush` or `close`, never by another `put`.
        A client that is created and used only outside the main thread does not queue.
        With `wait=0` it never queues. With `wait=N` it returns when N other nodes have confirmed the message, within `timeout`
        (by default 10 s). Only nodes with a matching listener confirm.
        """
        background = self._handle.current()
        if rest := background.client.writer.put(_put.encode(topic, payload, retain), wait, timeout):
            background.run(rest)

    def flush(self, *, timeout: Duration | None = None) -> None:
        """Waits until the node has all messages that were put. Raises if it has refused any since the last `flush`."""
        background = self._handle.current()
        background.run(background.client.writer.flush(to_limit(timeout)))

    def listen(
        self,
        *filters: str,
        since: Duration = 0,
        once: bool = False,
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
        timeout: Duration | None = None,
    ) -> Stream[Message]:
        """Subscribes to topics: first their retained messages, then the messages of the last `since`, then new ones.

        In a filter `+` stands for one level between slashes, and a last `#` for all the rest.
        With `once` it ends before the new ones, with a `Gap` for each unreachable writer whose messages it lacks.
        Positions and `timeout` are as for `follow`; a position holds for the same filters.
        """
        return self._stream(lambda to: Listener(to, filters, since, once, position, position_file), on_gap, timeout)

    def ask(
        self, name: str, payload: Payload = b"", *, to: str | Sequence[str] = (), timeout: Duration | None = None
    ) -> list[Answer]:
        """Sends a request to all nodes, or to the labels and tags in `to`. The result lists each, even without a reply.

        Without `timeout`, the call waits for its node to be there, and the others then have 5 s.
        """
        background = self._handle.current()
        return background.run(Asking(name, payload, to, timeout).run(background.client.connection))

    def answer(self, name: str, handler: Callable[[Question], Payload | None]) -> None:
        """Replies to each request of this name with what `handler` returns, until `close`. An exception fails the request.

        It handles one request at a time, and skips those whose time is over. Several threads or programs that answer one name
        take turns.
        """
        if inspect.iscoroutinefunction(handler):
            raise TypeError("a handler with `async` needs AsyncNode")
        background = self._handle.current()
        responder = background.client.keep(Responder(background.client.connection, name))
        try:
            while asked := background.run(responder.next()):
                result: bytes | Exception
                try:
                    result = to_answer(handler(asked.question))
                except Exception as error:
                    result = error
                background.run(responder.reply(asked, result))
        except ValueError:
            # Another thread has closed the node.
            if not responder.has_ended:
                raise
        finally:
            background.call_soon(responder.close)

    def send(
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
        """Copies a file or folder to the nodes in `to`, as `banyan send` does. Raises `Incomplete` unless all receive it.

        `on_progress` is called five times a second. Only the node's owner can send, on its socket.
        """
        background = self._handle.current()
        flags = {"standing": standing, "delete": delete, "adopt": adopt}
        sending = Sending(background.client.connection, path, to, into, exclude, flags, timeout)
        try:
            while not sending.has_ended:
                progress = background.run(sending.report())
                if on_progress is not None:
                    on_progress(progress)
        finally:
            if not sending.has_ended:
                with contextlib.suppress(ValueError):
                    background.run(sending.cancel())
        return sending.result()

    def wait_for_transfer(self, name: str, *, timeout: Duration | None = None) -> None:
        """Waits until this node has the current revision of the standing transfer `name`."""
        background = self._handle.current()
        background.run(wait_for_transfer(background.client.connection, name, to_limit(timeout)))

    def close(self, *, timeout: Duration | None = None) -> None:
        """Ends all streams, sends the queued messages, and completes open publications. This also runs at exit.

        It gives up after `timeout`, or without one when the node has not answered for 8 s or a shorter `patience`. It then
        raises an error that says what was not sent.
        """
        self._handle.close(timeout, None)
