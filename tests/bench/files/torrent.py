"""One peer of a swarm, with its files in the current folder: torrent.py ADDRESS MBIT

Each line of input is a JSON list of a method of `Peer` and its arguments. An empty line of output says that it is done.
"""

import json
import os
import sys
from pathlib import Path

import libtorrent  # type: ignore[import-not-found]

PORT = 6881
PIECE_BYTES = 256 * 1024


class Peer:
    """A session that is tuned for a few known peers on a LAN."""

    def __init__(self, address: str, mbit: float) -> None:
        self.address = address
        alerts = libtorrent.alert_category
        settings = libtorrent.high_performance_seed()
        for feature in ("dht", "lsd", "upnp", "natpmp", "incoming_utp", "outgoing_utp"):
            settings[f"enable_{feature}"] = False
        settings |= {
            "listen_interfaces": f"{address}:{PORT}",
            "dht_bootstrap_nodes": "",
            "webtorrent_stun_server": "",
            "in_enc_policy": libtorrent.enc_policy.disabled,
            "out_enc_policy": libtorrent.enc_policy.disabled,
            "alert_mask": alerts.status | alerts.storage | alerts.error,
            "hashing_threads": os.cpu_count(),
            # Connect without delay.
            "tick_interval": 100,
            "smooth_connects": False,
            "min_reconnect_time": 1,
            # The source's link is wasted on pieces that it sends twice. Hints and long queues of requests cause that.
            "suggest_mode": 0,
            "request_queue_time": 1,
            "max_out_request_queue": min(max(round(mbit * 0.64), 64), 1500),
        }
        self.session = libtorrent.session(settings, 0)

    def ping(self) -> None:
        """Does nothing; the answer shows that the session runs."""

    def seed(self, torrent: str, folder: str) -> None:
        """Hashes the folder, writes its torrent file, and offers it."""
        files = libtorrent.list_files(os.path.abspath(folder))
        # Version 2 of the format would pad every small file to a whole piece.
        creator = libtorrent.create_torrent(files, PIECE_BYTES, libtorrent.create_torrent.v1_only)
        libtorrent.set_piece_hashes(creator, os.getcwd())
        Path(torrent).write_bytes(libtorrent.bencode(creator.generate()))
        self.load(torrent, is_complete=True)
        if not self.torrent.status().is_seeding:
            sys.exit("libtorrent does not find all files again: it may have changed their names")

    def load(self, torrent: str, *, is_complete: bool = False) -> None:
        """Adds the torrent to the session. Files that are complete are not hashed a second time."""
        parameters = libtorrent.load_torrent_buffer(Path(torrent).read_bytes())
        parameters.save_path = os.getcwd()
        # Files whose names differ only in case would be renamed.
        layout = parameters.ti.layout()
        parameters.renamed_files = {index: layout.file_path(index) for index in parameters.renamed_files}
        parameters.flags &= ~libtorrent.torrent_flags.auto_managed & ~libtorrent.torrent_flags.paused
        if is_complete:
            parameters.have_pieces = [True] * parameters.ti.num_pieces()
        self.torrent = self.session.add_torrent(parameters)
        self.wait_for(libtorrent.torrent_checked_alert)

    def fetch(self, *swarm: str) -> None:
        """Connects to the peers that are listed before this one, and waits until the files are written."""
        for address in swarm[: swarm.index(self.address)]:
            self.torrent.connect_peer((address, PORT))
        self.wait_for(libtorrent.torrent_finished_alert)
        self.torrent.flush_cache()
        self.wait_for(libtorrent.cache_flushed_alert)

    def wait_for(self, kind: type) -> None:
        """Discards alerts up to one of this kind. Exits if the torrent fails."""
        while True:
            self.session.wait_for_alert(1000)
            for alert in self.session.pop_alerts():
                if isinstance(alert, libtorrent.torrent_error_alert | libtorrent.file_error_alert):
                    sys.exit(alert.message())
                if isinstance(alert, kind):
                    return


if __name__ == "__main__":
    peer = Peer(sys.argv[1], float(sys.argv[2]))
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        getattr(peer, method)(*arguments)
        print(flush=True)
