"""A client for the tracks, topics and requests of a Banyan mesh, through the node on this machine.

`Node` is for synchronous code and `AsyncNode` for `asyncio`. Both reconnect if the node restarts, and resume where they were.
"""

from ._async import AsyncNode, AsyncPublisher, AsyncStream
from ._blocking import Node, Publisher, Stream
from ._durations import Duration
from ._send import Incomplete, Receiver, Transfer
from ._types import Answer, Error, Gap, Message, Object, Payload, Published, Question, Timeout, Unreachable, Value

__all__ = [
    "Answer",
    "AsyncNode",
    "AsyncPublisher",
    "AsyncStream",
    "Duration",
    "Error",
    "Gap",
    "Incomplete",
    "Message",
    "Node",
    "Object",
    "Payload",
    "Published",
    "Publisher",
    "Question",
    "Receiver",
    "Stream",
    "Timeout",
    "Transfer",
    "Unreachable",
    "Value",
]

# Tracebacks then show the names by which a program catches them.
Error.__module__ = Gap.__module__ = Incomplete.__module__ = Timeout.__module__ = Unreachable.__module__ = __name__
