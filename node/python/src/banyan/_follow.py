"""Following a track: the records of `GET /v1/tracks/{track}/follow`."""

import asyncio
import json
import math
import struct
import time

import aiohttp

from ._connection import Connection, path_of
from ._habits import warn_of_topic
from ._logs import log
from ._reader import Reader
from ._types import Error, File, Gap, Json, Object, Start

HEAD = struct.Struct(">QI")
NOTICE_ID = 2**64 - 1
# The interval at which a follower with a backlog asks how far a live track has come: half of a node's default `max-delay`.
LOOK_INTERVAL_S = 1.0
# The objects that are queued wait no longer than this for the answer.
LOOK_TIMEOUT_S = 0.5


class Follower(Reader[Object]):
    """The objects of a track, through all its publications.

    A node lets a slow reader of a live track skip, but cannot see what waits in the buffers of TCP and of this process. So a
    subscriber that wants no replay skips ahead by itself when it lags.
    """

    def __init__(
        self,
        connection: Connection,
        track: str,
        start: Start,
        position: str | None,
        position_file: File | None,
    ) -> None:
        super().__init__(connection, track, position, position_file)
        self._track = track
        self._start = start
        self._epoch = 0
        self._next_id = 0
        # Until the first object, a position in a publication would turn what nobody keeps any more into a gap.
        self._awaits_oldest = self._position is None and start == "oldest"
        may_skip = position is None and position_file is None and start in ("latest", "newest")
        self._look_at = time.monotonic() if may_skip else math.inf
        # The end of the track at the last look, and the follower's distance from it.
        self._looked = (0, 0)
        # The epoch and the id from which the follower skips, until the first object after the skip.
        self._skipping: tuple[int, int] | None = None

    async def _request(self) -> aiohttp.ClientResponse:
        if self._skipping:
            query = [("from", "newest")]
        else:
            query = [("position", self._position)] if self._position else [("from", str(self._start))]
        return await self._connection.open_stream("GET", path_of("tracks", self._track, "/follow"), query)

    async def _explain_silence(self) -> None:
        await warn_of_topic(self._connection, self._track)

    def _parse(self) -> None:
        at, size = 0, len(self._buffer)
        with memoryview(self._buffer) as view:
            while at + HEAD.size <= size:
                number, length = HEAD.unpack_from(view, at)
                if (end := at + HEAD.size + length) > size:
                    break
                payload = view[at + HEAD.size : end].tobytes()
                at = end
                if number == NOTICE_ID:
                    self._notice(json.loads(payload))
                elif not self._skipping or self._end_skip(self._skipping, number):
                    # The header of a video has smaller ids than the position.
                    self._next_id = max(self._next_id, number + 1)
                    self._position = position = f"{self._epoch}:{self._next_id}"
                    self._awaits_oldest = False
                    self._queue.append((Object(payload, number, position), position))
        del self._buffer[:at]

    def _notice(self, notice: Json) -> None:
        kind, severity = notice["notice"], notice.get("severity")
        self.is_placed = True
        # A lost origin may come back with all that it had.
        is_gap = kind != "origin_lost" and severity is not None
        # The position must pass a gap, or each start would meet it again.
        self._awaits_oldest &= not is_gap
        if position := notice.get("position"):
            epoch, _, number = position.partition(":")
            if int(epoch) != self._epoch:
                self._looked = (0, 0)
            self._epoch, self._next_id = int(epoch), 0 if number == "end" else int(number)
            if not (self._awaits_oldest and self._epoch):
                self._position = position
        if kind == "origin_lost":
            log.warning("waiting for the publisher of %s, whose node is gone", self._track)
        elif is_gap and not (kind == "gap" and self._skipping):
            self._gap(notice["to"] - notice["from"] if kind == "gap" else None, kind, doubt=severity == "doubt")

    def _gap(self, count: int | None, reason: str, doubt: bool = False) -> None:
        self._queue.append((Gap(self._track, count, reason, self._position, doubt), self._position))

    def take(self) -> Object | Gap | None:
        if self._queue and time.monotonic() >= self._look_at:
            return None
        return super().take()

    async def fill(self) -> None:
        if not self._queue or time.monotonic() < self._look_at:
            return await super().fill()
        first, _ = self._queue[0]
        is_behind = isinstance(first, Object) and await self._stays_behind(first)
        self._look_at = time.monotonic() + LOOK_INTERVAL_S
        if is_behind and isinstance(first, Object) and not any(isinstance(item, Gap) for item, _ in self._queue):
            self._queue.clear()
            self._skipping = (self._epoch, first.id)
            # The node stays in the track's tree if the new request comes before the old one ends.
            old, self._response = self._response, None
            try:
                await self._open()
            finally:
                if old is not None:
                    old.close()

    async def _stays_behind(self, first: Object) -> bool:
        """Whether the track is live, and the follower has neither reached its end of the last look nor come closer."""
        try:
            async with asyncio.timeout(LOOK_TIMEOUT_S):
                known = await self._connection.known_tracks()
        except (Error, TimeoutError):
            return False
        for track in known:
            here = track.get("here") or {}
            is_same = track["track"] == self._track and first.position.startswith(f"{track['epoch']}:")
            if is_same and here.get("mode") == "live":
                end, distance = self._looked
                self._looked = (here["ring_next"], here["ring_next"] - first.id)
                return first.id < end < self._looked[0] and self._looked[1] >= distance
        return False

    def _end_skip(self, skipping: tuple[int, int], number: int) -> bool:
        """Reports what a skip has left out, and returns whether the object `number` is new."""
        epoch, first = skipping
        if epoch == self._epoch and number < first:
            return False
        self._skipping = None
        if epoch != self._epoch or number > first:
            self._gap(number - first if epoch == self._epoch else None, "slow")
        return True
