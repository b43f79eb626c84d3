"""A client on a thread of its own, which works on while the program blocks, and outlives the program's event loop."""

import asyncio
import contextlib
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from typing import Any, TypeVar

from . import _exit, _logs
from ._address import Address
from ._client import Client
from ._logs import log
from ._loop import EventLoop
from ._types import CLOSED, INHERITED, Error

T = TypeVar("T")
Work = Coroutine[Any, Any, T]


class Background:
    """A client with an event loop on its thread. No method takes a lock, so signal handlers and finalizers may call them."""

    def __init__(self, address: Address, patience_s: float | None, on_end: Callable[["Background"], None]) -> None:
        with _logs.deferred():
            self.loop = EventLoop()
        self.client = Client(self.loop, address, patience_s)
        self._on_end = on_end
        self._calls: set[Future[Any]] = set()
        self._is_closing = False
        self.is_closed = False
        # Whether this is the copy that a child process has of its parent's client.
        self.is_inherited = False
        # Whether the process has ended this client, and the program has not asked for that.
        self.is_retired = False
        self.thread = threading.Thread(target=self._serve, name="banyan", daemon=True)

    def _serve(self) -> None:
        _logs.role.defers = _logs.role.is_internal = True
        try:
            self.loop.run_forever()
        finally:
            self.is_closed = True
            for call in self._calls.copy():
                call.cancel()
            self.loop.close()
            self._on_end(self)

    def _refusal(self) -> ValueError:
        return ValueError(INHERITED if self.is_inherited else CLOSED)

    def submit(self, work: Work[T]) -> Future[T]:
        """Starts `work` on the loop. Closing the client cancels it."""
        try:
            # Other threads no longer run once Python is finalizing.
            if self.is_closed or sys.is_finalizing():
                raise RuntimeError
            call = asyncio.run_coroutine_threadsafe(work, self.loop)
        except RuntimeError:
            work.close()
            raise self._refusal() from None
        self._calls.add(call)
        call.add_done_callback(self._calls.discard)
        if self.is_closed:
            call.cancel()
        return call

    def run(self, work: Work[T]) -> T:
        if threading.current_thread() is self.thread:
            work.close()
            raise RuntimeError("a finalizer cannot wait for the node")
        call = self.submit(work)
        try:
            return call.result()
        except CancelledError:
            raise self._refusal() from None
        finally:
            call.cancel()
            # An exception would otherwise keep this frame, and with it the program's client, in a cycle.
            del call, work

    async def run_async(self, work: Work[T]) -> T:
        """As `run`, for a task of another event loop."""
        try:
            return await asyncio.wrap_future(self.submit(work))
        except asyncio.CancelledError:
            if self.is_closed and (task := asyncio.current_task()) and not task.cancelling():
                raise self._refusal() from None
            raise

    def call_soon(self, callback: Callable[[], object]) -> None:
        if not self.is_closed:
            with contextlib.suppress(RuntimeError):
                self.loop.call_soon_threadsafe(callback)

    async def close(self, timeout_s: float | None, is_abort: bool, patience_s: float | None = None) -> Error | None:
        """Closes the client, ends the thread, and returns what was lost. Of several calls, all but the first are cancelled."""
        if self._is_closing:
            await asyncio.Future()
        self._is_closing = True
        this = asyncio.current_task()
        assert this is not None
        this.add_done_callback(lambda _: self.loop.create_task(self._stop()))
        return await self.client.close(timeout_s, is_abort, patience_s)

    async def end(self, timeout_s: float | None, is_abort: bool, patience_s: float | None) -> None:
        """Closes the client of a process that ends, and prints what was lost. This also holds if it is closing already."""
        self.client.prints_losses = True
        if self._is_closing and timeout_s is not None:
            self.client.cut_short(timeout_s)
        await self.close(timeout_s, is_abort, patience_s)

    async def _stop(self) -> None:
        self.is_closed = True
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        await self.client.connection.close()
        await self.loop.shutdown_asyncgens()
        self.loop.call_soon(self.loop.stop)

    def release(self) -> None:
        """Closes a client that the program has dropped, without waiting."""

        async def close() -> None:
            if (loss := await self.close(None, is_abort=False)) and not self.client.prints_losses:
                _exit.note_loss()
                log.error("%s", loss)

        with contextlib.suppress(ValueError):
            self.submit(close())

    def disown(self) -> None:
        """Lets go of what the parent process still uses."""
        self.is_closed = self.is_inherited = self.is_retired = True
        self.loop.disown()
        self.client.disown()
