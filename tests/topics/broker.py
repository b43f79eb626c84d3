"""The mesh in the place of a broker: Home Assistant through faults, a small disk, the greatest limits, and nodes of an earlier release."""
import json, os, random, subprocess, time

from lab import PASSWORD, WITH_PASSWORD, Mqtt, Skipped, background, count, figure, need, now, of_kind, text, until

HERE = os.path.dirname(__file__)


def home(lab):
    """Home Assistant beside the node h2, and twenty plugs on h3 that know h1 and h2"""
    need("node")
    python = os.environ.get("HASS_PYTHON")
    if not python:
        raise Skipped("$HASS_PYTHON")
    lab.start([1, 2], flags=WITH_PASSWORD)
    talk = {"stdin": subprocess.PIPE, "text": True, "bufsize": 1}
    hass = lab.spawn(2, python, "-B", f"{HERE}/hass.py", lab.work, "hass", PASSWORD, stdout=subprocess.PIPE, stderr=open(f"{lab.work}/hass.log", "w"), **talk)
    plugs = lab.spawn(3, "node", f"{HERE}/plugs.js", 20, "plug", PASSWORD, "10.78.0.1", "10.78.0.2", **talk)
    states, cut, shown, rng = ["off"] * 20, set(), [{}], random.Random(1)
    background(lambda: [shown.append(json.loads(line)) for line in hass.stdout])
    truth = lambda: {f"plug{number}": "unavailable" if number in cut else state for number, state in enumerate(states)}

    def press(number, action):
        print(number, action, file=plugs.stdin)
        if action in ("on", "off"):
            states[number] = action
        else:
            (cut.add if action == "cut" else cut.discard)(number)

    def step(what, *actions):
        """Changes five plugs and cuts the power of one, so that no state is true by chance. Then the states must become and stay true."""
        for action in actions:
            action()
        powered = [number for number in range(20) if number not in cut]
        *pressed, last = rng.sample(powered, 6)
        for number in pressed:
            press(number, "on" if states[number] == "off" else "off")
        press(last, "cut")
        try:
            others = lambda states: {name: state for name, state in states.items() if name != f"plug{last}"}
            took = until(what, lambda: others(shown[-1]) == others(truth()), 120)
            figure(what, took, "s", 10)
            figure("  the plug that lost its power at that moment", took + until(what, lambda: shown[-1] == truth()), "s")
            settled = len(shown)
            time.sleep(12)
            assert all(states == truth() for states in shown[settled:]), "a state has changed by itself"
            states[pressed[0]] = "on" if states[pressed[0]] == "off" else "off"
            print(f"turn_{states[pressed[0]]} plug{pressed[0]}", file=hass.stdin)
            until("a command arrives", lambda: shown[-1] == truth())
        except AssertionError:
            print("shown and true:", {name: (shown[-1].get(name), state) for name, state in truth().items() if shown[-1].get(name) != state})
            raise

    def gather():
        """Brings all plugs to h1."""
        for number in range(20):
            press(number, "boot")
        time.sleep(2)
        until("all are at h1", lambda: len(lab.view(1, "/v1/status/clients")["clients"]) == 20 and shown[-1] == truth())

    until("Home Assistant has found the plugs", lambda: shown[-1] == truth() or hass.poll(), 200)
    assert hass.poll() is None, "Home Assistant has ended:\n" + open(f"{lab.work}/hass.log").read()[-2000:]
    step("without a fault")
    step("the cable of h1 is pulled", lambda: lab.cable(1, False))
    step("it is back", lambda: lab.cable(1, True))
    gather()
    lab.cable(2, False)
    until("Home Assistant, cut off, shows all as unavailable", lambda: set(shown[-1].values()) == {"unavailable"})
    step("the cable of h2 was pulled, and is back", lambda: lab.cable(2, True))
    step("h1 is killed", lambda: lab.kill(1))
    step("it is started", lambda: lab.start([1], flags=WITH_PASSWORD))
    gather()
    step("both are restarted", lambda: lab.stop(1, 2), lambda: lab.start([1, 2], flags=WITH_PASSWORD))
    step("both are killed and started", lambda: lab.kill(1), lambda: lab.kill(2), lambda: lab.start([1, 2], flags=WITH_PASSWORD))


def values(host, filter="#"):
    """The retained values that a new subscriber gets before its own message."""
    client = Mqtt(host).subscribe(filter, "end").subscribed().publish("end", "")
    until("the values have come", lambda: client.messages and client.messages[-1][0] == "end", 120)
    client.close()
    return {topic: payload for topic, payload, _ in client.messages[:-1]}


def disk(lab):
    """a disk that is full, and values that are written only now and then"""
    folder = f"{lab.work}/1"
    os.mkdir(folder, 0o700)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m,mode=700", "none", folder], check=True)
    try:
        lab.start([1])
        Mqtt(1).publish("a", "old", True, 1)
        subprocess.run(f"cat /dev/zero >{folder}/fill", shell=True, stderr=subprocess.DEVNULL)
        client = Mqtt(1)
        client.send(0x33, text("a") + b"\0\7" + b"x" * 9000)
        client.publish("b", "the client goes on", qos=1)
        count("exit code of a stop with unsaved values", lab.stop(1)[0], 9)
        lab.start([1])
        assert values(1) == {"a": "old"}, "it starts on the full disk"
        client = Mqtt(1)
        client.send(0x33, text("a") + b"\0\7new")
        os.remove(f"{folder}/fill")
        assert client.receive() == (0x40, b"\0\7")
        lab.kill(1)
        lab.start([1], flags=["--mqtt", "127.0.0.1:1883", "--topics-save-interval", "1h"])
        before, client = os.stat(f"{folder}/values"), Mqtt(1)
        assert values(1) == {"a": "new"}, "what was acknowledged is kept"
        for number in range(100):
            client.publish("a", str(number), True, 1)
        assert os.stat(f"{folder}/values").st_mtime_ns == before.st_mtime_ns and lab.stop(1) == [0]
        lab.start([1])
        assert values(1) == {"a": "99"}, "a stop writes them"
    finally:
        subprocess.run(["umount", "-l", folder])


def limits(lab):
    """two nodes with messages of 16 MiB, 50,000 filters and a million values"""
    flags = ["--mqtt", "127.0.0.1:1883", "--mqtt-max-message", "16MiB", "--topics-max-filters", 50_000, "--topics-max-values", 1_000_000]
    lab.start([1, 2], flags=flags)
    reader, writer, large = Mqtt(2).subscribe("large").subscribed(), Mqtt(1), "x" * 2**24
    writer.publish("large", large + "x", qos=1).publish("large", large, qos=1)
    until("the large message", lambda: reader.messages)
    count("bytes of the first message that arrives", len(reader.messages[0][1]), 2**24)
    reader.send(0xA2, b"\0\1" + text("large"))
    reader.close()

    reader, codes, start = Mqtt(2), b"", now()
    for first in range(0, 50_001, 500):
        reader.send(0x82, b"\0\1" + b"".join(text(f"f/{number}") + b"\0" for number in range(first, min(first + 500, 50_001))))
        codes += reader.receive()[1][2:]
    assert codes == b"\0" * 50_000 + b"\x80"
    writer.publish("f/49999", "x")
    assert reader.receive() == (0x30, text("f/49999") + b"x")
    figure("50,000 filters are granted and work, and one more is refused", now() - start, "s")
    reader.close()
    figure("they are ended", until("no filters", lambda: lab.view(2, "/v1/status/topics")["filters"] == 0), "s")

    start = now()
    for number in range(1_000_001):
        writer.publish(f"v/{number}", "21.5", True, int(number % 1000 == 0))
    stored = lambda host: lab.view(host, "/v1/status/topics")["stored_values"]
    until("the second node has them", lambda: stored(2) >= 1_000_000 or time.sleep(0.2), 200)
    figure("a million values are written and on both nodes", now() - start, "s")
    figure("the second node's memory", lab.usage(2)[1], "MiB")
    lab.kill(1)
    assert lab.stop(2) == [0]
    start = now()
    lab.start([2], flags=flags)
    count("values that it serves after a restart, alone; one more was refused", len(values(2, "v/#")), 1_000_000)
    figure("from its start until a subscriber has them", now() - start, "s")
