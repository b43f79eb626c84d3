"""The rules for continuing a publication after a fault. The Rust clients have the same, and one table of cases tests both."""

from typing import Literal

Step = Literal["wait_for_node", "wait_for_track", "begin_again", "give_up"]

# The mesh may take a killed node for the track's publisher for a while.
CONFLICT_PATIENCE_S = 30
NODE_AWAY = ("unreachable", "timeout", "shutting_down", "too_many_connections", "unavailable", "not_joined")


class Resume:
    """A state machine without IO or a clock."""

    def __init__(self) -> None:
        # Whether a node has accepted the current publication.
        self._is_begun = False
        # Whether a publication was interrupted, so that objects may be missing.
        self.has_broken_off = False
        self._refused_since: float | None = None

    def on_accepted(self) -> None:
        self._is_begun, self._refused_since = True, None

    def on_paused(self) -> None:
        """Notes that the publication has ended in order, and that the next request begins another one."""
        self._is_begun = False

    def on_fault(self, now_s: float, code: str) -> Step:
        """What follows a request that has failed with the error `code`."""
        if code in NODE_AWAY:
            self._refused_since = None
            return "wait_for_node"
        if code == "already_published" and self._is_begun:
            # The node has kept running, and has interrupted the publication when its connection broke.
            self._is_begun, self.has_broken_off, self._refused_since = False, True, None
            return "begin_again"
        if code in ("conflict", "already_published") and (self._is_begun or self.has_broken_off):
            if self._refused_since is None:
                self._refused_since = now_s
            if now_s - self._refused_since < CONFLICT_PATIENCE_S:
                return "wait_for_track"
        return "give_up"
