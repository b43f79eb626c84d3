"""A client on a thread of its own, which outlives the program's event loop and ends with the program."""

import asyncio
import atexit
import contextlib
import socket
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

from ._address import Address
from ._client import Client
from ._durations import Duration

T = TypeVar("T")


class _EventLoop(asyncio.SelectorEventLoop):
    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        try:
            return await super().getaddrinfo(host, port, **options)
        except RuntimeError:
            # Python has ended its pools of threads when the last messages are sent.
            return socket.getaddrinfo(host, port, **options)


class Background:
    """A client with an event loop on its thread."""

    def __init__(self, address: Address, patience: Duration | None) -> None:
        self.client = Client(address, patience)
        self._loop = _EventLoop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="banyan", daemon=True)
        self._thread.start()
        self._lock = threading.Lock()
        self.is_closed = False
        atexit.register(self.close)

    def _begin(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        with self._lock:
            # After a fork the thread is gone too.
            if self.is_closed or not self._thread.is_alive():
                work.close()
                raise ValueError("this Node is closed, or belongs to another process")
            return asyncio.run_coroutine_threadsafe(work, self._loop)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        future = self._begin(work)
        try:
            return future.result()
        finally:
            future.cancel()

    async def run_async(self, work: Coroutine[Any, Any, T]) -> T:
        """As `run`, for a task of another event loop."""
        return await asyncio.wrap_future(self._begin(work))

    def call_soon(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(lambda: self._loop.create_task(work()))

    def close(self) -> None:
        """Closes the client, which sends what is queued."""
        try:
            if not self.is_closed and self._thread.is_alive():
                self.run(self.client.close())
        finally:
            self._stop()

    async def close_async(self) -> None:
        try:
            if not self.is_closed:
                await self.run_async(self.client.close())
        finally:
            self._stop()

    def _stop(self) -> None:
        atexit.unregister(self.close)
        with self._lock:
            was_closed, self.is_closed = self.is_closed, True
        if not was_closed and self._thread.is_alive():
            asyncio.run_coroutine_threadsafe(self._end_tasks(), self._loop).result()
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    async def _end_tasks(self) -> None:
        """Wakes the threads that still wait."""
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
