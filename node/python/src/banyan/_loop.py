"""An event loop that its process can fork beside."""

import asyncio
import contextlib
import selectors
import socket
import threading
import weakref
from concurrent.futures import Future
from typing import Any


class _Selector(selectors.PollSelector):
    """Unlike epoll, poll has no state in the kernel that a child would share with its parent."""

    def __init__(self, busy: threading.Lock) -> None:
        super().__init__()
        self._busy = busy

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._busy.release()
        try:
            return super().select(timeout)
        finally:
            self._busy.acquire()


class EventLoop(asyncio.SelectorEventLoop):
    """Knows its connections, so that a child can close its copies of them."""

    def __init__(self) -> None:
        # Held while the loop runs callbacks. Whoever else holds it finds no socket half made.
        self.busy = threading.Lock()
        self._connections: weakref.WeakSet[socket.socket] = weakref.WeakSet()
        super().__init__(_Selector(self.busy))

    def run_forever(self) -> None:
        with self.busy:
            super().run_forever()

    async def sock_connect(self, sock: socket.socket, address: Any) -> None:
        self._connections.add(sock)
        await super().sock_connect(sock, address)

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        # At exit, Python waits for the threads of a pool, and so for a name server that does not answer.
        found: Future[Any] = Future()
        found.set_running_or_notify_cancel()

        def look_up() -> None:
            try:
                found.set_result(socket.getaddrinfo(host, port, **options))
            except Exception as error:
                found.set_exception(error)

        try:
            threading.Thread(target=look_up, name="banyan-dns", daemon=True).start()
        except RuntimeError:
            # Python may start no thread at exit.
            look_up()
        return await asyncio.wrap_future(found)

    def disown(self) -> None:
        """Closes a child's copies of the connections. The loop never runs there, so its unfinished tasks are no error."""
        self.set_exception_handler(lambda *_: None)
        for connection in list(self._connections):
            with contextlib.suppress(OSError):
                connection.close()
