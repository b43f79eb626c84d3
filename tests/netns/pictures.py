"""Reads MPEG-TS from pipes, as players would, and reports each player's first picture and its stalls.

    pictures.py SECONDS BEGAN PIPE...

The time of the file BEGAN is the start of the publisher. Each stream is kept as PIPE.ts. Exits with 1 after a stall.
"""

import os
import select
import sys
import time

PACKET = 188
RESERVE = 0.5


class Player:
    def __init__(self, path: str) -> None:
        self.name = os.path.basename(path)
        self.pipe = open(path, "rb", buffering=0)
        self.copy = open(f"{path}.ts", "wb")
        self.rest = b""
        # For the start of each picture: its time of arrival, and its timestamp.
        self.starts: list[tuple[float, float]] = []

    def fileno(self) -> int:
        return self.pipe.fileno()

    def read(self) -> bool:
        """Reads what has come. Returns whether the stream goes on."""
        more, now = self.pipe.read(1 << 16), time.time()
        self.copy.write(more)
        data = self.rest + more
        whole = len(data) - len(data) % PACKET
        self.rest = data[whole:]
        for at in range(0, whole, PACKET):
            if data[at + 1] & 0x40:
                body = data[at + 4 + (data[at + 4] + 1 if data[at + 3] & 0x20 else 0) : at + PACKET]
                if body.startswith(b"\0\0\1\xe0"):
                    a, b, c, d, e = body[9:14]
                    self.starts.append((now, ((a & 14) << 29 | b << 22 | c >> 1 << 15 | d << 7 | e >> 1) / 90_000))
        return bool(more)

    def lateness(self, end: float) -> float:
        """The most by which a picture came after its turn, if playing began with the first. A picture ends where the next starts."""
        (first, zero), (_, last) = self.starts[1], self.starts[-1]
        return max(came - first - (stamp - zero) for came, stamp in [*self.starts[1:], (end, last)])


def main() -> int:
    seconds, began_file, players = float(sys.argv[1]), sys.argv[2], [Player(path) for path in sys.argv[3:]]
    playing = set(players)
    while not os.path.exists(began_file):
        time.sleep(0.01)
    began = os.path.getmtime(began_file)
    while time.time() < began + seconds:
        playing -= {player for player in select.select(playing, [], [], 0.1)[0] if not player.read()}
    if blind := [player.name for player in players if len(player.starts) < 2]:
        print("no picture at", *blind)
        return 1
    print("first picture, ms:", *sorted(round((player.starts[1][0] - began) * 1e3) for player in players))
    late = sorted(player.lateness(began + seconds) for player in players)
    stalled = sum(lateness > RESERVE for lateness in late)
    print(f"the latest picture came {late[-1] * 1e3:.0f} ms after its turn; {stalled} of {len(players)} players stall")
    return int(stalled > 0)


if __name__ == "__main__":
    sys.exit(main())
