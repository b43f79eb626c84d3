"""Values of any size. Each is one reliable publication: a header with its size, and then its parts.

The publication's retention lets the nodes keep the newest value for late readers. If there is room, they also keep the one before,
which takes its place if the publication is interrupted.
"""

import asyncio
import contextlib
import io
import re
import time
from collections import deque

from ._connection import ANSWER_GRACE_S, Connection, path_of
from ._follow import Follower
from ._logs import log
from ._publish import receivers_in
from ._resume import Resume
from ._sizes import REQUEST_BYTES_MAX
from ._source import Source
from ._types import Error, Gap, Json, Object, Published, Timeout, Unreachable, Value, name_of
from ._upload import OBJECTS, Body, Upload

HEADER = re.compile(rb"banyan-value/1 (\d{1,19})\n")
# With its length, a part is half of a request.
PART_BYTES = REQUEST_BYTES_MAX // 2 - 4
# A reader drops a value that its program has not taken when one of more than this size begins, so that it holds only one.
SPARE_BYTES_MAX = 16 * 1024 * 1024
# Two values of this size fit into what a node retains.
PAIRED_BYTES_MAX = 120 * 1024 * 1024
# The search for an earlier value ends when the node has sent nothing for this long.
LOOK_BACK_TIMEOUT_S = 3.0
# An error names at most this many nodes.
NAMED_NODES_MAX = 10


async def publish_value(connection: Connection, track: str, value: memoryview, timeout_s: float | None) -> Published:
    late = f"the value of {track} has not reached its readers in time"
    try:
        answer = await connection.within(_publish(connection, track, value), timeout_s, late)
    except Timeout as error:
        if isinstance(error, Unreachable):
            raise
        with contextlib.suppress(Error):
            if names := await connection.within(_members(connection, track), ANSWER_GRACE_S / 2):
                late += f"; it was on its way to {', '.join(names[:NAMED_NODES_MAX])}" + ", …" * (
                    len(names) > NAMED_NODES_MAX
                )
        hint = "a node or a reader that hangs holds up the others for up to 10 s"
        raise Timeout(error.code, late, hint) from None
    return Published(1, receivers_in(answer))


async def _members(connection: Connection, track: str) -> list[str]:
    """The other nodes in the track's tree."""
    tree = await connection.call("GET", path_of("tracks", track, "/tree"))
    return [name_of(node) for node in tree["nodes"] if node["role"] != "origin"]


async def _publish(connection: Connection, track: str, value: memoryview) -> Json:
    """A node that has restarted lacks the beginning, so each attempt publishes all of the value."""
    values = 2 if len(value) <= PAIRED_BYTES_MAX else 1
    query = [
        *OBJECTS,
        ("mode", "reliable"),
        ("keep", f"{values * (len(value) + PART_BYTES)}B"),
        ("reconnect", "true"),
    ]
    resume = Resume()
    while True:
        try:
            return await Upload(connection, track, query, lambda _: resume.on_accepted()).run(_body(value))
        except Error as error:
            if resume.on_fault(time.monotonic(), error.code) == "give_up":
                raise
            await connection.pause(error)


async def _body(value: memoryview) -> Body:
    header = b"banyan-value/1 %d\n" % len(value)
    yield len(header).to_bytes(4) + header
    for at in range(0, len(value), PART_BYTES):
        part = value[at : at + PART_BYTES]
        yield len(part).to_bytes(4) + part
    yield "complete"


def _epoch_of(position: str) -> int:
    return int(position.partition(":")[0])


class _Assembly:
    """A value that is arriving. It grows with its parts, so a header cannot claim memory."""

    def __init__(self, epoch: int, size: int) -> None:
        self.epoch, self.size, self.next_id = epoch, size, 1
        # Its `getvalue` makes no copy.
        self.content = io.BytesIO()


class Values(Source[Value]):
    """The newest whole value of a track. It reads on while the program is busy, so that it never holds up the publisher."""

    def __init__(self, connection: Connection, track: str) -> None:
        super().__init__(connection)
        self._track = track
        # The first object of the latest publication.
        self._follower = Follower(connection, track, 0, None, None)
        self._assembly: _Assembly | None = None
        # Whether the stream has had no value yet, and has not searched for an earlier one.
        self._may_look_back = True
        self._ready: deque[Value] = deque(maxlen=1)
        self._changed = asyncio.Event()
        self._reading: asyncio.Task[None] | None = None

    def take(self) -> Value | None:
        with contextlib.suppress(IndexError):
            return self._ready.popleft()
        return None

    async def fill(self) -> None:
        self._reading = reading = self._reading or asyncio.create_task(self._read_on())
        if not self._ready and not reading.done():
            self._changed.clear()
            await self._changed.wait()
        if not self._ready and reading.done():
            self._reading = None
            reading.result()

    async def _read_on(self) -> None:
        try:
            while True:
                await self._follower.fill()
                if not self.is_placed:
                    self.is_placed = True
                    self._changed.set()
                while (item := self._follower.take()) is not None:
                    if isinstance(item, Gap):
                        await self._on_gap(item)
                    elif value := self._assemble(item):
                        self._deliver(value)
        finally:
            self._changed.set()

    def _deliver(self, value: Value) -> None:
        self._may_look_back = False
        self._ready.append(value)
        self._changed.set()

    async def _on_gap(self, gap: Gap) -> None:
        # Other gaps may be about earlier publications. The ids of the parts tell whether a value is whole.
        if not gap.count and gap.reason != "broken_off":
            return
        has_lost_parts, self._assembly = gap.count or self._assembly is not None, None
        if self._may_look_back and gap.position and (value := await self._look_back(_epoch_of(gap.position))):
            self._deliver(value)
        elif has_lost_parts:
            log.warning("a value of %s is not whole, so this waits for the next: %s", self._track, gap)

    async def _look_back(self, broken: int) -> Value | None:
        """The newest whole value that the nodes retain from before the publication `broken`."""
        self._may_look_back = False
        follower, newest = Follower(self._connection, self._track, "oldest", None, None), None
        try:
            with contextlib.suppress(Error, TimeoutError):
                while True:
                    async with asyncio.timeout(LOOK_BACK_TIMEOUT_S):
                        await follower.fill()
                    while (item := follower.take()) is not None:
                        if item.position and _epoch_of(item.position) == broken:
                            return newest
                        if isinstance(item, Object):
                            newest = self._assemble(item) or newest
            return newest
        finally:
            self._assembly = None
            follower.close()

    def _assemble(self, part: Object) -> Value | None:
        """Returns the value that `part` completes."""
        epoch, assembly = _epoch_of(part.position), self._assembly
        if part.id == 0:
            self._assembly = assembly = self._begin(epoch, part.payload)
        elif assembly and (assembly.epoch, assembly.next_id) == (epoch, part.id):
            assembly.content.write(part.payload)
            assembly.next_id += 1
        else:
            self._assembly = None
            return None
        if assembly.content.tell() < assembly.size:
            return None
        self._assembly = None
        return Value(assembly.content.getvalue(), epoch) if assembly.content.tell() == assembly.size else None

    def _begin(self, epoch: int, header: bytes) -> _Assembly:
        if not (found := HEADER.fullmatch(header)):
            raise Error("usage", f"{self._track} carries objects, not values", "read it with follow()")
        if (size := int(found[1])) > SPARE_BYTES_MAX:
            self._ready.clear()
        return _Assembly(epoch, size)

    def close(self) -> None:
        super().close()
        if self._reading is not None:
            self._reading.cancel()
        self._follower.close()
        self.disown()

    def disown(self) -> None:
        self._assembly = None
        self._ready.clear()
