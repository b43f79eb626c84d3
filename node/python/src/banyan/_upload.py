"""One request of `POST /v1/tracks/{track}/publish`, and the two ways in which its body reaches the node.

On the socket the body is one stream. A proxy holds such a body back until it ends, or answers only then. So on an HTTP port
the request has no body, and short requests beside it carry the parts.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from typing import Literal

import aiohttp
from aiohttp.abc import AbstractStreamWriter

from ._connection import HELD_BACK_S, Connection, Query, losses, path_of, unwrap
from ._resume import CONFLICT_PATIENCE_S
from ._sizes import REQUEST_BYTES_MIN, RequestSize, is_for_size
from ._types import Error, Json, Unreachable

End = Literal["complete", "paused", "interrupted"]
Body = AsyncIterator[bytes | End]
"""The chunks of a body, and then how it ends. A chunk has left when the next item is asked for."""

# The lengths in a body only carry the objects to the node, so a subscriber does not write them.
OBJECTS = (("framing", "length"), ("source_framing", "none"))


class _Stream(aiohttp.Payload):
    """A chunked body with a trailer, which aiohttp cannot write by itself."""

    def __init__(self, body: Body) -> None:
        super().__init__(body, content_type="application/octet-stream")
        self._body = body

    def decode(self, encoding: str = "utf-8", errors: str = "strict") -> str:
        raise TypeError("a stream has no text")

    async def write(self, writer: AbstractStreamWriter) -> None:
        assert isinstance(writer, aiohttp.http.StreamWriter)
        writer.send_headers()
        async for item in self._body:
            if isinstance(item, bytes):
                await writer.write(item)
            elif item != "complete" and writer.transport:
                writer.transport.write(f"0\r\nbanyan-end: {item}\r\n\r\n".encode())
                # The end of the response cancels this, before aiohttp ends the body a second time.
                await asyncio.Future()


class Upload:
    """One request. `on_accepted` is called with the publication's epoch, if the node names it, once it takes new objects."""

    def __init__(self, connection: Connection, track: str, query: Query, on_accepted: Callable[[str], None]) -> None:
        self._connection = connection
        self._path = path_of("tracks", track, "/publish")
        self._query = query
        self._on_accepted = on_accepted
        # The node ends a request with its token, so all parts have that one.
        self.token = connection.address.token()
        self._headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        self._size = RequestSize()
        self._offset = 0

    async def run(self, body: Body) -> Json:
        """Sends `body`, and returns the node's answer."""
        abandoned = self._connection.abandoned
        for path in [path for path, at in abandoned.items() if time.monotonic() - at > CONFLICT_PATIENCE_S]:
            del abandoned[path]
        try:
            return await self._run(body)
        except asyncio.CancelledError:
            abandoned[self._path] = time.monotonic()
            raise
        except Error as error:
            # The node notices only a little later that the earlier request has ended.
            if error.code == "already_published" and self._path in abandoned:
                raise Error("unavailable", error.message, error.hint) from None
            raise

    async def _run(self, body: Body) -> Json:
        if not self._connection.address.is_url:
            return await self._run_as_stream(body)
        query = [*self._query, ("parts", "true")]
        response = await self._connection.open_stream("POST", self._path, query, headers=self._headers)
        with contextlib.closing(response):
            return await self._run_in_parts(response, body)

    async def _run_as_stream(self, body: Body) -> Json:
        is_resumable = "reconnect" in dict(self._query)
        if not is_resumable:
            # The answer begins only after the body.
            self._on_accepted("")
        # aiohttp would repeat a PUT by itself, with the rest of the body.
        response = await self._connection.open("POST", self._path, self._query, _Stream(body), self._headers)
        with contextlib.closing(response), losses():
            if is_resumable:
                self._on_accepted(response.headers["banyan-epoch"])
            return unwrap(await response.read())

    async def _run_in_parts(self, response: aiohttp.ClientResponse, body: Body) -> Json:
        sending = asyncio.create_task(self._send_parts(response.headers["banyan-upload"], body))
        reading = asyncio.create_task(self._read_answer(response))
        try:
            await asyncio.wait([sending, reading], return_when=asyncio.FIRST_COMPLETED)
            if not reading.done() and (error := sending.exception()):
                # If the publication is over, its answer has the reason.
                await asyncio.wait([reading], timeout=HELD_BACK_S)
                if not reading.done() and isinstance(error, Error) and error.code == "not_found":
                    hint = "give the proxy one node, or route by the client's address: `ip_hash` in nginx and Caddy"
                    raise Error("proxy", "the parts of a publication reach another node than its beginning", hint)
                if not reading.done():
                    raise error
            return await reading
        finally:
            for task in (sending, reading):
                task.cancel()
                task.add_done_callback(lambda task: task.cancelled() or task.exception())

    async def _read_answer(self, response: aiohttp.ClientResponse) -> Json:
        text = b""
        with losses():
            async for chunk in response.content.iter_any():
                text = (text + chunk).lstrip()
                line, end, rest = text.partition(b"\n")
                if end and b'"banyan.accepted/' in line:
                    self._on_accepted(str(unwrap(line)["epoch"]))
                    text = rest
        return unwrap(text)

    async def _send_parts(self, upload: str, body: Body) -> None:
        async for item in body:
            if not isinstance(item, bytes):
                while not (await self._send_part(upload, b"", item)).get("ended"):
                    pass
                return
            first = self._offset
            while (at := self._offset - first) < len(item):
                await self._send_part(upload, item[at : at + self._size.bytes_max], None)

    async def _send_part(self, upload: str, part: bytes, end: End | None) -> Json:
        """Tries once. The node skips the bytes that it has, so repeating a part is safe."""
        query, began = [("upload", upload), ("offset", self._offset), ("end", end)], time.monotonic()
        try:
            answer = await self._connection.call("POST", self._path, query, part, self._headers)
        except Error as error:
            if not isinstance(error, Unreachable) and not (is_for_size(error) and len(part) > REQUEST_BYTES_MIN):
                raise
            self._size.on_failure(error, len(part))
            await self._connection.pause(error)
            return {}
        self._size.on_success(time.monotonic() - began)
        self._offset = answer["offset"]
        return answer
