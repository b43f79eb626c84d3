"""What all streams from the node share: a queue, a position, and connecting again."""

import asyncio
import contextlib
from abc import abstractmethod
from collections import deque
from typing import TypeVar

import aiohttp

from ._connection import RETRY_PAUSE_S, Connection, losses
from ._position import PositionFile
from ._source import Source
from ._types import Error, File, Gap, Unreachable

T = TypeVar("T")

# A stream that has had nothing for so long may wait in the wrong place. Gossip has long told the node of all names by then.
SILENCE_S = 2.0


class Reader(Source[T]):
    """One stream, over any number of connections.

    Nothing is read ahead but one chunk, so a slow program is slow for the node too.
    """

    def __init__(
        self, connection: Connection, name: str = "", position: str | None = None, position_file: File | None = None
    ) -> None:
        super().__init__(connection)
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
        """Moves the whole items of the buffer into the queue, and notes when the stream `is_placed`."""

    async def _explain_silence(self) -> None:
        """Warns if the stream's name is that of another kind of thing."""
        return

    @property
    def has_ended(self) -> bool:
        return self._is_closed or (self._is_complete and not self._queue)

    def take(self) -> T | Gap | None:
        if self._file:
            self.confirm()
        try:
            item, self._handed = self._queue.popleft()
        except IndexError:
            return None
        return item

    def confirm(self) -> None:
        # Another thread may be closing the stream, which marks it before it empties the queue.
        file, position = self._file, self._handed if self._queue else self._position
        if file and position and not self._is_closed:
            file.save(position)

    async def _open(self) -> aiohttp.ClientResponse:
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
        if self._queue or self._is_complete:
            return
        await self._read()
        while not self.is_placed:
            await self._read()

    async def _read(self) -> None:
        """Waits for one chunk, or for the end of a connection."""
        response = await self._open()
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

    def close(self) -> None:
        super().close()
        self._queue.clear()
        self._end_advice()
        self._disconnect()
        self.release_file()

    def release_file(self) -> None:
        file, self._file = self._file, None
        if file:
            file.close()

    def disown(self) -> None:
        self.release_file()
        self._queue.clear()
