"""What a program gets from its node."""

import binascii
import os
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Literal, Protocol, TypeVar, runtime_checkable


@runtime_checkable
class _Buffer(Protocol):
    def __buffer__(self, flags: int, /) -> memoryview: ...


@runtime_checkable
class _Array(Protocol):
    """An array of numpy, which declares its buffer only from Python 3.12 on."""

    @property
    def __array_interface__(self) -> Any: ...


Payload = str | bytes | bytearray | memoryview | _Buffer | _Array
"""What can be sent. Text is sent as UTF-8."""
Mode = Literal["live", "reliable"]
Start = Literal["latest", "newest", "oldest"] | int
File = str | os.PathLike[str]
Json = dict[str, Any]

CLOSED = "this Node is closed"
INHERITED = "this stream or publisher belongs to the parent process; open another one after the fork"

REASONS = {
    "gap": "no node has these objects any more",
    "broken_off": "its publisher has stopped without ending the publication",
    "forgotten": "no node knows the position any more",
    "passed_over": "a publication was unreachable",
    "slow": "this reader was too slow",
    "expired": "no node has these messages any more",
    "writer_lost": "that node has stopped, and no other is known to have its last messages",
    "full": "the node has no room for more retained messages",
    "unreachable": "that node is offline, and no other is known to have its current messages",
    "damaged": "that node's file of retained messages was damaged",
}


class Error(Exception):
    """The node has refused something. `code` is that of the API, and does not change between versions."""

    def __init__(self, code: str, message: str, hint: str = "", details: dict[str, str] | None = None) -> None:
        # Not that of OSError, which a Timeout is too, and which would take these for an errno and a file.
        Exception.__init__(self, code, message, hint, details)
        self.code = code
        self.message = message
        self.hint = hint
        self.details = details or {}

    def __str__(self) -> str:
        return f"{self.message} ({self.hint})" if self.hint else self.message


class Unreachable(Error):
    """The node is down, and the call cannot wait for it, or has waited for `patience`."""


class Timeout(Error, TimeoutError):
    """The `timeout` of a call is over. If the node has not answered in that time, the error is also `Unreachable`."""


E = TypeVar("E", bound=Error)
_private_kinds: dict[str, type[Error]] = {}


def shown_as(public: type[Error]) -> Callable[[type[E]], type[E]]:
    """Makes tracebacks show a private kind of error by the name under which a program catches it."""

    def rename(kind: type[E]) -> type[E]:
        name = kind.__name__
        _private_kinds[name] = kind
        kind.__module__, kind.__name__, kind.__qualname__ = "banyan", public.__name__, public.__name__
        # Pickle would find the public class under the new name.
        renamed: Any = kind
        renamed.__reduce__ = lambda self: (_unpickled, (name, self.args), vars(self))
        return kind

    return rename


def _unpickled(name: str, args: tuple[Any, ...]) -> Error:
    return _private_kinds[name](*args)


@shown_as(Timeout)
class NoAnswer(Timeout, Unreachable):
    """The node has not answered within the `timeout` of a call."""


def explained(what: str, cause: Error, details: dict[str, str] | None = None) -> Error:
    """An error of the same kind as `cause` that says `what` it has led to."""
    return type(cause)(cause.code, f"{what}: {cause.message}", cause.hint, cause.details | (details or {}))


def joined(errors: Iterable[Error | None]) -> Error | None:
    """One error of the kind of the first, with the messages of all."""
    found = [error for error in errors if error]
    if not found:
        return None
    first, message = found[0], "; ".join(error.message for error in found)
    details = {key: value for error in reversed(found) for key, value in error.details.items()}
    return type(first)(first.code, message, first.hint, details)


class Gap(Exception):
    """Items are missing from a stream at this point, or might be if `doubt` is set. Reading can continue.

    `count` is the number of missing objects or messages, or None if that is unknown. `source` is the track, or the node
    that wrote the messages. `position` is the offset after the gap.
    """

    def __init__(self, source: str, count: int | None, reason: str, position: str | None, doubt: bool = False) -> None:
        super().__init__(source, count, reason, position, doubt)
        self.doubt = doubt
        self.source = source
        self.count = count
        self.reason = reason
        self.position = position

    def __str__(self) -> str:
        amount = "something may be" if self.doubt else "something is" if self.count is None else str(self.count)
        return f"{amount} missing from {self.source}: {REASONS.get(self.reason, 'the node says')} ({self.reason})"


OnGap = Callable[[Gap], object] | None


@dataclass(slots=True)
class _Content:
    payload: bytes

    @property
    def text(self) -> str:
        """The payload as UTF-8. Raises UnicodeDecodeError if it is something else."""
        return self.payload.decode()


@dataclass(slots=True)
class Object(_Content):
    """An object of a track. `id` counts from 0 in each publication, and `position` is the offset after it."""

    id: int
    position: str


@dataclass(slots=True)
class Value(_Content):
    """A whole value. `version` identifies its publication."""

    version: int


@dataclass(slots=True)
class Message(_Content):
    """A message of a topic. With `last_value` it is the topic's retained message, which may be a repeat."""

    topic: str
    id: str
    retained: bool
    last_value: bool
    unix_ms: int
    position: str


@dataclass(slots=True)
class Question(_Content):
    """A request from the node with the peer id `asker`, which waits `timeout` seconds."""

    id: int
    asker: str
    timeout: float


@dataclass(slots=True)
class Answer(_Content):
    """The result of a request at one `node`, which is named by its label. Unless `ok`, the payload is empty."""

    node: str
    outcome: Literal["answered", "no_responder", "failed", "unreachable", "timeout"]
    reason: str | None

    @property
    def ok(self) -> bool:
        return self.outcome == "answered"


@dataclass(slots=True)
class Published:
    """The end of a publication. `receivers` has the state of each subscribing node, such as "complete"."""

    objects: int
    receivers: list[tuple[str, str]]


def to_view(payload: Payload) -> memoryview:
    """The bytes of the payload, which are copied only if they are not contiguous."""
    content: Any = payload.encode() if isinstance(payload, str) else payload
    try:
        # `bytes(7)` would be seven zeros.
        view = memoryview(content)
    except TypeError:
        hint = "write str(value) or json.dumps(value)"
        raise TypeError(f"a payload is text or bytes, not {type(payload).__name__}: {hint}") from None
    # The names of a structure's fields stand between colons.
    if "O" in re.sub(":[^:]*:", "", view.format):
        raise TypeError("an array of Python objects holds only their addresses: convert it to numbers, or to text")
    try:
        return view.cast("B")
    except (TypeError, ValueError):
        return memoryview(view.tobytes())


def to_bytes(payload: Payload) -> bytes:
    """The payload as bytes that its owner cannot change any more."""
    if isinstance(payload, bytes):
        return payload
    return payload.encode() if isinstance(payload, str) else to_view(payload).tobytes()


def payload_of(view: Json) -> bytes:
    text: str | None = view.get("payload")
    return binascii.a2b_base64(view.get("payload_base64", "")) if text is None else text.encode()


def name_of(node: Json) -> str:
    return str(node.get("label") or node["peer_id"])
