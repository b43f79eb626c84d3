"""Writing to topics: the batches of `POST /v1/topics`."""

import asyncio
import binascii
import functools
import itertools
import json
import re
import time
from collections.abc import Coroutine
from typing import Any

from ._connection import ANSWER_GRACE_S, Connection, ProxyTimeout, Query, path_of
from ._durations import Duration, for_node, to_limit
from ._logs import log, role
from ._outbox import Outbox
from ._sizes import RequestSize, is_for_size
from ._types import Error, Payload, Unreachable, explained, to_bytes

PAYLOAD_BYTES_MAX = 1024 * 1024
TOPIC_BYTES_MAX = 1024
BATCH_MESSAGES_MAX = 1000
# The wait for other nodes, unless the call has a timeout.
RECEIPTS_TIMEOUT_S = 10.0
# After this time `put` returns with its message queued.
VERDICT_TIMEOUT_S = 1.0
# An error names at most this many topics.
NAMED_TOPICS_MAX = 5
QUEUE_FULL = "the message was not queued, because earlier ones still wait"
# Control characters, surrogates, and Unicode's non-characters.
PLANE_ENDS = "".join(chr(plane << 16 | low) for plane in range(17) for low in (0xFFFE, 0xFFFF))
NOT_PLAIN = re.compile(f"[\x00-\x1f\x7f-\x9f\ud800-\udfff\ufdd0-\ufdef{PLANE_ENDS}]")


def _broken_rule(topic: str) -> str | None:
    if NOT_PLAIN.search(topic):
        return "it must not contain control characters"
    if not 1 <= len(topic.encode()) <= TOPIC_BYTES_MAX:
        return "it must have 1 to 1024 bytes"
    if "+" in topic or "#" in topic:
        return "+ and # are wildcards, which only filters may have"
    return None


@functools.lru_cache(maxsize=1024)
def _beginning(topic: str, retain: bool) -> bytes:
    if not isinstance(topic, str):
        raise TypeError(f"a topic is text, not {type(topic).__name__}")
    if rule := _broken_rule(topic):
        raise Error("invalid_name", f"{topic[:80]!r} is not a valid topic: {rule}")
    return f'{{"topic":{json.dumps(topic)},"retain":{json.dumps(bool(retain))},"payload_base64":"'.encode()


def encode(topic: str, payload: Payload, retain: bool) -> bytes:
    content = to_bytes(payload)
    if len(content) > PAYLOAD_BYTES_MAX:
        raise Error("object_too_large", "a message has at most 1 MiB", "use a track")
    return _beginning(topic, retain) + binascii.b2a_base64(content, newline=False) + b'"}'


def _topic_of(message: bytes) -> str:
    return str(json.loads(message[: message.index(b',"retain":')] + b"}")["topic"])


def _counted(count: int, topics: list[str]) -> str:
    named = list(dict.fromkeys(topics))
    names = ", ".join(named[:NAMED_TOPICS_MAX]) + (", …" if len(named) > NAMED_TOPICS_MAX else "")
    return f"1 message to {names} was" if count == 1 else f"{count} messages to {names} were"


class _Awaited(bytes):
    """A message whose call waits for it, and so can raise its refusal."""

    is_awaited = True
    refusal: Error | None = None


class _Internal(bytes):
    """A message that a handler has made of the package's own log. Logging its refusal would make another one."""


class Writer:
    """Sends queued messages in their order. What comes while one request is under way goes into the next."""

    def __init__(self, loop: asyncio.AbstractEventLoop, connection: Connection) -> None:
        self._connection = connection
        self.outbox = Outbox(loop)
        # The messages that are taken from the queue, and neither written nor refused.
        self._sending: list[bytes] = []
        self._size = RequestSize()
        self._has_written = False
        # Whether calls wait for their messages however many they write.
        self.always_waits = False
        # Calls leave no message queued if SIGTERM would end the process without a report, or if it is ending already.
        self.is_unguarded = self.is_ending = False
        # Keeps the calls that cannot queue at once in order.
        self._turn = asyncio.Lock()
        self._in_line = 0
        # The refusals that no call has raised: the first, their number, and some of their topics.
        self._refusal: Error | None = None
        self._refused = 0
        self._refused_topics: list[str] = []
        self._task = loop.create_task(self._run())

    def put(self, message: bytes, wait: int | None, timeout: Duration | None) -> Coroutine[Any, Any, None] | None:
        """Queues a message from any thread. Returns what the call must still run on the loop, if anything."""
        timeout_s = None if timeout is None else to_limit(timeout)
        if wait is not None:
            return self._write_confirmed(message, wait, timeout_s)
        if role.is_internal:
            if not self.outbox.offer(_Internal(message)):
                raise self._connection.timeout(QUEUE_FULL)
            return None
        if self.is_unguarded or self.is_ending:
            return self._write_later(message, timeout_s)
        if self._connection.absence and self.outbox.is_stalled:
            self._connection.check_patience()
        if self._has_written and not self._in_line:
            if not (self.outbox.may_wait() or (self.always_waits and not self.outbox.is_stalled)):
                if self.outbox.offer(message):
                    return None
            elif number := self.outbox.offer(awaited := _Awaited(message)):
                return self._wait_for_verdict(awaited, number, timeout_s, time.monotonic())
        return self._write_later(message, timeout_s)

    async def _wait_for_verdict(self, message: _Awaited, number: int, timeout_s: float | None, since: float) -> None:
        try:
            limit_s = VERDICT_TIMEOUT_S if timeout_s is None else min(timeout_s, VERDICT_TIMEOUT_S)
            await self.outbox.wait_briefly(number, limit_s, since)
        except asyncio.CancelledError:
            if message.refusal:
                self._note_refusal(message, message.refusal)
            raise
        finally:
            message.is_awaited = False
        if message.refusal:
            raise message.refusal

    async def _write_later(self, message: bytes, timeout_s: float | None) -> None:
        if self.is_ending:
            return await self._connection.closing(self._write_in_turn(message), timeout_s)
        await self._connection.within(self._write_in_turn(message), timeout_s, QUEUE_FULL if self._may_queue else "")

    @property
    def _may_queue(self) -> bool:
        # The first message is never queued, so that even the shortest program meets a wrong address or token.
        return self._has_written and not (self.is_unguarded or self.is_ending)

    async def _write_in_turn(self, message: bytes) -> None:
        self._in_line += 1
        try:
            async with self._turn:
                if self._may_queue:
                    return await self.outbox.offer_when_room(message)
                self.outbox.check_open()
                await self.drain()
                await self._connection.retry(lambda: self._post([message]))
        finally:
            self._in_line -= 1

    async def _write_confirmed(self, message: bytes, wait: int, timeout_s: float | None) -> None:
        began = time.monotonic()

        async def attempt() -> None:
            left_s = RECEIPTS_TIMEOUT_S if timeout_s is None else max(began + timeout_s - time.monotonic(), 0)
            posting = self._post([message], [("wait", wait), ("timeout", for_node(left_s))])
            try:
                await self._connection.within(posting, left_s + ANSWER_GRACE_S)
            except ProxyTimeout as error:
                # The node may have written the message, and the next attempt would end in the same way.
                raise Error("proxy", error.message, error.hint) from None

        async def write() -> None:
            self.outbox.check_open()
            # After the calls that are in line, but not in line itself: others need not wait for its receipts.
            async with self._turn:
                pass
            await self.drain()
            await self._connection.retry(attempt)

        await self._connection.within(write(), None if timeout_s is None else timeout_s + ANSWER_GRACE_S)

    async def _post(self, messages: list[bytes], query: Query = ()) -> None:
        try:
            await self._connection.call("POST", "/v1/topics", query, b'{"messages":[' + b",".join(messages) + b"]}")
        except Error as error:
            if len(messages) > 1 or not is_for_size(error):
                raise
            # Without Base64 the message is a quarter smaller, and the largest one passes nginx.
            fields = json.loads(messages[0])
            payload = binascii.a2b_base64(fields["payload_base64"])
            query = [*query, ("retain", json.dumps(fields["retain"]))]
            written = await self._connection.call("POST", path_of("topics", fields["topic"]), query, payload)
            if written["topic"] != fields["topic"]:
                hint = "give nginx's `proxy_pass` no path, or raise `client_max_body_size`"
                raise Error("proxy", f"a proxy has changed the topic to {written['topic']}", hint) from None
        self._has_written = True

    async def _run(self) -> None:
        while True:
            if not self._sending:
                await self.outbox.idle()
                self._sending = self.outbox.take(BATCH_MESSAGES_MAX, self._size.bytes_max)
                continue
            count = await self._send_batch()
            del self._sending[:count]
            self.outbox.finish(count)

    async def _send_batch(self) -> int:
        """Sends the oldest messages that fit one request, and returns how many are written or refused."""
        room = self._size.bytes_max - BATCH_MESSAGES_MAX - len('{"messages":[]}')
        sizes = list(itertools.takewhile(room.__ge__, itertools.accumulate(map(len, self._sending))))
        batch, began = self._sending[: max(len(sizes), 1)], time.monotonic()
        try:
            await self._post(batch)
            self._size.on_success(time.monotonic() - began)
        except Error as error:
            self._size.on_failure(error, sum(map(len, batch)))
            if isinstance(error, Unreachable):
                self.outbox.stall()
                await self._connection.pause(error)
                return int(error.details.get("written", 0))
            if is_for_size(error) and len(batch) > 1:
                return 0
            # The node has stopped at one message, or has refused them all.
            if "written" in error.details:
                self._refuse(batch[written := int(error.details["written"])], error)
                return written + 1
            for message in batch:
                self._refuse(message, error)
        except Exception as error:
            for message in batch:
                self._refuse(message, Error("internal", f"{type(error).__name__}: {error}"))
        return len(batch)

    def _refuse(self, message: bytes, error: Error) -> None:
        if isinstance(message, _Awaited) and message.is_awaited:
            message.refusal = error
        else:
            self._note_refusal(message, error)

    def _note_refusal(self, message: bytes, error: Error) -> None:
        topic = _topic_of(message)
        self._refusal = self._refusal or error
        self._refused += 1
        if topic not in self._refused_topics and len(self._refused_topics) <= NAMED_TOPICS_MAX:
            self._refused_topics.append(topic)
        # The first ones, and then ever fewer, so that a flood of refusals is not one of records too.
        is_logged = self._refused <= 10 or self._refused.bit_count() == 1
        if is_logged and not isinstance(message, _Internal):
            log.error("a message to %s was not written (%d so far): %s", topic, self._refused, error)

    def take_refusals(self) -> Error | None:
        """The error for the queued messages that were refused since the last call."""
        if self._refusal is None:
            return None
        what = f"{_counted(self._refused, self._refused_topics)} not written"
        error = explained(what, self._refusal, {"refused": str(self._refused)})
        self._refusal, self._refused, self._refused_topics = None, 0, []
        return error

    def unsent(self, cause: Error, state: str = "not sent") -> Error | None:
        """The error for the messages that the node has not confirmed."""
        messages = [*self._sending, *self.outbox.items.copy()]
        if not messages:
            return None
        what = f"{_counted(len(messages), list(map(_topic_of, messages[:BATCH_MESSAGES_MAX])))} {state}"
        return explained(what, cause, {"unsent": str(len(messages))})

    async def drain(self) -> None:
        """Waits until the messages that are queued now are written or refused."""
        offered = self.outbox.offered
        while self.outbox.done < offered:
            await self.outbox.changed()

    async def flush(self, timeout_s: float | None) -> None:
        try:
            await self._connection.within(self.drain(), timeout_s)
        except Error as cause:
            raise self.unsent(cause, "not sent yet") or cause from None
        if refusals := self.take_refusals():
            raise refusals
