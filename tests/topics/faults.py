"""Cables that are pulled, nodes that are killed, and nodes of an earlier release."""
import subprocess, time

from lab import background, count, figure, need, now, of_kind, until


def is_in_order(payloads):
    """Whether the payloads "WRITER NUMBER" ascend for each writer."""
    last = {}
    for writer, number in (payload.split()[:2] for payload in payloads):
        if int(number) <= last.get(writer, -1):
            return False
        last[writer] = int(number)
    return True


def cable(lab):
    """4 writers of one topic, 10 messages a second each for 75 s; one cable is out for 60 s"""
    hosts = range(1, 5)
    lab.start(hosts)
    listeners, start = [lab.listen(host, "ops") for host in hosts], now()
    for number in range(750):
        if number in (100, 700):
            lab.cable(4, number == 700)
        for host in hosts:
            lab.put(host, "ops", f"{host} {number}")
        if number == 700:
            caught_up = []
            background(lambda: caught_up.append(until("all have caught up", lambda: all(len(items) > 2800 for items in listeners))))
        time.sleep(max(0, start + number / 10 - now()))
    until("all have all", lambda: caught_up and all(len(of_kind(items, "message")) >= 3000 for items in listeners))
    figure("from the return until all have caught up", caught_up[0], "s", 10)
    for host, items in zip(hosts, listeners):
        payloads = [item["payload"] for item in of_kind(items, "message")]
        count(f"messages at h{host}", len(payloads), 3000)
        assert is_in_order(payloads) and not of_kind(items, "gap")


def killed(lab):
    """a node is away while a writer writes and is killed"""
    lab.start(range(1, 5))
    stayed, away = lab.listen(2, "#"), lab.listen(3, "ops/#")
    for writer, messages, size in [(1, 300, 0), (4, 90, 10**6)]:
        away.clear()
        stayed.clear()
        lab.put(writer, "ops/a", f"{writer} 0", "wait=2&timeout=30")
        lab.cable(3, False)
        for number in range(1, messages):
            lab.put(writer, "other", "x")
            lab.put(writer, "ops/a", f"{writer} {number} ".ljust(size), "wait=1&timeout=30")
        lab.kill(writer)
        time.sleep(8)
        lab.cable(3, True)
        missed = lambda: sum(gap["count"] for gap in of_kind(away, "gap"))
        figure("from the return until it has caught up", until("it catches up", lambda: len(of_kind(away, "message")) + missed() >= messages), "s")
        count(f"messages of {size or 'a few'} bytes that came, and {missed()} told as a gap", len(of_kind(away, "message")) + missed(), messages)
        assert is_in_order(item["payload"] for item in of_kind(away, "message")) and bool(missed()) == bool(size)


def show(lab):
    """five hosts with mosquitto's clients at QoS 1: h1 is killed after 10 s, and the cable of h2 is out from 15 s to 75 s"""
    need("mosquitto", "mosquitto_pub", "mosquitto_sub")
    hosts, files, writers = range(1, 6), {}, {}
    lab.start(hosts)
    broker = lab.broker(1, "mosquitto", 1884)
    servers = {"a node on each host": ["-h", "127.0.0.1"], "one mosquitto, on h1": ["-h", "10.78.0.1", "-p", 1884]}
    for name, server in servers.items():
        for host in hosts:
            files[name, host] = f"{lab.work}/{server[1]}-{host}.out"
            lab.spawn(host, "mosquitto_sub", *server, "-t", "show/#", "-q", 1, "-c", "-i", f"r{host}", stdout=open(files[name, host], "w"), stderr=subprocess.DEVNULL)
            writers[name, host] = lab.spawn(host, "mosquitto_pub", *server, "-t", f"show/{host}", "-q", 1, "-l", stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0)
    time.sleep(3)
    start = now()
    for number in range(400):
        if number == 50:
            lab.kill(1)
            broker.kill()
        if number in (75, 375):
            lab.cable(2, number == 375)
        for (name, host), writer in writers.items():
            if writer.poll() is None and (host > 1 or number < 48):
                writer.stdin.write(f"{host} {number}\n".encode())
        time.sleep(max(0, start + number / 5 - now()))
    read = lambda name: [open(files[name, host]).read().splitlines() for host in hosts[1:]]
    until("the clients of the nodes have all", lambda: all(len(lines) >= 4 * 400 + 48 for lines in read("a node on each host")))
    for name in servers:
        had = read(name)
        print(f"{name}: the clients on h2 to h5 have {', '.join(str(len(lines)) for lines in had)} of {4 * 400 + 48} messages")
        assert name.startswith("one") or all(len(lines) == 4 * 400 + 48 and is_in_order(lines) for lines in had)
