"""Publishing a track: one long request, which is continued on the node's next run.

A request ends with its token. So when the program is given a new token, the publication is paused gracefully, and another one
begins with that token. Subscribers go from one to the next without a gap.
"""

import asyncio
import contextlib
import math
import re
import time
from collections import deque
from collections.abc import AsyncIterator
from typing import NamedTuple

import aiohttp

from ._connection import RETRY_PAUSE_S, Connection, NotSent, log, losses, path_of, unwrap
from ._durations import NUMBER, Duration, for_node, to_seconds
from ._outbox import Outbox
from ._types import Error, Json, Mode, Payload, Published, Unreachable, name_of, to_bytes

OBJECT_BYTES_MAX = 16 * 1024 * 1024
CHUNK_BYTES = 256 * 1024
CHUNK_OVERHEAD_BYTES = 160
# What a node that dies may be alone to have: the window of a reliable track, and the buffers before it.
HELD_BYTES_MIN = 20 * 1024 * 1024
HELD_CHUNKS_MIN = 3
# No node keeps more.
HELD_BYTES_MAX = 256 * 1024 * 1024
# The mesh may take a killed node for the track's publisher for a while.
CONFLICT_PATIENCE_S = 30
ABORT_PATIENCE_S = 1
# A node reads its own file of tokens once a second, so this is soon enough for a change in two steps.
TOKEN_INTERVAL_S = 0.25
SIZE = re.compile(rf" *({NUMBER}) *(B|[kKMG](?:i?B)?) *")
BYTES = {"B": 1, "k": 2**10, "K": 2**10, "M": 2**20, "G": 2**30}
# The last chunk of a body, with a trailer. aiohttp cannot write one.
PAUSE = b"0\r\nbanyan-end: paused\r\n\r\n"


def encode(payload: Payload) -> bytes:
    content = to_bytes(payload)
    if len(content) > OBJECT_BYTES_MAX:
        raise Error("object_too_large", "an object has at most 16 MiB", "send it in parts")
    return len(content).to_bytes(4) + content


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
    """One publication, and the task that sends it."""

    def __init__(
        self, connection: Connection, track: str, mode: Mode, keep: Duration | None, receivers: int, timeout: Duration
    ) -> None:
        self._connection = connection
        self._track = track
        if keep is not None and not (isinstance(keep, str) and SIZE.fullmatch(keep)):
            keep = for_node(keep)
        self._keep = keep
        self._query: list[tuple[str, object]] = [("framing", "length"), ("mode", mode), ("keep", keep)]
        # A node cannot resume a publication that counts its receivers.
        self._is_resumable = not receivers
        self._query += (
            [("receivers", receivers), ("timeout", for_node(timeout))] if receivers else [("reconnect", "true")]
        )
        self.outbox = Outbox(asyncio.get_running_loop())
        self._replay = Replay(keep)
        # The epoch and the start of the publication, once a node has accepted it.
        self._begun: tuple[str, float] | None = None
        self._has_broken_off = False
        # Whether the body of the current request has ended as complete, or as paused.
        self._has_body_ended = self._is_paused = False
        # The token of the current request.
        self._token: str | None = None
        # Set when the current request may carry new objects. Each request has an event of its own.
        self._accepted = asyncio.Event()
        self.task = asyncio.create_task(self._run())
        self.task.add_done_callback(lambda _: self.outbox.close())

    def offer(self, item: bytes) -> bool:
        """Queues an object if there is room. Raises what has ended the publication."""
        if self.outbox.is_closed:
            if self.task.done() and not self.task.cancelled():
                self.task.result()
            raise ValueError("the publication has ended")
        return self.outbox.offer(item)

    async def begin(self) -> None:
        """Waits until a node has accepted the publication, if it would say so."""
        try:
            while self._is_resumable and self._begun is None and not self.task.done():
                await self.outbox.changed()
        except asyncio.CancelledError:
            self.task.cancel()
            raise
        if self.task.done():
            self.task.result()

    async def finish(self) -> Published:
        self.outbox.close()
        answer = await self.task
        if self._has_broken_off:
            hint = "a proxy or the network closed the connection, or its token was removed before the program had the new one"
            raise Error(
                "partial", "the connection broke once while the node kept running, and objects may be missing", hint
            )
        return Published(
            self.outbox.offered, [(name_of(node), node["state"]) for node in answer.get("receivers") or []]
        )

    async def abort(self) -> None:
        """Aborts the publication after what is queued, so that subscribers do not mistake it for complete."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ABORT_PATIENCE_S):
                while self.outbox and not self.task.done():
                    await self.outbox.changed()
                await asyncio.sleep(RETRY_PAUSE_S)
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)

    async def _run(self) -> Json:
        while True:
            with contextlib.closing(await self._connect()) as response:
                watch = asyncio.create_task(self._pause_for_new_token(response))
                try:
                    with losses():
                        answer = unwrap(await response.read())
                    if not self._is_paused:
                        return answer
                    self._begun, self._replay = None, Replay(self._keep)
                except Unreachable:
                    if not self._is_resumable:
                        raise
                finally:
                    watch.cancel()

    async def _pause_for_new_token(self, response: aiohttp.ClientResponse) -> None:
        address = self._connection.address
        if not (address.token_file and self._is_resumable):
            return
        while True:
            await asyncio.sleep(TOKEN_INTERVAL_S)
            # The program may have got the token before its node.
            with contextlib.suppress(Error):
                if address.token() != self._token and await self._connection.call("GET", "/v1/status"):
                    break
        if not self._has_body_ended and response.connection and (transport := response.connection.transport):
            # aiohttp gives each chunk whole to the transport, so this comes between two.
            transport.write(PAUSE)
            self._is_paused = True

    async def _connect(self) -> aiohttp.ClientResponse:
        refused_at: float | None = None
        while True:
            try:
                return await self._connection.retry(self._request, Unreachable if self._is_resumable else NotSent)
            except Error as error:
                refused_at = refused_at or time.monotonic()
                is_ours = error.code in ("conflict", "already_published") and (self._begun or self._has_broken_off)
                if not is_ours or time.monotonic() - refused_at > CONFLICT_PATIENCE_S:
                    raise
                if error.code == "already_published" and self._begun:
                    log.warning("the publication of %s broke off with its connection; another one follows", self._track)
                    self._begun, self._replay, self._has_broken_off = None, Replay(self._keep), True
            await asyncio.sleep(RETRY_PAUSE_S)

    async def _request(self) -> aiohttp.ClientResponse:
        query = list(self._query)
        if self._begun:
            epoch, began = self._begun
            stretch = f"{self._replay.first}:{self._replay.end - self._replay.first}"
            query += [("resume", epoch), ("replay", stretch), ("age", for_node(time.monotonic() - began + 0.001))]
        self._accepted = accepted = asyncio.Event()
        self._token = self._connection.address.token()
        self._has_body_ended = self._is_paused = False
        if not self._is_resumable:
            accepted.set()
        body = self._body(list(self._replay.chunks), accepted)
        # aiohttp would repeat a PUT by itself, with the rest of the body.
        response = await self._connection.open("POST", path_of("tracks", self._track, "/publish"), query, body)
        if self._is_resumable:
            self._begun = self._begun or (response.headers["banyan-epoch"], time.monotonic())
        accepted.set()
        self.outbox.wake()
        return response

    async def _body(self, replay: list[Chunk], accepted: asyncio.Event) -> AsyncIterator[bytes]:
        # aiohttp sends the head of a request only with a chunk.
        yield b""
        for chunk in replay:
            yield chunk.content
        replay.clear()
        await accepted.wait()
        while True:
            await self.outbox.wait_for_items()
            if self._is_paused:
                # The end of the response cancels this.
                await asyncio.Future()
            # The body of a failed request must not take objects that the next one does not replay.
            if accepted is not self._accepted:
                raise ConnectionAbortedError
            items = self.outbox.take(CHUNK_BYTES, CHUNK_BYTES)
            if not items:
                self._has_body_ended = True
                return
            content = b"".join(items)
            if self._is_resumable:
                self._replay.add(content, len(items))
            yield content
