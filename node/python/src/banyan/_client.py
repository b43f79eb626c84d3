"""What one client of a node has open."""

import asyncio
import contextlib
import time
import weakref
from collections.abc import Awaitable
from typing import Any, TypeVar

from . import _exit
from ._address import Address
from ._connection import ABORT_TIMEOUT_S, Connection
from ._logs import log, tell
from ._publish import Publication, Terms
from ._put import Writer
from ._source import Source
from ._types import Error, joined

S = TypeVar("S", bound=Source[Any])

# A process that is ending says why it waits after this time if the node is silent, and after the second in any case.
EXPLAIN_SILENCE_S = 1.0
EXPLAIN_S = 5.0
INTERRUPTED = "the wait for the node was interrupted"


class Client:
    """The part of `Node` and `AsyncNode` that lives on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, address: Address, patience_s: float | None) -> None:
        self.connection = Connection(address, patience_s)
        self.writer = Writer(loop, self.connection)
        self._sources: list[weakref.ref[Source[Any]]] = []
        # The publications whose outcome the program does not know yet.
        self._publications: set[Publication] = set()
        # The current waits of `hurry` and `close`, each with its start.
        self._waits: dict[asyncio.Timeout, float] = {}
        # Whether `close` prints what was lost. It does so here on the loop, which no signal interrupts.
        self.prints_losses = False
        # The counts of offered and finished messages for which `hurry` has printed a loss.
        self._told: tuple[int, int] | None = None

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

    async def hurry(self) -> None:
        """Sends the queued messages of a program that may end without closing, and prints what would be lost then."""
        cause = await self._wait(self.writer.drain(), ABORT_TIMEOUT_S, None, explains=True)
        has_closed = self.writer.outbox.is_closed and not self._waits
        if not cause or has_closed or self._is_told():
            return
        if loss := self.writer.unsent(cause, "not sent, and will be lost at exit"):
            self._told = (self.writer.outbox.offered, self.writer.outbox.done)
            tell(loss)

    def _is_told(self) -> bool:
        return self._told == (self.writer.outbox.offered, self.writer.outbox.done)

    async def close(self, timeout_s: float | None, is_abort: bool, patience_s: float | None) -> Error | None:
        """Sends what is queued, ends the publications, and returns what was lost."""
        for source in self._open_sources():
            source.close()
        self.writer.outbox.close()
        publications = list(self._publications)
        for publication in publications:
            publication.end("interrupted" if is_abort else "complete")
        try:
            cause = await self._wait(self._drain(publications, is_abort), timeout_s, patience_s, self.prints_losses)
        except asyncio.CancelledError:
            if (loss := self._report(publications, Error("cancelled", INTERRUPTED))) and not self.prints_losses:
                log.error("%s", loss)
            raise
        return self._report(publications, cause)

    async def _wait(
        self, work: Awaitable[None], timeout_s: float | None, patience_s: float | None, explains: bool
    ) -> Error | None:
        """Awaits `work`, or returns why it was given up."""
        explaining = asyncio.create_task(self._explain()) if explains else None
        try:
            async with asyncio.timeout(None) as scope:
                self._waits[scope] = time.monotonic()
                # A signal has come during another wait.
                if len(self._waits) > 1:
                    self.cut_short(None)
                await self.connection.closing(work, timeout_s, patience_s)
        except Error as cause:
            return cause
        except TimeoutError:
            return self.connection.timeout(INTERRUPTED)
        finally:
            del self._waits[scope]
            if explaining:
                explaining.cancel()
        return None

    def cut_short(self, grace_s: float | None) -> None:
        """Ends the current waits: at once if the node is silent, and else after `grace_s`."""
        if self._waits and self.connection.is_silent(min(self._waits.values())):
            grace_s = 0
        if grace_s is None:
            return
        end = asyncio.get_running_loop().time() + grace_s
        for scope in self._waits:
            if not scope.expired():
                scope.reschedule(min(end, scope.when() or end))

    async def _explain(self) -> None:
        began = time.monotonic()
        await asyncio.sleep(EXPLAIN_SILENCE_S)
        while not (is_silent := self.connection.is_silent(began)) and time.monotonic() < began + EXPLAIN_S:
            await asyncio.sleep(EXPLAIN_SILENCE_S / 4)
        if self._is_told():
            return
        messages = self.writer.outbox.offered - self.writer.outbox.done
        what = [f"{messages} queued message{'s' * (messages > 1)}"] if messages else []
        what += [f"the rest of {publication.track}" for publication in self._publications]
        why = "the node does not answer" if is_silent else "the node or a subscriber is slow"
        tell(f"waiting to send {' and '.join(what)} before exit, because {why}")

    async def _drain(self, publications: list[Publication], is_abort: bool) -> None:
        await self.writer.drain()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ABORT_TIMEOUT_S if is_abort else None):
                for publication in publications:
                    await publication.ended()

    def _report(self, publications: list[Publication], cause: Error | None) -> Error | None:
        """Returns what was lost. If the process is ending, it prints what `hurry` has not."""
        refusals, unsent = self.writer.take_refusals(), self.writer.unsent(cause) if cause else None
        failures = [publication.settle(cause) for publication in publications]
        if self._told and not unsent and not refusals:
            tell("the queued messages were sent after all")
        if self.prints_losses and (news := joined([refusals, None if self._is_told() else unsent, *failures])):
            tell(news)
        loss = joined([refusals, unsent, *failures])
        if loss and self.prints_losses:
            _exit.note_loss()
        return loss

    def disown(self) -> None:
        for source in self._open_sources():
            source.disown()
        for publication in self._publications:
            publication.outbox.disown()
