"""What a stream needs of the thing that it reads."""

import asyncio
import time
from abc import ABC, abstractmethod
from typing import Generic, TypeVar

from ._connection import Connection
from ._types import Gap

T = TypeVar("T")


class Source(ABC, Generic[T]):
    """Items that the event loop fetches, and that the program takes on its own thread.

    The program calls `take`, and runs `wait` on the loop when that gives nothing. It takes nothing until a `wait` has
    returned, so `take` and `fill` never run at once. A `fill` outlives a wait that times out or is cancelled.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._filling: asyncio.Task[None] | None = None
        # Whether the node has fixed the starting position.
        self.is_placed = False
        # When the program began to count on a position that is not fixed yet.
        self._promised_at: float | None = None
        self._is_closed = False

    @abstractmethod
    def take(self) -> T | Gap | None:
        """The next item, if one is there. Asking for it says that the program is done with the one before."""

    @abstractmethod
    async def fill(self) -> None:
        """Waits for something from the node, which need not be an item."""

    def confirm(self) -> None:
        """Notes that the program is done with all that it has taken."""

    def release_file(self) -> None:
        """Lets another reader have the checkpoint file. Any thread may call this."""

    def disown(self) -> None:
        """Gives up a child's copy of the items and the checkpoint file."""

    @property
    def has_ended(self) -> bool:
        return self._is_closed

    def _fill_once(self) -> asyncio.Task[None]:
        if self._filling is None:
            self._filling = asyncio.create_task(self.fill())
            self._filling.add_done_callback(lambda task: task.cancelled() or task.exception())
        return self._filling

    async def _filled(self) -> None:
        if self._is_closed:
            return
        await asyncio.wait([filling := self._fill_once()])
        self._filling = None
        if not filling.cancelled():
            filling.result()

    async def wait(self, timeout_s: float | None) -> None:
        await self._connection.within(self._filled(), timeout_s, "nothing has arrived in time")

    async def _placed(self) -> None:
        while not self.is_placed and not self._is_closed:
            await self._filled()

    async def place(self, timeout_s: float | None) -> None:
        """Waits until the starting position is fixed, and closes the source if that fails."""
        try:
            await self._connection.within(self._placed(), timeout_s)
        except BaseException:
            self.close()
            raise

    async def try_to_place(self, timeout_s: float) -> bool:
        """As `place`, but goes on in the background after the timeout, and leaves an error to the next wait.

        Returns whether the program may take items.
        """
        began = time.monotonic()
        done, _ = await asyncio.wait([self._fill_once()], timeout=timeout_s)
        self._promised_at = began
        return bool(done)

    def close(self) -> None:
        self._is_closed = True
        if self._filling is not None:
            self._filling.cancel()
