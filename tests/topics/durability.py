"""Acknowledged messages for persistent sessions: that they survive kills, and what that costs beside mosquitto."""
import atexit, os, random, shutil, struct, subprocess, sys, tempfile, time

from lab import WITH_PASSWORD, Mqtt, background, count, figure, need, now, text, until
from partners import need_paho

CLIENT = [sys.executable, "-B", os.path.join(os.path.dirname(__file__), "paho_persistent.py")]
NODES = ["10.78.0.1", "10.78.0.2"]


class Paho:
    """A paho client on h3 that tries `servers` in turn. `seen` grows by the payloads that it gets, or that are acknowledged."""

    def __init__(self, lab, role, name, topic, servers, seen):
        self.lines = []
        self.process = lab.spawn(3, *CLIENT, role, name, topic, *servers, stdout=subprocess.PIPE, text=True)
        background(lambda: [self.lines.append(line.strip()) if line.startswith("#") else seen.add(line.strip()) for line in self.process.stdout])

    def stop(self):
        self.process.kill()
        self.process.wait()


def kills(lab):
    """paho clients with QoS 1 while either of two nodes is killed, $KILLS times (default: 4)"""
    need_paho()
    seed = int(os.environ.get("SEED", random.randrange(10**9)))
    print(f"SEED={seed}")
    rng, acknowledged = random.Random(seed), set()
    lab.start([1, 2], flags=WITH_PASSWORD)
    got = {name: set() for name in ["stays-1", "stays-2", "roams", "away-1", "away-2", "group", "group-away"]}
    # Client id, filter, servers, and whose messages it collects.
    online = [("stays-1", "data/#", NODES[:1], "stays-1"), ("stays-2", "data/#", NODES[1:], "stays-2"), ("roams", "data/#", NODES, "roams"),
              ("member-1", "$share/g/data/#", NODES, "group"), ("member-2", "$share/g/data/#", NODES[::-1], "group")]
    offline = [("away-1", "data/#", NODES[:1], "away-1"), ("away-2", "data/#", NODES[1:], "away-2"), ("member-away", "$share/h/data/#", NODES[:1], "group-away")]
    readers = [Paho(lab, "subscribe", name, filter, servers, got[whose]) for name, filter, servers, whose in online + offline]
    until("all have subscribed", lambda: all("# subscribed" in reader.lines for reader in readers))
    for reader in readers[len(online):]:
        reader.stop()
    writers = [Paho(lab, "publish", f"writer-{number}", "data/a", servers, acknowledged) for number, servers in enumerate([NODES[:1], NODES[1:], NODES])]
    for _ in range(int(os.environ.get("KILLS", 4))):
        before = [len(writer.lines) for writer in writers]
        until("every writer is acknowledged", lambda: all(len(writer.lines) > had for writer, had in zip(writers, before)))
        time.sleep(rng.uniform(0, 2))
        host = rng.choice([1, 2])
        lab.kill(host)
        time.sleep(rng.choice([0, 0, 1, 4]))
        lab.start([host], flags=WITH_PASSWORD)
    for writer in writers:
        writer.stop()
    readers += [Paho(lab, "resume", name, filter, servers, got[whose]) for name, filter, servers, whose in offline]
    try:
        until("all have all", lambda: all(acknowledged.copy() <= payloads for payloads in got.values()) or time.sleep(0.5), 120)
    finally:
        for name, payloads in got.items():
            lost = sorted(acknowledged - payloads)
            print(f"{name}: {len(acknowledged) - len(lost)} of {len(acknowledged)} acknowledged messages", *lost[:5])
    count("sessions that were lost", sum(reader.lines.count("# no session") for reader in readers), 0)


def flood(client, messages, window):
    """Publishes with QoS 1 and at most `window` unacknowledged messages. Returns the acknowledgements a second."""
    body = lambda number: text("meter/1") + struct.pack(">H", number % 65535 + 1) + b"x" * 100
    packets = [b"\x32" + bytes([len(body(0))]) + body(number) for number in range(messages)]
    sent, received, start = 0, 0, now()
    while received < 4 * messages:
        until_number = min(messages, received // 4 + window)
        client.socket.sendall(b"".join(packets[sent:until_number]))
        sent, answer = until_number, client.socket.recv(1 << 16)
        assert answer, "the server has closed the connection"
        received += len(answer)
    return messages / (now() - start)


def persistent(lab):
    """QoS 1 into the persistent session of an absent client, on one node and on mosquitto with persistence; the best of three runs"""
    need("mosquitto", "mosquitto_sub")
    # The lab's own folder is in memory, where a sync costs nothing.
    disk = tempfile.mkdtemp(dir="/var/tmp")
    atexit.register(shutil.rmtree, disk)
    for name in [1, 1884, 1885]:
        os.mkdir(f"{disk}/{name}")
        os.symlink(f"{disk}/{name}", f"{lab.work}/{name}")
    lab.start([1], flags=["--mqtt", "127.0.0.1:1883"])
    servers = {"banyan": 1883, "mosquitto": 1884, "mosquitto that saves each change": 1885}
    for port, more in [(1884, ""), (1885, "autosave_on_changes true\nautosave_interval 1\n")]:
        lab.broker(1, "mosquitto", port, f"persistence true\npersistence_location {lab.work}/{port}/\n{more}")
    # 20 is paho's default window, and 256 the most that a node allows a client of MQTT 5.
    for window, messages in [(1, 500), (20, 5_000), (256, 50_000), (1000, 50_000)]:
        best = dict.fromkeys(servers, 0)
        for _ in range(3):
            for name, port in servers.items():
                # The last server writes its whole queue each time, so a long one would take minutes.
                wanted = min(messages, 2000) if port == 1885 else messages
                reader = ["mosquitto_sub", "-p", port, "-i", "billing", "-q", 1, "-t", "meter/#"]
                assert lab.output(1, *reader, "-c", "-E")[0] == 0
                writer = Mqtt(1, port=port)
                best[name] = max(best[name], flood(writer, wanted, window))
                writer.close()
                assert lab.output(1, *reader, "-c", "-C", wanted, "-W", 60, "-F", "%l")[1].count("100\n") == wanted, name
                assert lab.output(1, *reader, "-E")[0] == 0
        for name, speed in best.items():
            figure(f"window of {window}, {name}", speed, "a second")
        figure(f"window of {window}, banyan against mosquitto", best["banyan"] / best["mosquitto"], "times", least=1)
