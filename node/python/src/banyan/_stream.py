"""What `Stream` and `AsyncStream` share on the program's side."""

import time
from typing import Generic, TypeVar

from ._background import Background, Work
from ._connection import ANSWER_GRACE_S
from ._durations import Duration, to_limit
from ._logs import log
from ._process import Handle
from ._source import Source
from ._types import Gap, OnGap

T = TypeVar("T")

# Even a read with a timeout of 0 gets what has already reached this process.
READ_TIMEOUT_MIN_S = 0.01


class BaseStream(Generic[T]):
    def __init__(
        self, handle: Handle, background: Background, source: Source[T], on_gap: OnGap, timeout_s: float | None
    ) -> None:
        # The client stays open for as long as the program has a stream of it.
        self._handle = handle
        self._background, self._source = background, background.client.keep(source)
        self._on_gap, self._timeout_s = on_gap, timeout_s
        # A program that polls with a short timeout must still be able to connect.
        self._placing_timeout_s = None if timeout_s is None else max(timeout_s, ANSWER_GRACE_S)
        # Whether the loop may be working on the source, because the last wait has not returned.
        self._is_waiting = False

    def _deadline(self, timeout: Duration | None) -> float | None:
        timeout_s = self._timeout_s if timeout is None else to_limit(timeout)
        return None if timeout_s is None else time.monotonic() + max(timeout_s, READ_TIMEOUT_MIN_S)

    def _wait(self, deadline: float | None) -> Work[None]:
        left_s = None if deadline is None else max(deadline - time.monotonic(), 0)
        self._is_waiting = True
        return self._source.wait(left_s)

    def _tell(self, gap: Gap) -> object:
        if self._on_gap is not None:
            return self._on_gap(gap)
        if gap.doubt:
            log.warning("%s", gap)
            return None
        # A program that this ends would otherwise end here at each start.
        self._source.confirm()
        raise gap

    def _confirm(self) -> None:
        # The last `take` has confirmed everything before the wait.
        if not self._is_waiting:
            self._source.confirm()

    async def _close(self) -> None:
        self._source.close()

    def __del__(self) -> None:
        # A follower that nobody reads would hold up a reliable track.
        self._source.release_file()
        self._background.call_soon(self._source.close)
