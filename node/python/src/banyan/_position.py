"""The checkpoint file, in which a reader saves its offset."""

import fcntl
import os

from ._types import Error, File

BYTES_MAX = 64 * 1024


class PositionFile:
    """One line with a name and a position, as `banyan subscribe --position` writes it. Locked against other readers."""

    def __init__(self, path: File, name: str) -> None:
        self._name = name
        self._file = open(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "r+b", buffering=0)
        try:
            self.position = self._read(os.fspath(path))
        except BaseException:
            self._file.close()
            raise

    def _read(self, path: str) -> str | None:
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Error("conflict", f"another reader is using {path}", "give each reader its own file") from None
        content = self._file.read(BYTES_MAX)
        self._length = len(content)
        words = content.decode(errors="replace").strip().partition("\n")[0].split()
        if not words:
            return None
        if len(words) < 2 or words[0] != self._name:
            raise Error(
                "usage", f"{path} has no position of {self._name}", "it was left unchanged; choose another file"
            )
        return words[1]

    def save(self, position: str) -> None:
        """Overwrites the position with one write, so that a killed process leaves the old one or the new one."""
        if position == self.position:
            return
        line = f"{self._name} {position}\n".encode()
        os.pwrite(self._file.fileno(), line, 0)
        if self._length == 0:
            # After a power failure, an empty file would pass for a new one, and its reader would skip what it has missed.
            os.fsync(self._file.fileno())
        if len(line) < self._length:
            self._file.truncate(len(line))
        self.position, self._length = position, len(line)

    def close(self) -> None:
        self._file.close()
