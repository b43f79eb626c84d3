"""The queue between a program that writes and the task that sends."""

import asyncio
import threading
from collections import deque

# Beyond this, writing waits. An item counts with its size and the memory around it.
BYTES_MAX = 4 * 1024 * 1024
ITEM_OVERHEAD_BYTES = 64


class Outbox:
    """Encoded items. `offer` may be called on any thread, and all else on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._lock = threading.Lock()
        self._items: deque[bytes] = deque()
        self._bytes = 0
        self.offered = 0
        self.is_closed = False
        self._changed = asyncio.Event()

    def __bool__(self) -> bool:
        return bool(self._items)

    def offer(self, item: bytes) -> bool:
        """Queues `item` if there is room."""
        with self._lock:
            if self._bytes >= BYTES_MAX:
                return False
            was_empty = not self._items
            self._items.append(item)
            self._bytes += len(item) + ITEM_OVERHEAD_BYTES
            self.offered += 1
        if was_empty:
            self._loop.call_soon_threadsafe(self.wake)
        return True

    def take(self, count_max: int, bytes_max: int) -> list[bytes]:
        """The oldest items, up to the one that reaches a limit."""
        taken: list[bytes] = []
        size = 0
        with self._lock:
            while self._items and len(taken) < count_max and size < bytes_max:
                taken.append(self._items.popleft())
                size += len(taken[-1])
            self._bytes -= size + len(taken) * ITEM_OVERHEAD_BYTES
        self.wake()
        return taken

    def close(self) -> None:
        self.is_closed = True
        self.wake()

    def wake(self) -> None:
        """Ends the current calls of `changed`."""
        self._changed.set()
        self._changed.clear()

    async def changed(self) -> None:
        await self._changed.wait()

    async def wait_for_room(self) -> None:
        while self._bytes >= BYTES_MAX and not self.is_closed:
            await self.changed()

    async def wait_for_items(self) -> None:
        while not self._items and not self.is_closed:
            await self.changed()
