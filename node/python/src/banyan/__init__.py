"""Tracks, topics and questions of a Banyan mesh, through the node of this machine.

`Node` is for plain code and `AsyncNode` for `asyncio`. Both wait for a node that is away, and go on where they were.
"""

from ._async import AsyncNode, AsyncPublisher, AsyncStream
from ._blocking import Node, Publisher, Stream
from ._durations import Duration
from ._types import Answer, Error, Gap, Message, Object, Payload, Published, Question, Unreachable

__all__ = [
    "Answer",
    "AsyncNode",
    "AsyncPublisher",
    "AsyncStream",
    "Duration",
    "Error",
    "Gap",
    "Message",
    "Node",
    "Object",
    "Payload",
    "Published",
    "Publisher",
    "Question",
    "Stream",
    "Unreachable",
]

# Tracebacks then show the names by which a program catches them.
Error.__module__ = Gap.__module__ = Unreachable.__module__ = __name__
