"""The exit code of a process that has lost messages or objects, and has had no call to raise that.

An exit handler cannot set the code, and ending the process from one would skip the other handlers and leave files unflushed. But
Python exits with 120, after all its cleanup, if it cannot flush a standard stream.
"""

import os
import sys
from typing import Any, NoReturn

# Python's own code for output that was lost at exit.
LOSS_CODE = 120

_has_loss = False


def note_loss() -> None:
    """Makes the process fail when it exits. Any thread may call this."""
    global _has_loss
    _has_loss = True


def take_loss() -> bool:
    """Whether a loss was noted since the last call."""
    global _has_loss
    had_loss, _has_loss = _has_loss, False
    return had_loss


def fail() -> None:
    """Sets the code of the exit that is under way."""
    sys.stderr = _FailingStream(sys.stderr)
    exit_now = os._exit

    def exit_with_failure(status: int) -> NoReturn:
        exit_now(status or LOSS_CODE)

    # A forked process of `multiprocessing` ends by this call, and ignores a stream that cannot be flushed.
    os._exit = exit_with_failure


class _FailingStream:
    """Stands in for standard error, and fails only the interpreter's own flush, which follows the exit handlers."""

    closed = False

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def flush(self) -> None:
        if sys.is_finalizing():
            # Finalizers get the real stream, and the interpreter flushes that once more after them.
            sys.stderr = self._stream
            raise OSError("messages were lost")
        if self._stream is not None:
            self._stream.flush()
