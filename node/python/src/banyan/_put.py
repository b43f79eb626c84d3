"""Writing to topics: the batches of `POST /v1/topics`."""

import asyncio
import binascii
import functools
import json

from ._connection import Connection, Query, log
from ._durations import Duration, for_node
from ._outbox import Outbox
from ._types import Error, Payload, to_bytes

PAYLOAD_BYTES_MAX = 1024 * 1024
BATCH_MESSAGES_MAX = 1000
BATCH_BYTES = 2 * 1024 * 1024


@functools.lru_cache(maxsize=1024)
def _beginning(topic: str, retain: bool) -> bytes:
    return f'{{"topic":{json.dumps(topic)},"retain":{json.dumps(bool(retain))},"payload_base64":"'.encode()


def encode(topic: str, payload: Payload, retain: bool) -> bytes:
    content = to_bytes(payload)
    if len(content) > PAYLOAD_BYTES_MAX:
        raise Error("object_too_large", "a message has at most 1 MiB", "use a track")
    return _beginning(topic, retain) + binascii.b2a_base64(content, newline=False) + b'"}'


class Writer:
    """Sends queued messages in their order. What comes while one request is under way goes into the next."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.outbox = Outbox(asyncio.get_running_loop())
        # The number of messages that are written or refused.
        self._done = 0
        self.has_written = False
        self._first_turn = asyncio.Lock()
        self._error: Exception | None = None
        self._task = asyncio.create_task(self._run())

    def offer(self, message: bytes) -> bool:
        """Queues a message if there is room. Raises the error of an earlier one instead."""
        self._check()
        if self.outbox.is_closed:
            raise ValueError("the node's client is closed")
        return self.outbox.offer(message)

    def _check(self) -> None:
        if error := self._error:
            self._error = None
            raise error

    async def flush(self) -> None:
        offered = self.outbox.offered
        while self._done < offered and not self._task.done():
            await self.outbox.changed()
        self._check()

    async def write_first(self, message: bytes) -> bool:
        """Writes `message` if the node has taken none yet. So even the shortest program meets a wrong address or token."""
        async with self._first_turn:
            if self.has_written:
                return False
            await self._post([message])
            return True

    async def write_now(self, message: bytes, wait: int, timeout: Duration) -> None:
        await self.flush()
        await self._post([message], [("wait", wait), ("timeout", for_node(timeout))])

    async def _post(self, messages: list[bytes], query: Query = ()) -> None:
        body = b'{"messages":[' + b",".join(messages) + b"]}"
        await self._connection.retry(lambda: self._connection.call("POST", "/v1/topics", query, body))
        self.has_written = True

    async def _run(self) -> None:
        while True:
            await self.outbox.wait_for_items()
            messages = self.outbox.take(BATCH_MESSAGES_MAX, BATCH_BYTES)
            if not messages:
                return
            while messages:
                count = len(messages)
                try:
                    await self._post(messages)
                except Exception as error:
                    # The node has stopped at one message, or has refused them all.
                    if isinstance(error, Error) and "written" in error.details:
                        count = int(error.details["written"]) + 1
                    if self._error is None:
                        log.error("a message was not written: %s", error)
                        self._error = error
                del messages[:count]
                self._done += count
                self.outbox.wake()

    async def close(self) -> None:
        try:
            await self.flush()
        finally:
            self._task.cancel()
            self.outbox.close()
