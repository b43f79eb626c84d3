"""What one client of a node has open."""

import asyncio
import contextlib
import weakref
from typing import Any, TypeVar

from ._address import Address
from ._connection import ABORT_TIMEOUT_S, Connection
from ._logs import log
from ._publish import Publication, Terms
from ._put import Writer
from ._source import Source
from ._types import Error, joined

S = TypeVar("S", bound=Source[Any])


class Client:
    """The part of `Node` and `AsyncNode` that lives on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, address: Address, patience_s: float | None) -> None:
        self.connection = Connection(address, patience_s)
        self.writer = Writer(loop, self.connection)
        self._sources: list[weakref.ref[Source[Any]]] = []
        # The publications whose outcome the program does not know yet.
        self._publications: set[Publication] = set()

    def keep(self, source: S) -> S:
        """Makes `source` end with this client. Any thread may call this."""
        self._sources.append(weakref.ref(source, self._sources.remove))
        return source

    def _open_sources(self) -> list[Source[Any]]:
        return [source for kept in self._sources.copy() if (source := kept())]

    async def publish(self, terms: Terms) -> Publication:
        self.writer.outbox.check_open()
        # A token file that cannot be read fails this call, and not the task that sends.
        self.connection.address.token()
        publication = Publication(self.connection, terms, self._publications.discard)
        self._publications.add(publication)
        await publication.begin()
        return publication

    async def hurry(self) -> Error | None:
        """Sends the queued messages of a program that may be about to end, and returns what would be lost then."""
        try:
            await self.connection.within(self.writer.drain(), ABORT_TIMEOUT_S)
        except Error as cause:
            return self.writer.unsent(cause, "not sent yet")
        return None

    async def close(self, timeout_s: float | None, is_abort: bool) -> Error | None:
        """Sends what is queued, ends the publications, and returns what was lost."""
        for source in self._open_sources():
            source.close()
        self.writer.outbox.close()
        publications = list(self._publications)
        for publication in publications:
            publication.end("interrupted" if is_abort else "complete")
        cause = None
        try:
            await self.connection.closing(self._drain(publications, is_abort), timeout_s)
        except Error as error:
            cause = error
        except asyncio.CancelledError:
            if loss := self._losses(publications, Error("cancelled", "the wait for the node was interrupted")):
                log.error("%s", loss)
            raise
        return self._losses(publications, cause)

    async def _drain(self, publications: list[Publication], is_abort: bool) -> None:
        await self.writer.drain()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ABORT_TIMEOUT_S if is_abort else None):
                for publication in publications:
                    await publication.ended()

    def _losses(self, publications: list[Publication], cause: Error | None) -> Error | None:
        losses = [self.writer.take_refusals(), self.writer.unsent(cause) if cause else None]
        return joined([*losses, *(publication.settle(cause) for publication in publications)])

    def disown(self) -> None:
        for source in self._open_sources():
            source.disown()
        for publication in self._publications:
            publication.outbox.disown()
