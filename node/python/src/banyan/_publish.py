"""Publishing a track: one request after another, each of which continues the publication on the node's next run.

A request ends with its token. So when the program is given a new token, the publication is paused gracefully, and another one
begins with that token. Subscribers go from one to the next without a gap.
"""

import asyncio
import contextlib
import math
import re
import time
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

from ._connection import ABORT_TIMEOUT_S, Connection
from ._durations import NUMBER, Duration, for_node, to_limit, to_seconds
from ._logs import log, role
from ._outbox import Outbox
from ._resume import Resume
from ._sizes import REQUEST_BYTES_MAX
from ._types import Error, Json, Mode, Payload, Published, Unreachable, explained, name_of, to_bytes
from ._upload import OBJECTS, Body, End, Upload

OBJECT_BYTES_MAX = 16 * 1024 * 1024
CHUNK_BYTES = 256 * 1024
CHUNK_OVERHEAD_BYTES = 160
# What a node that dies may be alone to have: the window of a reliable track, and the buffers before it.
HELD_BYTES_MIN = 20 * 1024 * 1024
HELD_CHUNKS_MIN = 3
# No node keeps more.
HELD_BYTES_MAX = 256 * 1024 * 1024
# The wait for `receivers`, unless the call has a timeout.
RECEIVERS_TIMEOUT_S = 30.0
# After this time `send` returns with its object queued.
DEPARTURE_TIMEOUT_S = 0.05
# A node reads its own file of tokens once a second, so this is soon enough for a change in two steps.
TOKEN_INTERVAL_S = 0.25
SIZE = re.compile(rf" *({NUMBER}) *(B|[kKMG](?:i?B)?) *")
BYTES = {"B": 1, "k": 2**10, "K": 2**10, "M": 2**20, "G": 2**30}


def encode(payload: Payload) -> bytes:
    content = to_bytes(payload)
    if len(content) > OBJECT_BYTES_MAX:
        raise Error("object_too_large", "an object has at most 16 MiB", "publish_value() takes any size")
    return len(content).to_bytes(4) + content


def receivers_in(answer: Json) -> list[tuple[str, str]]:
    return [(name_of(node), node["state"]) for node in answer.get("receivers") or []]


class Terms:
    """The checked arguments of `publish`."""

    def __init__(
        self, track: str, mode: Mode | None, keep: Duration | None, receivers: int, timeout: Duration | None
    ) -> None:
        self.track, self.receivers, self.timeout_s = track, receivers, to_limit(timeout)
        self.mode = mode or "reliable"
        self.keep = keep if keep is None or (isinstance(keep, str) and SIZE.fullmatch(keep)) else for_node(keep)


class Chunk(NamedTuple):
    content: bytes
    objects: int
    sent_at: float


class Replay:
    """The objects that were sent lately, which the node's next run needs again."""

    def __init__(self, keep: str | None) -> None:
        self.chunks: deque[Chunk] = deque()
        self.first = 0
        self.end = 0
        self._bytes = 0
        self._keep_s, self._keep_bytes = math.inf, 0.0
        if size := SIZE.fullmatch(keep or ""):
            self._keep_bytes = min(float(size[1]) * BYTES[size[2][0]], HELD_BYTES_MAX)
        elif keep:
            self._keep_s, self._keep_bytes = to_seconds(keep), HELD_BYTES_MAX

    def add(self, content: bytes, objects: int) -> None:
        now = time.monotonic()
        self.chunks.append(Chunk(content, objects, now))
        self.end += objects
        self._bytes += len(content) + CHUNK_OVERHEAD_BYTES
        while len(self.chunks) > HELD_CHUNKS_MIN:
            oldest = self.chunks[0]
            rest = self._bytes - len(oldest.content) - CHUNK_OVERHEAD_BYTES
            if rest < HELD_BYTES_MIN or (rest < self._keep_bytes and now - oldest.sent_at < self._keep_s):
                break
            self.chunks.popleft()
            self.first += oldest.objects
            self._bytes = rest


class Publication:
    """One publication, and the task that sends it. `on_settled` is called once the program knows how it has ended."""

    def __init__(self, connection: Connection, terms: Terms, on_settled: Callable[["Publication"], None]) -> None:
        self._connection, self._terms, self._on_settled = connection, terms, on_settled
        # A node cannot resume a publication that counts its receivers.
        self._is_resumable = not terms.receivers
        self.outbox = Outbox(asyncio.get_running_loop(), "the publication has ended")
        self._replay = Replay(terms.keep)
        self._resume = Resume()
        self._asked_at = time.monotonic()
        # The epoch and the start of the publication, once a node has accepted it.
        self._begun: tuple[str, float] | None = None
        self._has_returned = False
        # The current request, whether it may carry new objects, and whether its body is to end as paused, or has.
        self._upload: Upload | None = None
        self._is_accepted = self._must_pause = self._is_paused = False
        self._end: End = "complete"
        # The outcome: at most one of these is set.
        self._published: Published | None = None
        self._failure: Error | None = None
        self._task = asyncio.create_task(self._run())

    @property
    def completed(self) -> Published | None:
        return self._published if self._end == "complete" else None

    @property
    def track(self) -> str:
        return self._terms.track

    async def begin(self) -> None:
        """Waits until a node has accepted the publication. With `receivers` it only has to answer."""
        try:
            await self._connection.within(self._wait_for_node(), self._terms.timeout_s)
            self._check()
        except BaseException:
            self._task.cancel()
            self._on_settled(self)
            raise
        self._has_returned = True

    async def _wait_for_node(self) -> None:
        if not self._is_resumable:
            return await self._connection.retry(self._connection.probe)
        while self._begun is None and not self.outbox.is_closed:
            await self.outbox.changed()

    def _check(self) -> None:
        """Raises what has ended the publication."""
        if failure := self._failure:
            self._on_settled(self)
            raise type(failure)(*failure.args)

    def send(self, item: bytes, timeout: Duration | None) -> Coroutine[Any, Any, None] | None:
        """Queues an object from any thread. Returns what the call must still run on the loop, if anything."""
        timeout_s = None if timeout is None else to_limit(timeout)
        if self._failure:
            self._check()
        if self._connection.absence and self.outbox.is_stalled:
            self._connection.check_patience()
        if not (number := self.outbox.offer(item)):
            return self._send_later(item, 0 if role.is_internal else timeout_s)
        if self.outbox.may_wait() and not role.is_internal:
            return self.outbox.wait_briefly(number, DEPARTURE_TIMEOUT_S, time.monotonic())
        return None

    async def _send_later(self, item: bytes, timeout_s: float | None) -> None:
        late = "the object was not queued, because earlier ones still wait"
        try:
            await self._connection.within(self.outbox.offer_when_room(item), timeout_s, late)
        except ValueError:
            self._check()
            raise

    def end(self, end: End) -> None:
        """Ends the body after what is queued."""
        if not self.outbox.is_closed:
            self._end = end
            self.outbox.close()

    async def ended(self) -> None:
        await asyncio.wait([self._task])

    async def finish(self, timeout_s: float | None) -> Published:
        self.end("complete")
        if loss := await self._settle_within(timeout_s):
            raise loss
        if self.completed is None:
            raise ValueError("the publication was interrupted")
        return self.completed

    async def abort(self) -> None:
        """Interrupts the publication after what is queued, so that subscribers do not mistake it for complete."""
        was_told = self._failure is not None
        self.end("interrupted")
        if (loss := await self._settle_within(ABORT_TIMEOUT_S)) and not was_told:
            log.error("%s", loss)

    async def _settle_within(self, timeout_s: float | None) -> Error | None:
        try:
            await self._connection.closing(self.ended(), timeout_s)
        except Error as cause:
            return self.settle(cause)
        return self.settle(None)

    def settle(self, cause: Error | None) -> Error | None:
        """Returns what was lost. If the publication has not ended, it is given up because of `cause`."""
        if self._published is None and self._failure is None:
            self._task.cancel()
            self._fail(cause or self._connection.timeout("the time for closing is over"))
        self._on_settled(self)
        if failure := self._failure:
            return type(failure)(*failure.args)
        return None

    def _fail(self, cause: Error) -> None:
        track, unsent = self._terms.track, self.outbox.offered - self.outbox.done
        if unsent:
            count = "object of %s was" if unsent == 1 else f"{unsent} objects of %s were"
            what = f"the last {count % track} not sent, and earlier ones may be lost"
            self._failure = explained(what, cause, {"unsent": str(unsent)})
        elif self.outbox.offered:
            self._failure = explained(f"the last objects of {track} may be lost", cause)
        else:
            self._failure = cause
        self.outbox.close()

    async def _run(self) -> None:
        try:
            answer = await self._publish()
            if self._resume.has_broken_off:
                hint = "a proxy or the network closed it, or its token was removed before the program had the new one"
                message = f"the connection of {self._terms.track} broke while the node kept running, and objects may be missing"
                self._failure = Error("partial", message, hint)
            else:
                self._published = Published(self.outbox.offered, receivers_in(answer))
        except Exception as error:
            is_awaited = self.outbox.is_closed or not self._has_returned
            self._fail(error if isinstance(error, Error) else Error("internal", f"{type(error).__name__}: {error}"))
            if not is_awaited:
                log.error("the publication of %s has failed: %s", self._terms.track, self._failure)
        finally:
            self._replay.chunks.clear()
            self.outbox.close()

    async def _publish(self) -> Json:
        while True:
            try:
                answer = await self._request()
                if not self._is_paused:
                    return answer
                self._resume.on_paused()
                self._forget()
            except Error as error:
                if self._is_resumable:
                    step = self._resume.on_fault(time.monotonic(), error.code)
                else:
                    step = "wait_for_node" if isinstance(error, Unreachable) and not self.outbox.taken else "give_up"
                if step == "give_up":
                    raise
                if step == "begin_again":
                    log.warning(
                        "the publication of %s broke off with its connection; another one follows", self._terms.track
                    )
                    self._forget()
                self.outbox.stall()
                await self._connection.pause(error)

    def _forget(self) -> None:
        """Makes the next request begin another publication."""
        self._begun, self._replay = None, Replay(self._terms.keep)

    def _query(self) -> list[tuple[str, object]]:
        terms, now = self._terms, time.monotonic()
        query: list[tuple[str, object]] = [*OBJECTS, ("mode", terms.mode), ("keep", terms.keep)]
        if not self._is_resumable:
            left_s = RECEIVERS_TIMEOUT_S if terms.timeout_s is None else max(self._asked_at + terms.timeout_s - now, 0)
            return [*query, ("receivers", terms.receivers), ("timeout", for_node(left_s + 0.001))]
        query.append(("reconnect", "true"))
        if self._begun:
            epoch, began = self._begun
            stretch = f"{self._replay.first}:{self._replay.end - self._replay.first}"
            query += [("resume", epoch), ("replay", stretch), ("age", for_node(now - began + 0.001))]
        return query

    async def _request(self) -> Json:
        self._is_accepted = self._must_pause = self._is_paused = False
        self._upload = upload = Upload(self._connection, self._terms.track, self._query(), self._on_accepted)
        watch = asyncio.create_task(self._pause_for_new_token(upload.token))
        try:
            return await upload.run(self._body(upload, list(self._replay.chunks)))
        finally:
            self._upload = None
            watch.cancel()

    def _on_accepted(self, epoch: str) -> None:
        self._resume.on_accepted()
        self._begun = self._begun or (epoch, time.monotonic())
        self._is_accepted = True
        self.outbox.finish(self.outbox.taken - self.outbox.done)

    async def _pause_for_new_token(self, token: str | None) -> None:
        address = self._connection.address
        while address.token_file and self._is_resumable and not self._must_pause:
            await asyncio.sleep(TOKEN_INTERVAL_S)
            # The program may have got the token before its node.
            with contextlib.suppress(Error):
                if address.token() != token and await self._connection.call("GET", "/v1/status"):
                    self._must_pause = True
                    self.outbox.wake()

    async def _body(self, upload: Upload, replay: list[Chunk]) -> Body:
        # Each part costs a round trip.
        chunk_bytes = REQUEST_BYTES_MAX - CHUNK_BYTES if self._connection.address.is_url else CHUNK_BYTES
        while replay:
            count, size = 0, 0
            while count < len(replay) and size < chunk_bytes:
                size += len(replay[count].content)
                count += 1
            yield b"".join(chunk.content for chunk in replay[:count])
            del replay[:count]
        # The body of a failed request must not take objects that the next one does not replay.
        while upload is self._upload:
            if not self._is_accepted:
                await self.outbox.changed()
            elif self._must_pause:
                self._is_paused = True
                yield "paused"
                return
            elif self.outbox.items:
                items = self.outbox.take(chunk_bytes, chunk_bytes)
                content = b"".join(items)
                if self._is_resumable:
                    self._replay.add(content, len(items))
                yield content
                if upload is self._upload:
                    self.outbox.finish(len(items))
            elif self.outbox.is_closed:
                yield self._end
                return
            else:
                await self.outbox.idle()
        raise ConnectionAbortedError
