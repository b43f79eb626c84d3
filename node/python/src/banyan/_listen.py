"""Listening to topics: the server-sent events of `GET /v1/topics`."""

import json
import time
from collections.abc import Sequence

import aiohttp

from ._connection import Connection
from ._durations import Duration, for_node, to_seconds
from ._habits import check_filters, warn_of_tracks
from ._logs import log
from ._reader import Reader
from ._types import File, Gap, Json, Message, name_of, payload_of

# It takes a third less time than `json.loads` of a slice.
decode_at = json.JSONDecoder().raw_decode


class Listener(Reader[Message]):
    """The retained and new messages of topics."""

    def __init__(
        self,
        connection: Connection,
        filters: Sequence[str],
        since: Duration,
        once: bool,
        position: str | None,
        position_file: File | None,
    ) -> None:
        check_filters(filters)
        self._since_s = to_seconds(since)
        super().__init__(connection, "#topics", position, position_file)
        self._filters = filters
        self._once = once

    async def _request(self) -> aiohttp.ClientResponse:
        late_s = 0 if self._promised_at is None else time.monotonic() - self._promised_at
        query: list[tuple[str, object]] = [("filter", each) for each in self._filters]
        query += [("since", for_node(self._since_s + late_s)), ("position", self._position)]
        if self._once:
            query.append(("once", "true"))
        return await self._connection.open_stream("GET", "/v1/topics", query, headers={"Accept": "text/event-stream"})

    async def _explain_silence(self) -> None:
        await warn_of_tracks(self._connection, self._filters)

    def _parse(self) -> None:
        end = self._buffer.rfind(b"\n\n")
        if end < 0:
            return
        # The node writes the id of an event before its data.
        for line in self._buffer[:end].decode().split("\n"):
            if line.startswith("id: "):
                self._position, self.is_placed = line[4:], True
            elif line.startswith("data: "):
                self._hear(decode_at(line, 6)[0]["data"])
                if self._is_complete:
                    return self._disconnect()
        del self._buffer[: end + 2]

    def _hear(self, heard: Json) -> None:
        position = self._position or ""
        match heard.get("kind"):
            case "message":
                about = heard["topic"], heard["id"], heard["retained"], heard["last_value"], heard["unix_ms"]
                self._queue.append((Message(payload_of(heard), *about, position), position))
            case "gap":
                doubt = heard.get("doubt", False)
                gap = Gap(name_of(heard["writer"]), heard["count"], heard["reason"], position, doubt)
                self._queue.append((gap, position))
            case "refused":
                log.warning(
                    "not receiving from %s for now: a topic has too many readers or writers", name_of(heard["writer"])
                )
            case "synced":
                self._is_complete = self._once
                if heard["unreached"]:
                    names = ", ".join(map(name_of, heard["unreached"]))
                    log.warning(
                        "retained messages may be missing or stale, since these nodes were not reached: %s", names
                    )
