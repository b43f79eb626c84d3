"""What all streams from the node share: a queue, a position, gaps, and connecting again."""

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections import deque
from typing import Generic, TypeVar

import aiohttp

from ._connection import RETRY_PAUSE_S, Connection, log, losses
from ._position import PositionFile
from ._types import Error, File, Gap, OnGap, Unreachable

T = TypeVar("T")

# A stream that has had nothing for so long may wait in the wrong place. Gossip has long told the node of all names by then.
SILENCE_S = 2.0


class Reader(ABC, Generic[T]):
    """One stream, over any number of connections.

    The program calls `take` on its own thread, and waits for `fill` on the event loop when that gives nothing. The two never
    run at once. Nothing is read ahead but one chunk, so a slow program is slow for the node too.
    """

    def __init__(
        self,
        connection: Connection,
        name: str = "",
        position: str | None = None,
        position_file: File | None = None,
        on_gap: OnGap = None,
    ) -> None:
        self._connection = connection
        self._on_gap = on_gap
        self._file = None if position_file is None else PositionFile(position_file, name)
        # The position after all that is queued, from which the next connection goes on.
        self._position = (self._file and self._file.position) or position
        # Each item with the position after it.
        self._queue: deque[tuple[T | Gap, str | None]] = deque()
        # The position after the item that the program has.
        self._handed: str | None = None
        self._response: aiohttp.ClientResponse | None = None
        self._buffer = bytearray()
        self._is_complete = False
        self._advice: asyncio.Task[None] | None = None

    @abstractmethod
    async def _request(self) -> aiohttp.ClientResponse:
        """Asks for the stream from the position on."""

    @abstractmethod
    def _parse(self) -> None:
        """Moves the whole items of the buffer into the queue."""

    async def _explain_silence(self) -> None:
        """Warns if the stream's name is that of another kind of thing."""
        return

    @property
    def has_ended(self) -> bool:
        return self._is_complete and not self._queue

    def take(self) -> T | None:
        """The next item, if one is queued. Asking for it says that the program is done with the one before."""
        while True:
            self.confirm()
            if not self._queue:
                return None
            item, self._handed = self._queue.popleft()
            if not isinstance(item, Gap):
                return item
            if self._on_gap is not None:
                self._on_gap(item)
            elif item.doubt:
                log.warning("%s", item)
            else:
                # A program that this ends would otherwise end here at each start.
                self.confirm()
                raise item

    def confirm(self) -> None:
        """Notes in the file that the program is done with all that it has taken."""
        if self._file and (position := self._handed if self._queue else self._position):
            self._file.save(position)

    async def open(self) -> aiohttp.ClientResponse:
        if self._response is None:
            self._buffer.clear()
            self._response = await self._connection.retry(self._request)
            self._advice = self._advice or asyncio.create_task(self._advise())
        return self._response

    async def _advise(self) -> None:
        await asyncio.sleep(SILENCE_S)
        with contextlib.suppress(Error):
            await self._explain_silence()

    def _end_advice(self) -> None:
        if self._advice is not None:
            self._advice.cancel()

    async def fill(self) -> None:
        """Waits for one chunk, or for the end of a connection. Cancelling it loses nothing."""
        response = await self.open()
        try:
            with losses():
                chunk = await response.content.readany()
        except Unreachable:
            chunk = b""
        if chunk:
            self._buffer += chunk
            self._parse()
            if self._queue:
                self._end_advice()
        else:
            self._disconnect()
            await asyncio.sleep(RETRY_PAUSE_S)

    def _disconnect(self) -> None:
        if self._response is not None:
            self._response.close()
            self._response = None

    async def close(self) -> None:
        self._is_complete = True
        self._queue.clear()
        self._end_advice()
        self._disconnect()
        self.release_file()

    def release_file(self) -> None:
        if self._file:
            self._file.close()
            self._file = None
