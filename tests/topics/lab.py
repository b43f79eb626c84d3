"""Nodes and brokers on the hosts of tests/netns/hosts.sh, and small clients for HTTP and MQTT."""
import contextlib, ctypes, glob, json, os, shutil, socket, struct, subprocess, threading, time

PASSWORD = "sesame"
WITH_PASSWORD = ["--mqtt", "0.0.0.0:1883", "--mqtt-password", PASSWORD]
now = time.monotonic


class Skipped(Exception):
    pass


def need(*programs):
    for program in programs:
        if not shutil.which(program):
            raise Skipped(program)


def until(what, holds, limit=60):
    """Polls, and returns the seconds that it took."""
    start = now()
    while not holds():
        assert now() - start < limit, f"never: {what}"
        time.sleep(0.005)
    return now() - start


def figure(what, value, unit, most=None, least=None):
    target = f"at most {most:g}" if most is not None else f"at least {least:g}" if least is not None else None
    is_missed = (most is not None and value > most) or (least is not None and value < least)
    shown = f"{value:.0f}" if value >= 100 else f"{value:.3g}"
    print(f"{what}: {shown} {unit}" + (f" (target: {target}{'; MISSED' * is_missed})" if target else ""), flush=True)


def known_miss(case, name):
    """The bound that replaces the goal of a figure."""
    with open(os.path.join(os.path.dirname(__file__), "../known-misses.txt")) as lines:
        return next(float(words[5]) for words in map(str.split, lines) if words[:3] == ["topics", case, name])


def count(what, found, wanted):
    print(f"{what}: {found} of {wanted}", flush=True)
    assert found == wanted, what


def background(work, *args):
    def run():
        # The end of a case kills the nodes.
        with contextlib.suppress(OSError):
            work(*args)
    threading.Thread(target=run, daemon=True).start()


class Lab:
    def __init__(self, banyan, work):
        self.banyan, self.work, self.processes, self.nodes, self.unplugged = banyan, work, [], {}, set()
        os.makedirs(work)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            process.wait()
        for host in list(self.unplugged):
            self.cable(host, True)
        shutil.rmtree(self.work)

    def print_logs(self):
        for path in sorted(glob.glob(f"{self.work}/*.log"))[:6]:
            print(f"-- {path}\n" + "".join(open(path).readlines()[-8:]))

    def spawn(self, host, *command, **how):
        self.processes.append(subprocess.Popen(["nsenter", f"--net=/run/netns/h{host}", *map(str, command)], **how))
        return self.processes[-1]

    def output(self, host, *command, **how):
        """The exit code and the output of a command."""
        process = self.spawn(host, *command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **how)
        text = process.communicate(timeout=300)[0]
        return process.returncode, text

    def socket(self, host):
        return f"{self.work}/{host}.sock"

    def start(self, hosts, flags=None):
        """Starts nodes, and waits until all that run know each other."""
        for host in hosts:
            mqtt = flags or ["--mqtt", "127.0.0.1:1883"]
            self.nodes[host] = self.spawn(host, self.banyan, "run", "--label", f"h{host}", "--data-dir", f"{self.work}/{host}",
                                          "--socket", self.socket(host), *mqtt, stdout=open(f"{self.work}/{host}.log", "a"), stderr=subprocess.STDOUT)

        def knows_all(host):
            try:
                return self.view(host, "/v1/status")["peers"] >= len(self.nodes) - 1
            except (OSError, IndexError):
                return False
        for host in self.nodes:
            until(f"node {host} knows the others", lambda: knows_all(host) or time.sleep(0.1), 120)

    def kill(self, host):
        node = self.nodes.pop(host)
        node.kill()
        node.wait()

    def stop(self, *hosts):
        """Stops nodes in good order, and returns their exit codes."""
        nodes = [self.nodes.pop(host) for host in hosts]
        for node in nodes:
            node.terminate()
        return [node.wait(60) for node in nodes]

    def cable(self, host, is_in):
        subprocess.run(["ip", "link", "set", f"port{host}", *(["master", "switch"] if is_in else ["nomaster"])], check=True)
        (self.unplugged.discard if is_in else self.unplugged.add)(host)

    def broker(self, host, kind, port, more=""):
        """Starts mosquitto or nats-server, which then queue as much as a node does. `more` is added to mosquitto's settings."""
        settings = f"{self.work}/{kind}.conf"
        with open(settings, "w") as file:
            file.write(f"listener {port}\nallow_anonymous true\nuser root\nmax_queued_messages 300000\nset_tcp_nodelay true\n{more}" if kind == "mosquitto"
                       else f'server_name: n\njetstream {{ store_dir: "{self.work}/nats" }}\nmqtt {{ port: {port} }}\n')
        process = self.spawn(host, kind, "-c", settings, stderr=subprocess.DEVNULL)

        def answers():
            try:
                return Mqtt(host, port=port).close() or True
            except (OSError, EOFError):
                return False
        until(f"{kind} answers", answers)
        return process

    def http(self, host, request, body=b""):
        """The lines of an answer, as they come."""
        with socket.socket(socket.AF_UNIX) as node:
            node.connect(self.socket(host))
            node.sendall(f"{request} HTTP/1.0\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body)
            yield from (json.loads(line)["data"] for line in node.makefile("rb") if line.startswith(b"{") and line.rstrip().endswith(b"}}"))

    def view(self, host, path):
        return list(self.http(host, f"GET {path}"))[0]

    def put(self, host, topic, payload, query=""):
        answer = list(self.http(host, f"POST /v1/topics/{topic}?{query}", payload.encode()))[0]
        assert "id" in answer, answer

    def listen(self, host, filter):
        """A list that grows by the listener's lines. Returns when the listener is synced."""
        items = []

        def collect():
            for item in self.http(host, "GET /v1/topics?filter=" + filter.replace("#", "%23")):
                items.append(item)
        background(collect)
        until("the listener is synced", lambda: of_kind(items, "synced"))
        return items

    def wire(self, hosts):
        """Bytes that the hosts have sent."""
        lines = dict(line.strip().split(":") for line in open("/proc/net/dev") if ":" in line)
        return sum(int(lines[f"port{host}"].split()[0]) for host in hosts)

    def usage(self, host):
        """Processor seconds and resident MiB of a node."""
        fields = open(f"/proc/{self.nodes[host].pid}/stat").read().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"), int(fields[21]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def of_kind(items, kind):
    return [item for item in items if item["kind"] == kind]


def text(value):
    return struct.pack(">H", len(value.encode())) + value.encode()


class Mqtt:
    """A client of MQTT 3.1.1 on a host; by default of that host's node. Its will is "offline", retained on the topic `will`."""
    setns = ctypes.CDLL(None).setns

    def __init__(self, host, server="127.0.0.1", port=1883, will=None):
        with open("/proc/thread-self/ns/net") as home, open(f"/run/netns/h{host}") as there:
            self.setns(there.fileno(), 0)
            self.socket = socket.socket()
            self.setns(home.fileno(), 0)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.connect((server, port))
        self.input, self.messages, self.is_subscribed = self.socket.makefile("rb"), [], False
        self.send(0x10, text("MQTT") + bytes([4, 0x26 if will else 2, 0, 0]) + text(os.urandom(8).hex()) + (text(will) + text("offline") if will else b""))
        assert self.receive() == (0x20, b"\0\0")

    def send(self, first, body):
        length, header = len(body), bytes([first])
        while length >= 128:
            header, length = header + bytes([length & 127 | 128]), length >> 7
        self.socket.sendall(header + bytes([length]) + body)

    def receive(self):
        header = self.input.read(2)
        while len(header) >= 2 and header[-1] >= 128:
            header += self.input.read(1) or b"\0"
        if len(header) < 2:
            raise EOFError
        return header[0], self.input.read(sum((byte & 127) << 7 * place for place, byte in enumerate(header[1:])))

    def publish(self, topic, payload, retain=False, qos=0):
        self.send(0x30 | qos << 1 | retain, text(topic) + b"\0\1" * qos + payload.encode())
        if qos:
            assert self.receive() == (0x40, b"\0\1")
        return self

    def subscribe(self, *filters):
        """From now on `messages` grows by (topic, payload, time of arrival)."""
        self.send(0x82, b"\0\1" + b"".join(text(filter) + b"\0" for filter in filters))
        background(self.collect)
        return self

    def subscribed(self):
        until("SUBACK", lambda: self.is_subscribed)
        return self

    def collect(self):
        try:
            while True:
                first, body = self.receive()
                self.is_subscribed |= first == 0x90
                if first >> 4 == 3:
                    end = 2 + int.from_bytes(body[:2], "big")
                    self.messages.append((body[2:end].decode(), body[end:].decode(), now()))
        except (EOFError, OSError, ValueError):
            pass

    def close(self):
        self.send(0xE0, b"")
        self.vanish()

    def vanish(self):
        self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()
