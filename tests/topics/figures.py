"""Many topics, many nodes, and questions."""
import statistics, time

from lab import Mqtt, background, count, figure, now, of_kind, until


def last_values(lab, host, filter, wanted, target_ms):
    """Reads all last values anew, by HTTP and by MQTT."""
    start = now()
    items = list(lab.http(host, f"GET /v1/topics?once&filter={filter.replace('#', '%23')}"))
    figure("  by HTTP", 1000 * (now() - start), "ms", target_ms)
    assert {item["topic"]: item["payload"] for item in of_kind(items, "message")} == wanted, f"{len(items)} lines"
    start, client = now(), Mqtt(host + 1).subscribe(filter)
    until("all last values", lambda: len(client.messages) >= len(wanted))
    figure("  by MQTT", 1000 * (client.messages[-1][2] - start), "ms", target_ms)
    assert {topic: payload for topic, payload, _ in client.messages} == wanted
    client.close()


def sensors(lab):
    """200 sensors on 3 nodes, a connection for each value, half by HTTP and half by MQTT"""
    lab.start(range(1, 6))
    values = {}

    def write(sensor, value):
        host, topic = 1 + sensor % 3, f"sensors/{sensor}/value"
        values[topic] = value
        lab.put(host, topic, value, "retain") if sensor % 2 else Mqtt(host).publish(topic, value, retain=True, qos=1).close()
    for sensor in range(180):
        write(sensor, "first")
    print("180 last values")
    last_values(lab, 4, "sensors/#", values, 300)
    items, client = lab.listen(4, "sensors/#"), Mqtt(5).subscribe("sensors/#").subscribed()
    for update in range(400):
        write(update % 200, f"update {update}")
    updates = lambda: [item for item in of_kind(items, "message") if item["payload"] != "first"]
    until("all updates", lambda: len(updates()) >= 400 and len(client.messages) >= 580)
    time.sleep(1)
    count("updates by HTTP, of 20 new topics too", len(updates()), 400)
    count("updates by MQTT", len(client.messages) - 180, 400)
    for host in range(1, 6):
        lab.kill(host)
    lab.start(range(1, 6))
    time.sleep(1)
    print("200 last values after all nodes were killed and started again")
    last_values(lab, 4, "sensors/#", values, 300)


def idle(lab, hosts, seconds=10):
    """For the average host: kB/s that it sends, percent of a core, and MiB."""
    sent, before = lab.wire(hosts), [lab.usage(host) for host in hosts]
    time.sleep(seconds)
    after = [lab.usage(host) for host in hosts]
    processor = statistics.mean(new[0] - old[0] for new, old in zip(after, before))
    return (lab.wire(hosts) - sent) / len(hosts) / seconds / 1000, 100 * processor / seconds, max(memory for _, memory in after)


def many(lab):
    """10,000 topics with last values on 3 nodes"""
    hosts = range(1, 6)
    lab.start(hosts)
    time.sleep(5)
    without = idle(lab, hosts)
    values, writers = {f"plant/{number // 100}/{number}": f"{number:20}" for number in range(10_000)}, [Mqtt(host) for host in (1, 2, 3)]
    for number, (topic, value) in enumerate(values.items()):
        writers[number % 3].publish(topic, value, retain=True, qos=int(number >= 9997))
    last_values(lab, 4, "plant/#", values, 1000)
    lab.listen(4, "plant/#")
    time.sleep(5)
    for what, new, old, unit, most in zip(["traffic", "processor", "memory"], idle(lab, hosts), without, ["kB/s", "% of a core", "MiB"], [5, 1, 10]):
        figure(f"idle {what} of a node, more than without topics", new - old, unit, most)
    time.sleep(55)
    print("70 s later")
    last_values(lab, 4, "plant/#", values, 1000)


def everybody(lab):
    """40 nodes that all write and read one topic"""
    hosts = range(1, 41)
    lab.start(hosts)
    time.sleep(5)
    writers, start = [Mqtt(host) for host in hosts], now()
    readers = [Mqtt(host).subscribe("all") for host in hosts]
    for reader in readers:
        reader.subscribed()
    for round in range(1, 7):
        for host, writer in zip(hosts, writers):
            writer.publish("all", f"{round} {host}")
        until("all have all", lambda: all(len(reader.messages) >= 40 * round for reader in readers), 120)
        took = max(reader.messages[-1][2] for reader in readers) - start
        figure("from subscribing until all have the first round" if round == 1 else f"round {round}", took, "s", 10 if round == 1 else 0.3)
        time.sleep(2)
        start = now()
    count("messages, none twice", sum(len({payload for _, payload, _ in reader.messages}) for reader in readers if len(reader.messages) == 240), 9600)
    time.sleep(10)
    figure("idle traffic of a node", idle(lab, hosts)[0], "kB/s", 10)


def questions(lab):
    """one node asks 20 others"""
    lab.start(range(1, 22))
    # One process answers for all nodes, so that the figures are those of the nodes and not of starting programs.
    def respond(host):
        for question in lab.http(host, "GET /v1/questions/echo"):
            list(lab.http(host, f"POST /v1/answers/{question['id']}", question["payload"].encode()))
    for host in range(2, 22):
        background(respond, host)
    ask = lambda query="", body=b"?": [answer for answer in lab.http(1, f"POST /v1/questions/echo?{query}", body) if answer["outcome"] == "answered"]
    until("all respond", lambda: len(ask("timeout=20")) == 20)
    times = []
    for _ in range(50):
        start = now()
        assert len(ask()) == 20
        times.append(1000 * (now() - start))
    figure("all 20 have answered, median", statistics.median(times), "ms", 50)
    figure("questions to all 20, one after the other", 1000 / statistics.mean(times), "a second")
    start = now()
    assert all(len(ask("to=h2")) == 1 for _ in range(500))
    figure("questions to one, one after the other", 500 / (now() - start), "a second", least=100)
    count("bytes of a large answer", len(ask("to=h3", b"x" * 2**20)[0]["payload"]), 2**20)
    lab.cable(7, False)
    start, (code, said) = now(), lab.output(1, lab.banyan, "ask", "echo", "?", "--timeout", "30s", "--socket", lab.socket(1))
    print(f"with h7 unplugged, after {now() - start:.1f} s, code {code}: " + next(line for line in said.splitlines() if line.startswith("error")))
    assert code == 9 and "h7 [unreachable]" in said and said.count(": ?") == 19, said
