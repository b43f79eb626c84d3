"""What one client of a node has open."""

import asyncio
import weakref
from typing import Any, TypeVar

from ._address import Address
from ._connection import Connection
from ._durations import Duration
from ._publish import Publication
from ._put import Writer
from ._reader import Reader
from ._types import Mode

R = TypeVar("R", bound=Reader[Any])


class Client:
    """The part of `Node` and `AsyncNode` that lives on the event loop."""

    def __init__(self, address: Address, patience: Duration | None) -> None:
        self.connection = Connection(address, patience)
        self.writer: Writer | None = None
        self._readers: weakref.WeakSet[Reader[Any]] = weakref.WeakSet()
        self._publications: set[Publication] = set()

    def keep(self, reader: R) -> R:
        """Makes `reader` end with this client."""
        self._readers.add(reader)
        return reader

    async def start_writer(self) -> Writer:
        if self.writer is None:
            self.writer = Writer(self.connection)
        return self.writer

    async def publish(
        self, track: str, mode: Mode | None, keep: Duration | None, receivers: int, timeout: Duration
    ) -> Publication:
        mode = mode or ("reliable" if receivers else "live")
        publication = Publication(self.connection, track, mode, keep, receivers, timeout)
        self._publications.add(publication)
        publication.task.add_done_callback(lambda _: self._publications.discard(publication))
        await publication.begin()
        return publication

    async def flush(self) -> None:
        if self.writer is not None:
            await self.writer.flush()

    async def close(self) -> None:
        try:
            if self.writer is not None:
                await self.writer.close()
        finally:
            await asyncio.gather(*(publication.abort() for publication in self._publications))
            for reader in list(self._readers):
                await reader.close()
            await self.connection.close()
