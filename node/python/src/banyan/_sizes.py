"""How large a request may be, which only its refusal tells."""

from ._connection import NotSent
from ._types import Error, Unreachable

# The largest body that nginx takes by default.
REQUEST_BYTES_MAX = 1024 * 1024
REQUEST_BYTES_MIN = 512
# A request that is answered within this time is far from the node's limit of 10 s for a body.
QUICK_S = 1.0


def is_for_size(error: Error) -> bool:
    """Whether the request was refused only for its size or duration."""
    return error.code in ("body_too_large", "timeout") and "written" not in error.details


class RequestSize:
    """A limit on bodies that halves at a refusal, and grows back while requests are quick."""

    def __init__(self) -> None:
        self.bytes_max = REQUEST_BYTES_MAX

    def on_failure(self, error: Error, size: int) -> None:
        # A server that refuses a body may close the connection before its answer is read.
        has_broken = isinstance(error, Unreachable) and not isinstance(error, NotSent) and size > 16 * REQUEST_BYTES_MIN
        if is_for_size(error) or has_broken:
            self.bytes_max = max(size // 2, REQUEST_BYTES_MIN)

    def on_success(self, took_s: float) -> None:
        if took_s < QUICK_S:
            self.bytes_max = min(self.bytes_max + self.bytes_max // 8, REQUEST_BYTES_MAX)
