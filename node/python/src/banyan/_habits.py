"""Hints for programmers who come from NATS or paho, or who take a track for a topic."""

from collections.abc import Sequence
from typing import NoReturn

from ._connection import Connection, losses
from ._logs import log

METHODS = {
    "subscribe": "listen(FILTER) reads topics, and follow(TRACK) one track",
    "request": "ask(NAME, PAYLOAD) asks, and answer(NAME, HANDLER) answers",
    "connect": "the client connects on first use",
    "drain": "close() sends what is queued",
    "disconnect": "close() ends the client",
    "jetstream": 'publish(TRACK, keep="10m") keeps a track, and follow(TRACK, position_file=FILE) resumes from a checkpoint',
}


def refuse_attribute(owner: object, name: str) -> NoReturn:
    hint = f": {METHODS[name]}" if name in METHODS else ""
    raise AttributeError(f"{type(owner).__name__!r} object has no attribute {name!r}{hint}", name=name, obj=owner)


def refuse_message(message: Sequence[object]) -> None:
    if message:
        raise TypeError(
            "put(TOPIC, PAYLOAD) writes a message; publish(TRACK) begins a track, and its options have names"
        )


def check_filters(filters: Sequence[object]) -> None:
    """Refuses what is no filter, and warns of one that is valid but probably not meant."""
    for pattern in filters or [None]:
        if not isinstance(pattern, str):
            raise TypeError('each filter is an argument of its own, as in listen("sensors/#", "doors/+")')
        levels = pattern.split("/" if "/" in pattern else ".")
        meant = [{"*": "+", "**": "#", ">": "#"}.get(level, level) for level in levels]
        if meant != levels:
            hint = "%s has no wildcard; + stands for one level between slashes and # for all the rest, as in %s"
            log.warning(hint, pattern, "/".join(meant))


async def warn_of_tracks(connection: Connection, filters: Sequence[str]) -> None:
    for track in await connection.known_tracks():
        if track["state"] == "live" and track["track"] in filters:
            log.warning("%s is a track, which follow() reads; this listens to the topic of that name", track["track"])


async def warn_of_topic(connection: Connection, name: str) -> None:
    if any(track["track"] == name and track["state"] == "live" for track in await connection.known_tracks()):
        return
    query = [("filter", name), ("since", "10m"), ("once", "true")]
    async with await connection.open("GET", "/v1/topics", query) as response:
        with losses():
            async for chunk in response.content.iter_any():
                if b'"kind":"message"' in chunk:
                    return log.warning("%s is a topic, which listen() reads; this follows the track of that name", name)
