"""Tracks, topics and questions of a Banyan mesh, through the node of this machine.

`Node` is for plain code and `AsyncNode` for `asyncio`. Both wait for a node that is away, and go on where they were.
"""

from ._async import AsyncNode, AsyncPublisher, AsyncStream
from ._blocking import Node, Publisher, Stream
from ._types import Answer, Error, Gap, Message, Object, Payload, Published, Question, Unreachable

__all__ = [
    "Answer",
    "AsyncNode",
    "AsyncPublisher",
    "AsyncStream",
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
