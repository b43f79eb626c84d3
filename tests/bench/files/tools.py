"""The competitors. Each function gets the daemons of a tool ready, and returns the step that is timed.

The first host is the source. The step begins with files that no daemon has seen, so hashing them counts for every tool.
"""

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from http.client import HTTPConnection
from itertools import pairwise
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from hosts import PAYLOAD, Failure, Host

#: Takes the files' paths within the payload, and returns when every receiver has them.
Send = Callable[[list[Path]], None]

SYNCTHING_FOLDER = """
<folder id="bench" path="{path}" type="{role}" fsWatcherEnabled="false" rescanIntervalS="0">
    {members}
    <caseSensitiveFS>true</caseSensitiveFS> <scanProgressIntervalS>-1</scanProgressIntervalS>
    <hashers>{cores}</hashers> <copiers>8</copiers>
    <pullerDelayS>0</pullerDelayS>
    <!-- With a longer queue, all receivers order a block from the source before any of them can pass it on. -->
    <pullerMaxPendingKiB>16384</pullerMaxPendingKiB>
</folder>"""
SYNCTHING_OPTIONS = """
<gui enabled="true"> <address>127.0.0.1:8384</address> <apikey>bench</apikey> </gui>
<options>
    <listenAddress>tcp://0.0.0.0:22000</listenAddress> <reconnectionIntervalS>5</reconnectionIntervalS>
    <globalAnnounceEnabled>false</globalAnnounceEnabled> <localAnnounceEnabled>false</localAnnounceEnabled>
    <relaysEnabled>false</relaysEnabled> <natEnabled>false</natEnabled> <stunKeepaliveStartS>0</stunKeepaliveStartS>
    <urAccepted>-1</urAccepted> <crashReportingEnabled>false</crashReportingEnabled>
    <setLowPriority>false</setLowPriority> <maxConcurrentIncomingRequestKiB>1048576</maxConcurrentIncomingRequestKiB>
    <!-- The manual's advice on tuning turns these off, but receivers need them to share unfinished files. -->
    <progressUpdateIntervalS>1</progressUpdateIntervalS>
</options>"""


def banyan(hosts: list[Host], program: Path) -> Send:
    """Nodes with default settings."""
    source, *receivers = hosts
    for host in hosts:
        library = [] if host is source else ["--library", str(host.files), "--library-accept", "all"]
        host.start(program, "run", "--no-mdns", "--bootstrap", source.address, "--label", host.name, *library)
    for host in hosts:
        host.run(program, "wait", f"peers={len(receivers)}", "--timeout", "60")
    return lambda _: source.run(program, "send", source.payload, "--expect", str(len(receivers)))


def libtorrent(hosts: list[Host], mbit: float) -> Send:
    """A swarm without encryption. The torrent file reaches the receivers for free, through the disk."""
    script, torrent = Path(__file__).with_name("torrent.py"), hosts[0].home / "payload.torrent"
    pipe = subprocess.PIPE
    peers = {
        host: host.start(sys.executable, "-B", script, host.address, str(mbit), stdin=pipe, stdout=pipe)
        for host in hosts
    }

    def order(addressees: list[Host], *words: str) -> None:
        """Has these peers do a step of torrent.py at the same time, and waits for them."""
        for host in addressees:
            commands = peers[host].stdin
            assert commands is not None
            commands.write(json.dumps(words).encode() + b"\n")
            commands.flush()
        for host in addressees:
            answers = peers[host].stdout
            assert answers is not None
            if not answers.readline():
                host.wait_until(Host.is_idle)
                raise Failure(f"libtorrent has ended on {host.name}")

    def send(_: list[Path]) -> None:
        order(hosts[:1], "seed", str(torrent), PAYLOAD)
        # A peer refuses connections for a torrent that it lacks, so all load it before any connects.
        order(hosts[1:], "load", str(torrent))
        order(hosts[1:], "fetch", *(host.address for host in hosts))

    order(hosts, "ping")
    return send


def syncthing(hosts: list[Host]) -> Send:
    """A full mesh that compresses all data, with lz4."""
    source, *receivers = hosts
    ids = {}
    for host in hosts:
        host.run("syncthing", "generate", "--home", host.home)
        ids[host] = ElementTree.parse(host.home / "config.xml").findall("device")[0].attrib["id"]
    members = "".join(f'<device id="{ids[host]}"/>' for host in hosts)
    devices = "".join(
        f'<device id="{ids[host]}" compression="always"><address>tcp://{host.address}:22000</address></device>'
        for host in hosts
    )
    for host in hosts:
        role = "sendonly" if host is source else "receiveonly"
        folder = SYNCTHING_FOLDER.format(path=host.files, role=role, members=members, cores=os.cpu_count())
        config = host.home / "config.xml"
        version = ElementTree.parse(config).getroot().attrib["version"]
        config.write_text(f'<configuration version="{version}">{folder}{devices}{SYNCTHING_OPTIONS}</configuration>')
        # STMONITORED leaves out the supervising process, which would hide the processor time of its child.
        host.start("env", "STMONITORED=yes", "syncthing", "serve", "--no-browser", "--no-upgrade", "--home", host.home)

    def is_connected(host: Host) -> bool:
        try:
            connections = ask_syncthing(host, "GET", "system/connections")["connections"]
        except ConnectionRefusedError:
            return False
        return sum(1 for connection in connections.values() if connection["connected"]) == len(receivers)

    def send(files: list[Path]) -> None:
        ask_syncthing(source, "POST", "db/scan?folder=bench")
        # Asking for the progress would slow Syncthing down. It renames each file into place when that is complete.
        for host in receivers:
            for file in files:
                host.wait_until(has_file(file))

    for host in hosts:
        host.wait_until(is_connected)
    time.sleep(7)  # Version 2 adds more connections to each peer in its next round of dialling.
    return send


def has_file(file: Path) -> Callable[[Host], bool]:
    """The condition that a host has this file of the payload."""
    return lambda host: (host.payload / file).exists()


def ask_syncthing(host: Host, method: str, path: str) -> Any:
    """The answer of its REST API."""
    connection = HTTPConnection("127.0.0.1", 8384)
    with host.network():
        connection.request(method, f"/rest/{path}", headers={"X-API-Key": "bench"})
    with connection.getresponse() as response:
        if response.status != 200:
            raise Failure(f"Syncthing on {host.name} answers {path} with {response.read()!r}")
        return json.loads(response.read() or "null")


def chain(hosts: list[Host], *, is_compressed: bool) -> Send:
    """Each host unpacks a stream of tar and passes it on: the least that can be done, without encryption or repair."""
    pack = f"tar --create --record-size=128K {PAYLOAD}"
    unpack = "tar --extract --record-size=128K --read-full-records"
    if is_compressed:
        pack, unpack = f"{pack} | zstd -1 --threads=0", f"zstd --decompress | {unpack}"
    shell = ["bash", "-e", "-o", "pipefail", "-c"]

    def send(_: list[Path]) -> None:
        # The programs get the sockets themselves. A netcat between them would add to the processor time.
        outputs, inputs = zip(*(connect(sender, receiver) for sender, receiver in pairwise(hosts)), strict=True)
        hosts[0].start(*shell, pack, stdout=outputs[0])
        for index, relay in enumerate(hosts[1:-1]):
            relay.start(*shell, f"tee >({unpack}); wait $!", stdin=inputs[index], stdout=outputs[index + 1])
        hosts[-1].start(*shell, unpack, stdin=inputs[-1])
        for end in outputs + inputs:
            os.close(end)
        for host in hosts:
            host.wait_until(Host.is_idle)

    return send


def connect(sender: Host, receiver: Host) -> tuple[int, int]:
    """The sender's and the receiver's end of a new TCP connection, as file descriptors."""
    with receiver.network():
        listener = socket.create_server((receiver.address, 0))
    with listener, sender.network():
        return socket.create_connection(listener.getsockname()).detach(), listener.accept()[0].detach()
