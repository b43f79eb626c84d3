"""Real MQTT clients, and mosquitto and nats-server in the same run."""
import importlib.util, os, re, shutil, statistics, subprocess, sys, time

from lab import PASSWORD, WITH_PASSWORD, Mqtt, Skipped, count, figure, known_miss, need, now, until

PAHO = [sys.executable, os.path.join(os.path.dirname(__file__), "paho_client.py")]
MQTT_JS = """
const [role, protocolVersion] = [process.argv[1], Number(process.argv[2])];
const client = require('mqtt').connect('mqtt://127.0.0.1', { protocolVersion });
if (role === 'echo') {
  client.subscribe('js/ask', { qos: 2 }, () => console.log('subscribed'));
  client.on('message', (_, payload) => client.publish('js/answer', payload, { qos: 2 }));
} else {
  client.subscribe('js/answer', { qos: 1 }, () => client.publish('js/ask', 'hello', { qos: 2 }));
  client.on('message', (_, payload) => { console.log(`${payload}`); client.end(); });
}"""


def user(lab):
    """the user nobody, on a host without a node"""
    need("mosquitto_pub", "mosquitto_sub", "setpriv")
    lab.start([1, 2], flags=WITH_PASSWORD)
    nobody = lambda *command: lab.output(3, "setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", *command, env={"PATH": os.environ["PATH"]})
    publish = ["mosquitto_pub", "-h", "10.78.0.1", "-t", "a", "-r", "-q", 1, "-m"]
    assert nobody(*publish, "admitted", "-u", "any", "-P", PASSWORD)[0] == 0
    for login in [[], ["-u", "any", "-P", "wrong"]]:
        code, said = nobody(*publish, "refused", *login)
        print(f"with {'a wrong' if login else 'no'} password: {said.splitlines()[0]}")
        assert code != 0
    read = nobody("mosquitto_sub", "-h", "10.78.0.2", "-t", "#", "-t", "$banyan/#", "-u", "any", "-P", PASSWORD, "-v", "-W", 3)[1]
    count("messages that it reads on another node", read.replace("Timed out\n", "").count("\n"), 1)
    assert "a admitted" in read
    closed = nobody("bash", "-c", r"exec 3<>/dev/tcp/10.78.0.1/1883; printf 'POST /v1/leave HTTP/1.0\r\n\r\n' >&3; cat <&3 2>/dev/null")[1]
    assert "HTTP" not in closed and nobody("test", "-w", lab.socket(1))[0] != 0 and lab.view(1, "/v1/status")["peers"] == 1
    print("the port speaks no HTTP, and the node's socket is closed to that user")


def paho(lab, server, port, version, qos, messages):
    """From h1 to h2. Returns the messages that came in order, and their rate."""
    reader = lab.spawn(2, *PAHO, "subscribe", server, port, version, qos, messages, stdout=subprocess.PIPE, text=True)
    assert reader.stdout.readline() == "subscribed\n"
    lab.output(1, *PAHO, "publish", server, port, version, qos, messages)
    came, rate = reader.stdout.readline().split()
    return int(came), float(rate)


def need_paho():
    if not importlib.util.find_spec("paho"):
        raise Skipped("paho-mqtt")


def clients(lab):
    """mosquitto's clients, paho and MQTT.js, with the two ends on different nodes"""
    need("mosquitto_pub", "mosquitto_sub", "mosquitto_rr")
    lab.start([1, 2])
    writer = Mqtt(1)
    for number in range(12_500):
        writer.publish(f"kept/{number}", "x", retain=True, qos=1)
    for version in ["31", "311", "5"]:
        lines = lab.output(2, "mosquitto_sub", "-V", version, "-t", "kept/#", "-q", 1, "-v", "-C", 12_500, "-W", 60)[1].splitlines()
        count(f"retained values at QoS 1, version {version}", len({line for line in lines if line.startswith("kept/")}), 12_500)
    lab.spawn(2, "sh", "-c", "mosquitto_sub -V 5 -t ask -F '%R %p' | while read -r to text; do mosquitto_pub -V 5 -t $to -m \"$text!\"; done")
    answered = lambda: lab.output(1, "mosquitto_rr", "-t", "ask", "-e", "reply/1", "-m", "hi", "-W", 2)[1] == "hi!\n"
    until("mosquitto_rr is answered", answered)
    print("mosquitto_rr is answered")
    need_paho()
    for version in [4, 5]:
        count(f"paho, protocol level {version}, QoS 0, 1 and 2", sum(paho(lab, "127.0.0.1", 1883, version, qos, 500)[0] for qos in range(3)), 1500)
    need("node")
    if lab.output(1, "node", "-e", "require('mqtt')")[0]:
        raise Skipped("MQTT.js")
    for version in [4, 5]:
        echo = lab.spawn(2, "node", "-e", MQTT_JS, "echo", version, stdout=subprocess.PIPE)
        echo.stdout.readline()
        assert lab.output(1, "node", "-e", MQTT_JS, "ask", version) == (0, "hello\n")
        echo.kill()
        print(f"MQTT.js, protocol level {version}, is answered")


def servers(lab):
    """Name, address and port for the clients on h1 and h2: their own nodes, or a broker on h3."""
    need("mosquitto")
    # New nodes measure their links, and those megabytes would count as the traffic of the first messages.
    lab.start([1, 2], flags=["--mqtt", "127.0.0.1:1883", "--no-probes"])
    brokers = [(kind, "10.78.0.3", port) for kind, port in [("mosquitto", 1884), ("nats-server", 1885)] if shutil.which(kind)]
    for kind, _, port in brokers:
        lab.broker(3, kind, port)
    return [("banyan", "127.0.0.1", 1883), *brokers]


def short(lab):
    """connect, write one message and close, until a reader on another host has it"""
    readers = {server: Mqtt(2, *server[1:]).subscribe("short").subscribed() for server in servers(lab)}
    times, sent = {server[0]: [] for server in readers}, {server[0]: 0 for server in readers}
    for _ in range(200):
        for (name, address, port), reader in readers.items():
            before, had, start = lab.wire([1, 2, 3]), len(reader.messages), now()
            Mqtt(1, address, port).publish("short", "x" * 20).close()
            until("the message comes", lambda: len(reader.messages) > had)
            times[name].append(1000 * (reader.messages[-1][2] - start))
            time.sleep(0.01)
            sent[name] += (lab.wire([1, 2, 3]) - before) / 200
    medians = {name: statistics.median(taken) for name, taken in times.items()}
    for name, median in medians.items():
        figure(f"{name}, median", median, "ms", 5 if name == "banyan" else None)
        figure(f"{name}, on the wire", sent[name], "bytes", 1000 if name == "banyan" else None)
    ratio = medians["banyan"] / medians["mosquitto"]
    figure("banyan against mosquitto", ratio, "times", 1.5)
    assert ratio <= known_miss("short", "times-mosquitto"), ratio


def rate(lab):
    """50,000 messages of 100 bytes from paho to paho on another host; the best of three runs"""
    need_paho()
    all_servers = servers(lab)
    for qos in (0, 1):
        best = {}
        for _ in range(3):
            for name, address, port in all_servers:
                came, speed = paho(lab, address, port, 4, qos, 50_000)
                assert came == 50_000 or name != "banyan", came
                best[name] = max(best.get(name, (0, 0)), (came, speed))
        for name, (came, speed) in best.items():
            figure(f"QoS {qos}, {name}, {came} came", speed, "a second")
        figure(f"QoS {qos}, banyan against mosquitto", best["banyan"][1] / best["mosquitto"][1], "times", least=0.9)


def conformance(lab):
    """Paho's tests of a broker, each in a process of its own"""
    need("mosquitto")
    folder = os.path.join(os.environ.get("PAHO_TESTING", "/nonexistent"), "interoperability")
    if not os.path.isdir(folder):
        raise Skipped("$PAHO_TESTING")
    # The suite talks to localhost:1883.
    lab.start([1])
    lab.broker(2, "mosquitto", 1883)
    worse = []
    for suite in ["client_test.py", "client_test5.py"]:
        tests, passed = re.findall(r"def (test\w+)\(self", open(f"{folder}/{suite}").read()), [0, 0]
        print(f"{suite:40}banyan  mosquitto")
        for test in tests:
            quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL, "cwd": folder}
            runs = [lab.spawn(host, "timeout", 60, sys.executable, "-B", suite, f"Test.{test}", **quiet) for host in (1, 2)]
            results = [run.wait() == 0 for run in runs]
            passed = [total + result for total, result in zip(passed, results)]
            print(f"  {test:38}" + "".join(f"{'passes' if result else 'fails':8}" for result in results), flush=True)
            worse += [test] if results == [False, True] else []
        print(f"  {f'of {len(tests)}':38}{passed[0]:<8}{passed[1]}")
    assert not worse, worse
