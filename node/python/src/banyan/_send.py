"""Sending files and folders: a job of the node, which reads them itself."""

import asyncio
import contextlib
import json
import os
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass

from ._connection import ANSWER_GRACE_S, Connection, NotSent, path_of
from ._durations import Duration, for_node, to_limit
from ._types import Error, File, Json, Timeout, name_of, shown_as

POLL_INTERVAL_S = 0.2
# One request waits at most this long for a standing transfer, which is well within a proxy's timeout.
WAIT_SLICE_S = 10.0
# The node words its hints for `banyan send`. Whole commands stand in backticks, and stay as they are.
FLAG = re.compile(r"`[^`]*`|--keep-offering(?: \d\w*)?(?: waits for)?|--[a-z-]+")
ARGUMENTS = {
    "--to": "to=",
    "--into": "into=",
    "--exclude": "exclude=",
    "--timeout": "timeout=",
    "--standing": "standing=True",
    "--delete": "delete=True",
    "--adopt": "adopt=True",
}


@dataclass(slots=True)
class Receiver:
    """One `node` of a transfer, with the `bytes` that it has so far.

    `outcome` is "pending", "done", "refused", "failed", "gone", or "unknown" for a name that no node has. `path` is where the
    files are at that node, and `changed` whether any was added, changed or removed there.
    """

    node: str
    outcome: str
    reason: str | None
    bytes: int
    path: str | None
    changed: bool | None

    @property
    def ok(self) -> bool:
        return self.outcome == "done"


@dataclass(slots=True)
class Transfer:
    """The progress or the result of `send`. `skipped` has the paths that were left out, each with the reason."""

    bytes: int
    bytes_total: int
    receivers: list[Receiver]
    skipped: list[tuple[str, str]]


class Incomplete(Error):
    """Not every node has received a transfer. `transfer` has the result of each."""

    transfer: Transfer


@shown_as(Incomplete)
class _Late(Incomplete, Timeout):
    """The `timeout` of a transfer is over."""


def _transfer_in(job: Json) -> Transfer:
    sizes = {source["peer_id"]: source["bytes"] for source in job["sources"]}
    receivers = [
        Receiver(name_of(to), to["outcome"], to["reason"], sizes.get(to["peer_id"], 0), to["path"], to["changed"])
        for to in job.get("receivers", [])
    ]
    skipped = [(each["path"], each["reason"]) for each in job.get("skipped", [])]
    return Transfer(job["bytes"], job["bytes_total"], receivers, skipped)


def _for_python(hint: str) -> str:
    """`hint` with the arguments of `send` in place of flags."""

    def argument(found: re.Match[str]) -> str:
        if found[0].startswith("--keep-offering"):
            return "standing=True also reaches" if found[0].endswith("waits for") else "standing=True"
        return ARGUMENTS.get(found[0], found[0])

    return FLAG.sub(argument, hint)


def _listed(names: str | Sequence[str]) -> list[str]:
    return [names] if isinstance(names, str) else list(names)


class Sending:
    """One job. The program's thread asks for each report, so that its callback runs there."""

    def __init__(
        self,
        connection: Connection,
        path: File,
        to: str | Sequence[str],
        into: File | None,
        exclude: str | Sequence[str],
        flags: dict[str, bool],
        timeout: Duration | None,
    ) -> None:
        self._connection = connection
        self._request: Json = {"path": os.path.abspath(path), "to": _listed(to), "exclude": _listed(exclude)}
        self._request |= {"into": into and os.fspath(into), **flags}
        self._timeout_s, self._began = to_limit(timeout), time.monotonic()
        self._path: str | None = None
        self._job: Json = {}

    @property
    def has_ended(self) -> bool:
        return self._job.get("state") in ("done", "failed", "cancelled")

    def _left_s(self, grace_s: float = 0) -> float | None:
        return None if self._timeout_s is None else max(self._began + self._timeout_s + grace_s - time.monotonic(), 0)

    async def report(self) -> Transfer:
        """Starts the job, or waits a moment. Returns how far it has come."""
        try:
            await self._connection.within(self._advance(), self._left_s(ANSWER_GRACE_S / 2))
        except TimeoutError:
            if not self._job or self._connection.absence:
                raise
            raise self._incomplete("timeout", "the transfer has not ended in time", None) from None
        return _transfer_in(self._job)

    async def _advance(self) -> None:
        if self._path is None:
            self._path = f"/v1/library/jobs/{(await self._connection.retry(self._start, NotSent))['id']}"
        else:
            await asyncio.sleep(POLL_INTERVAL_S)
        # A job ends with its node, so this is not repeated.
        self._job = await self._connection.call("GET", self._path)

    async def _start(self) -> Json:
        # A proxy's error would not tell whether the job has begun.
        if self._connection.is_proxied is not False:
            await self._connection.retry(self._connection.probe)
        left_s = self._left_s()
        request = self._request | {"timeout_ms": None if left_s is None else max(round(1000 * left_s), 1)}
        try:
            return await self._connection.call("POST", "/v1/library/send", body=json.dumps(request).encode())
        except Error as error:
            if error.code == "unknown_route":
                hint = "only the node's owner can send, on its socket"
                raise Error(error.code, "this node takes no files from this program", hint) from None
            raise type(error)(error.code, error.message, _for_python(error.hint), error.details) from None

    def result(self) -> Transfer:
        """The result of the job that has ended. Raises unless every node has everything."""
        verdict, error = self._job.get("verdict"), self._job.get("error")
        if verdict and verdict["result"] == "complete":
            return _transfer_in(self._job)
        if verdict:
            raise self._incomplete(verdict["result"], verdict["message"], verdict["hint"])
        if error:
            raise self._incomplete(error["code"], error["message"], error.get("hint"))
        raise self._incomplete("cancelled", "the transfer was cancelled", None)

    def _incomplete(self, code: str, message: str, hint: str | None) -> Incomplete:
        error = (_Late if code == "timeout" else Incomplete)(code, message, _for_python(hint or ""))
        error.transfer = _transfer_in(self._job)
        return error

    async def cancel(self) -> None:
        """Stops a job that the program no longer waits for."""
        if self._path is not None:
            with contextlib.suppress(Error):
                await self._connection.within(self._connection.call("POST", f"{self._path}/cancel"), ANSWER_GRACE_S / 2)


async def wait_for_transfer(connection: Connection, name: str, timeout_s: float | None) -> None:
    began = time.monotonic()

    def left_s() -> float:
        return WAIT_SLICE_S if timeout_s is None else min(max(began + timeout_s - time.monotonic(), 0), WAIT_SLICE_S)

    async def attempt() -> Json:
        return await connection.call(
            "GET", path_of("wait", f"transfer={name}"), [("timeout", for_node(left_s() + 0.001))]
        )

    async def wait() -> None:
        while not (waited := await connection.retry(attempt))["met"]:
            if not left_s():
                raise connection.timeout(waited["missing"])

    await connection.within(wait(), None if timeout_s is None else timeout_s + ANSWER_GRACE_S)
