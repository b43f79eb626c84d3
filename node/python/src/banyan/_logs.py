"""The package's logger, whose handlers never run on a client's event loop.

A handler may write to a node, and holds its lock while it waits for that loop. So records from the loop are emitted by another
thread, which runs only while there are any.
"""

import contextlib
import logging
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Iterator

# Beyond this the oldest records are dropped, which happens only while a handler is stuck.
RECORDS_MAX = 1000
POLL_INTERVAL_S = 0.002

log = logging.getLogger("banyan")


class _Role(threading.local):
    # Whether the thread must not run handlers.
    defers = False
    # Whether the thread works for the package, so that a message which it writes must not be waited for.
    is_internal = False


role = _Role()
_records: deque[logging.LogRecord] = deque(maxlen=RECORDS_MAX)
_emitting = threading.Lock()


@contextlib.contextmanager
def deferred() -> Iterator[None]:
    """Leaves the records of this thread to another one."""
    before, role.defers = role.defers, True
    try:
        yield
    finally:
        role.defers = before


def _filter(record: logging.LogRecord) -> bool:
    if not role.defers:
        return True
    _records.append(record)
    if not _emitting.locked():
        # Python may start no thread at exit. `flush` then emits the record.
        with contextlib.suppress(RuntimeError):
            threading.Thread(target=_emit, name="banyan-log", daemon=True).start()
    return False


def _emit() -> None:
    before, role.is_internal = role.is_internal, True
    try:
        while _records and _emitting.acquire(blocking=False):
            try:
                while _records:
                    _handle(_records.popleft())
            finally:
                _emitting.release()
    finally:
        role.is_internal = before


def _handle(record: logging.LogRecord) -> None:
    try:
        logging.getLogger(record.name).handle(record)
    except Exception as error:
        # A handler that writes to a node fails once its client closes, as at exit. This thread has no caller to raise that to.
        if record.levelno >= logging.WARNING:
            tell(f"{record.getMessage()} (a log handler has failed: {error})")


def tell(text: object) -> None:
    """Prints a line on standard error. The log may lead to the very node that is down, and a stream's lock may be held."""
    with contextlib.suppress(OSError, ValueError):
        if sys.__stderr__:
            os.write(sys.__stderr__.fileno(), f"banyan: {text}\n".encode(errors="replace"))


def wait(timeout_s: float) -> None:
    """Waits until the other thread has emitted all records. Unlike `flush`, this runs no handler, which might block."""
    deadline = time.monotonic() + timeout_s
    while (_records or _emitting.locked()) and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_S)


def flush(timeout_s: float) -> None:
    """Emits the waiting records, unless a handler is stuck."""
    if _emitting.acquire(timeout=timeout_s):
        _emitting.release()
        _emit()


def after_fork() -> None:
    global _emitting
    _emitting = threading.Lock()
    _records.clear()


for _logger in (log, logging.getLogger("asyncio"), logging.getLogger("aiohttp.client")):
    _logger.addFilter(_filter)
