"""Times, as Python and as the command line write them."""

import re
from datetime import timedelta

Duration = float | timedelta | str
"""Seconds, a timedelta, or text such as "500ms", "10m" and "1h30m"."""

UNITS = {
    "ms": 0.001,
    **dict.fromkeys(("s", "sec", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86400),
}
NUMBER = r"\d+(?:\.\d+)?"
PART = re.compile(rf"({NUMBER}) *({'|'.join(UNITS)})(?![a-z]) *")
# No node waits or keeps for longer.
YEAR_S = 365 * 86400


def to_seconds(time: Duration) -> float:
    seconds = -1.0
    if isinstance(time, timedelta):
        seconds = time.total_seconds()
    elif not isinstance(time, str) or re.fullmatch(NUMBER, time):
        seconds = float(time)
    elif time.strip() and not PART.sub("", time).strip():
        seconds = sum(float(number) * UNITS[unit] for number, unit in PART.findall(time))
    if not seconds >= 0:
        hint = "give seconds, a timedelta, or text such as '500ms' and '10m'; no duration is negative"
        raise ValueError(f"{time!r} is not a duration: {hint}")
    return seconds


def to_limit(time: Duration | None) -> float | None:
    """The seconds of a timeout, if there is one."""
    return None if time is None else min(to_seconds(time), YEAR_S)


def for_node(time: Duration) -> str:
    """The value of a parameter."""
    return f"{round(min(to_seconds(time), YEAR_S) * 1000)}ms"
