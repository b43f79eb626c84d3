"""The clients of this process, through `fork`, SIGTERM, garbage collection and exit."""

import asyncio
import atexit
import contextlib
import functools
import math
import os
import signal
import sys
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from types import FrameType
from typing import NoReturn

from . import _exit, _logs
from ._address import Address
from ._background import Background, Work
from ._connection import ABORT_TIMEOUT_S
from ._durations import Duration, to_limit
from ._logs import POLL_INTERVAL_S, log
from ._types import Error

# The wait for a thread that has only a moment's work left.
THREAD_TIMEOUT_S = 1.0
# The time that a node which answers still has when a signal handler raises during the wait at exit.
INTERRUPTION_GRACE_S = 0.25
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP)

_running: set[Background] = set()
# A child keeps its parent's clients for ever, since finalizing them would run code that is meant for the parent's connections.
_inherited: list[Background] = []
_starting = threading.RLock()
_forking = threading.local()
# Whether the process may end at any moment, without running the hooks below.
_is_ending = False
# Whether somebody has refused to wait for that.
_was_interrupted = False


class Handle:
    """The client that a `Node` has in the current process. Dropping the last reference closes it."""

    def __init__(self, address: Address, patience: Duration | None) -> None:
        self._address, self._patience_s = address, to_limit(patience)
        self._is_closed = False
        self._background = self._start()

    def __reduce__(self) -> NoReturn:
        hint = "create a Node in the other process, or keep it in a global variable, which also works after fork"
        raise TypeError(f"a Node, its streams and its publishers cannot be pickled: {hint}")

    def _start(self) -> Background:
        background = Background(self._address, self._patience_s, _running.discard)
        background.client.writer.is_ending = _is_ending
        background.thread.start()
        _running.add(background)
        weakref.finalize(self, background.release).atexit = False
        background.client.writer.is_unguarded = not _watch_sigterm()
        _watch_worker_exit()
        return background

    def current(self) -> Background:
        """The client to use now. After a fork, and after the hook at exit, that is a new one."""
        if self._background.is_retired and not self._is_closed:
            with _starting:
                if (old := self._background).is_retired:
                    self._background = self._start()
                    # A child may end with `os._exit`.
                    self._background.client.writer.always_waits = old.is_inherited
        writer = self._background.client.writer
        if writer.is_unguarded and not self._is_closed and threading.current_thread() is threading.main_thread():
            writer.is_unguarded = not _watch_sigterm()
        return self._background

    def close(self, timeout: Duration | None, exception: BaseException | None) -> None:
        """Closes the client. `exception` is that of the `with` block that ends."""
        background, work = self._closing(timeout, exception)
        if _logs.role.defers:
            work.close()
            return background.release()
        loss = None
        with contextlib.suppress(ValueError):
            loss = background.run(work)
        _finish_close(background, loss, _is_failure(exception))

    async def close_async(self, timeout: Duration | None, exception: BaseException | None) -> None:
        background, work = self._closing(timeout, exception)
        loss = None
        with contextlib.suppress(ValueError):
            loss = await background.run_async(work)
        _finish_close(background, loss, _is_failure(exception))

    def _closing(
        self, timeout: Duration | None, exception: BaseException | None
    ) -> tuple[Background, Work[Error | None]]:
        timeout_s = ABORT_TIMEOUT_S if _is_interruption(exception) else to_limit(timeout)
        self._is_closed = True
        return self._background, self._background.close(timeout_s, _is_failure(exception))


def _is_failure(exception: BaseException | None) -> bool:
    """Whether `exception` ends a program or a block before its work is done."""
    return exception.code not in (0, None) if isinstance(exception, SystemExit) else exception is not None


def _is_interruption(exception: BaseException | None) -> bool:
    """Whether somebody waits for the program to end."""
    return isinstance(exception, KeyboardInterrupt | asyncio.CancelledError)


def _finish_close(background: Background, loss: Error | None, is_abort: bool) -> None:
    if not background.is_inherited and not sys.is_finalizing():
        background.thread.join(THREAD_TIMEOUT_S)
    if not _running:
        _unwatch_sigterm()
    if loss and not is_abort:
        raise loss
    if loss:
        # The program's own exception goes on.
        log.error("%s", loss)


def _run_all(work: Callable[[Background], Work[None]], timeout_s: float | None) -> None:
    """Runs `work` for all clients at once. An exception from a signal handler cuts it short, and is raised after its report.

    This polls, because a signal handler may run it again in the middle of any line.
    """
    global _was_interrupted
    backgrounds = _running.copy()
    calls: dict[Background, Future[None]] = {}
    deadline = math.inf if timeout_s is None else time.monotonic() + timeout_s + THREAD_TIMEOUT_S
    interruption = None
    while time.monotonic() < deadline:
        try:
            for background in backgrounds:
                if background not in calls:
                    with contextlib.suppress(ValueError):
                        calls[background] = background.submit(work(background))
                if interruption:
                    background.call_soon(functools.partial(background.client.cut_short, INTERRUPTION_GRACE_S))
            if all(call.done() for call in calls.values()):
                break
            time.sleep(POLL_INTERVAL_S)
        except BaseException as error:
            interruption, _was_interrupted = error, True
            deadline = min(deadline, time.monotonic() + INTERRUPTION_GRACE_S + THREAD_TIMEOUT_S)
    for background, call in calls.items():
        if not call.done():
            cause = Error("timeout", "the client's thread has not finished in time")
            if background.client.prints_losses:
                _exit.note_loss()
            _logs.tell(background.client.writer.unsent(cause) or f"objects may not have been sent: {cause}")
    if interruption:
        raise interruption


def _close_all(timeout_s: float | None, is_abort: bool, patience_s: float | None = None) -> None:
    closed = _running.copy()
    try:
        _run_all(lambda background: background.end(timeout_s, is_abort, patience_s), timeout_s)
    finally:
        for background in closed:
            background.is_retired = True


def _begin_ending() -> None:
    global _is_ending
    _is_ending = True
    for background in _running.copy():
        background.client.writer.is_ending = True


def _exit_patience_s() -> float | None:
    """The wait for a silent node. Python does not tell why a program exits, so one with a handler may have got a signal."""
    if _was_interrupted:
        return 0
    for handler in map(signal.getsignal, STOP_SIGNALS):
        own = handler.before if isinstance(handler, _OnStop) else handler
        if callable(own) and own is not signal.default_int_handler:
            return ABORT_TIMEOUT_S
    return None


def _at_exit() -> None:
    # Python keeps the exception that has ended a program, but also each one of an interactive session.
    exception = sys.exception() or (None if hasattr(sys, "ps1") else getattr(sys, "last_value", None))
    timeout_s = ABORT_TIMEOUT_S if _is_interruption(exception) else None
    # What these ask for is under way.
    with contextlib.suppress(KeyboardInterrupt, SystemExit):
        _begin_ending()
        for number in STOP_SIGNALS:
            if _running and signal.getsignal(number) is signal.SIG_DFL:
                _watch(number)
        try:
            # A handler may be about to write an earlier record to one of the clients.
            _logs.wait(THREAD_TIMEOUT_S)
        finally:
            _close_all(timeout_s, _is_failure(exception), _exit_patience_s())
    # An exception that has ended the program gives its own code.
    if _exit.take_loss() and not _is_failure(exception):
        _exit.fail()
    _logs.flush(THREAD_TIMEOUT_S)


def _watch_worker_exit() -> None:
    """A process of `multiprocessing` skips `atexit`, and forgets the finalizers from before its start."""
    util = sys.modules.get("multiprocessing.util")
    if util is None or _worker_hook.pid == os.getpid():
        return
    if _worker_hook.pid is None:
        util.register_after_fork(_worker_hook, _WorkerHook.register)
    _worker_hook.register()


class _WorkerHook:
    pid: int | None = None

    def register(self) -> None:
        self.pid = os.getpid()
        sys.modules["multiprocessing.util"].Finalize(None, self._run, exitpriority=0)

    def _run(self) -> None:
        if sys.modules["multiprocessing"].parent_process() is not None:
            _at_exit()


_worker_hook = _WorkerHook()


class _OnStop:
    """Sends what is queued, and then does what the signal did before."""

    def __init__(self, before: Callable[[int, FrameType | None], object] | signal.Handlers) -> None:
        self.before = before

    def __call__(self, number: int, frame: FrameType | None) -> None:
        _begin_ending()
        # A program may have set its own handler, which calls this one.
        if not callable(self.before) and signal.getsignal(number) is self:
            try:
                _close_all(ABORT_TIMEOUT_S, is_abort=True)
            finally:
                signal.signal(number, signal.SIG_DFL)
                signal.raise_signal(number)
            return
        _run_all(lambda background: background.client.hurry(), ABORT_TIMEOUT_S)
        if callable(self.before):
            self.before(number, frame)


def _watch(number: int) -> None:
    before = signal.getsignal(number)
    if before is signal.SIG_DFL or (callable(before) and not isinstance(before, _OnStop)):
        # Only the main thread may set a handler.
        with contextlib.suppress(ValueError):
            signal.signal(number, _OnStop(before))


def _watch_sigterm() -> bool:
    """Returns whether SIGTERM now cannot end the process before its queues are sent or reported."""
    _watch(signal.SIGTERM)
    handler = signal.getsignal(signal.SIGTERM)
    return isinstance(handler, _OnStop) or handler is signal.SIG_IGN


def _unwatch_sigterm() -> None:
    if isinstance(handler := signal.getsignal(signal.SIGTERM), _OnStop):
        with contextlib.suppress(ValueError):
            signal.signal(signal.SIGTERM, handler.before)


def _before_fork() -> None:
    locks = [background.loop.busy for background in _running.copy()]
    _forking.held = [lock for lock in locks if lock.acquire(timeout=THREAD_TIMEOUT_S)]


def _after_fork_in_parent() -> None:
    for lock in vars(_forking).pop("held", []):
        lock.release()


def _after_fork_in_child() -> None:
    global _starting, _is_ending, _was_interrupted
    _starting, _is_ending, _was_interrupted = threading.RLock(), False, False
    _logs.after_fork()
    _exit.take_loss()
    for background in _running:
        background.disown()
    _inherited.extend(_running)
    _running.clear()
    _unwatch_sigterm()


atexit.register(_at_exit)
os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)
