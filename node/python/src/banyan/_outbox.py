"""The queue between a program that writes and the task that sends."""

import asyncio
import contextlib
import math
import threading
import time
from collections import deque

from ._types import CLOSED, INHERITED

# Beyond this, writing waits. An item counts with its size and the memory around it.
BYTES_MAX = 4 * 1024 * 1024
ITEM_OVERHEAD_BYTES = 64
# A call waits until its item has left, so that nothing depends on what the program does next. A program that writes much
# needs batches instead. So it waits for at most this share of its time, and this long in a burst.
WAIT_SHARE = 0.05
WAIT_BURST_S = 0.05


class Outbox:
    """Encoded items. `offer` and `may_wait` may be called on any thread, and all else on the event loop.

    The loop takes no lock, because a signal handler may wait for it while the interrupted thread is in `offer`. Each counter is
    therefore written by one side only.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, closed: str = CLOSED) -> None:
        self._loop = loop
        self._offering = threading.RLock()
        self.items: deque[bytes] = deque()
        self.offered = self._offered_bytes = 0
        self.taken = self._taken_bytes = 0
        # The number of items that have left, or were refused.
        self.done = 0
        # The value of `done` at which the sender got stuck.
        self._stalled_at = -1
        self._is_sender_idle = False
        # The time from which calls may wait again. Each wait moves it on.
        self._waits_from = -math.inf
        self.is_closed = False
        self._closed = closed
        self._changed = asyncio.Event()

    def check_open(self) -> None:
        if self.is_closed:
            raise ValueError(self._closed)

    def offer(self, item: bytes) -> int:
        """Queues `item` and returns its number, from 1. Returns 0 if there is no room."""
        if self.is_closed:
            self.check_open()
        with self._offering:
            if self._offered_bytes - self._taken_bytes >= BYTES_MAX:
                return 0
            self._offered_bytes += len(item) + ITEM_OVERHEAD_BYTES
            self.offered = number = self.offered + 1
            self.items.append(item)
        if self._is_sender_idle:
            self._is_sender_idle = False
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self.wake)
        # Another thread may have closed the queue without seeing the item.
        if self.is_closed:
            self.check_open()
        return number

    @property
    def is_stalled(self) -> bool:
        return self.done == self._stalled_at

    def may_wait(self) -> bool:
        """Whether a call should wait for its item."""
        return time.monotonic() > self._waits_from and self.done != self._stalled_at

    async def wait_briefly(self, number: int, timeout_s: float, since: float) -> None:
        """Waits until the item `number`, which was offered at `since`, has left or is stuck."""
        try:
            async with asyncio.timeout(timeout_s):
                while self.done < number and not self.is_stalled and not self.is_closed:
                    await self.changed()
        except TimeoutError:
            self.stall()
        now = time.monotonic()
        saved_s = WAIT_BURST_S / WAIT_SHARE
        # One long wait, or many at once, are not held against the program for long.
        self._waits_from = min(max(self._waits_from, since - saved_s) + (now - since) / WAIT_SHARE, now + saved_s)

    def take(self, count_max: int, bytes_max: int) -> list[bytes]:
        """The oldest items, up to the one that reaches a limit."""
        taken: list[bytes] = []
        size, items = 0, self.items
        for _ in range(min(len(items), count_max)):
            taken.append(item := items.popleft())
            if (size := size + len(item)) >= bytes_max:
                break
        self.taken += len(taken)
        self._taken_bytes += size + len(taken) * ITEM_OVERHEAD_BYTES
        self.wake()
        return taken

    def finish(self, count: int) -> None:
        """Notes that the oldest `count` items that were taken have left."""
        self.done += count
        self.wake()

    def stall(self) -> None:
        """Notes that nothing leaves for now."""
        self._stalled_at = self.done
        self.wake()

    def close(self) -> None:
        self.is_closed = True
        self.wake()

    def disown(self) -> None:
        self.is_closed, self._closed = True, INHERITED

    def wake(self) -> None:
        """Ends the current calls of `changed`."""
        self._changed.set()
        self._changed.clear()

    async def changed(self) -> None:
        await self._changed.wait()

    async def offer_when_room(self, item: bytes) -> None:
        while not self.offer(item):
            await self.changed()

    async def idle(self) -> None:
        """Waits for an item, or for another change."""
        self._is_sender_idle = True
        if not self.items:
            await self.changed()
