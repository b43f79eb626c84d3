"""Follows guides as a reader would, on the hosts that guides.sh has made.

A `console` block has commands, each followed by its output:

    web$ COMMAND                      runs on the machine `web`, and must succeed unless `echo $?` follows
    web$ COMMAND   # keeps running    the same in a terminal of its own. Its output is awaited at the end of the block

The output must be as shown, apart from spacing and from what differs between runs, such as times and ids.
`…` stands for any text, and alone in its line for any lines. Comments, which readers do not see, set the scene:

    <!-- web$ COMMAND -->             a command whose output does not matter. $SHARED is a folder of all machines
    <!-- kill web -->                 ends all programs of that machine without a warning
    <!-- save on web as FILE -->      writes the next block of code into a file
    <!-- all have joined -->          gives all machines one mesh key, as if they had followed the first guide

In a command, `bnyi…` stands for the invitation that a node has printed on its terminal.
"""

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

PATIENCE_S = 60
SHOW = bool(os.environ.get("SHOW"))

# These commands change nothing, and are repeated until the mesh has had the time that a reader would have given it.
LOOKS = re.compile(r"cat |ls |cmp |ffprobe |banyan (peers|tracks|tree|repairs|doctor|key list$|ask|listen|library$)")
# A node of the guide's mesh. One of another mesh may play a device.
NODE = r"banyan run(?! --mesh)"
# A program that keeps running is ready for the next command when this check succeeds.
READY = {
    NODE: "banyan wait ready --timeout 1 && banyan wait peers=PEERS --timeout 1",
    r"banyan subscribe (\S+)": "banyan tracks | grep -F TRACK",
    r"banyan listen": "banyan topics --format json | jq -e '.data.listeners > 0'",
}
# What differs from run to run. Where a guide shows one of these, any words will do.
VARYING = re.compile(
    r"""12D3Koo\w+ | \b(?=\w+[A-Z])(?=\w*[a-z])\w{8}\b          # a peer id, and its short form
    | ^\w{8}(?=\ has\ left) | \d+\ of\ \d+(?=\ has\ all)       # the same; the objects into which a file is cut
    | http://127\S+ | \b\d+\.\d+\.\d+\b(?![./])                 # the address of a page; a version
    | \S*\d{4}-\d\d-\d\d\S* | \w+\ \w+\ \d+\ [\d:]+\ UTC\ \d+   # dates
    | \b\d\d:\d\d:\d\d\b                                        # times of day
    | \b\d[\d.]*\ (?:ms|s|KiB)\b                                # times, and the size of a video
    """,
    re.VERBOSE,
)
# Lines that a busy machine adds: a node's log, the progress of a job, and what a command says while it waits.
NOISE = re.compile(r"\d{4}-\d\d-\d\dT\S+ +(INFO|WARN) |.*\d %|waiting for |\d+ of \d+ receivers wait for ")
# A tree shows a node's uplink once a probe has found its limit. On these hosts that depends on the load of the processor.
UPLINK = re.compile(r" · uplink \S+ \S*bit/s")


class Mismatch(Exception):
    pass


@dataclass
class Command:
    line: int
    machine: str
    text: str
    shown: list[str] = field(default_factory=list)

    @property
    def keeps_running(self) -> bool:
        return "# keeps running" in self.text


def commands(first_line: int, block: str) -> list[Command]:
    found: list[Command] = []
    for number, line in enumerate(block.splitlines(), first_line):
        if prompt := re.match(r"([a-z][a-z0-9-]*)\$ (.*)", line):
            found.append(Command(number, prompt[1], prompt[2]))
        elif not found:
            raise Mismatch(f"{number}: a block begins with the name of a machine and a $")
        elif found[-1].text.endswith("\\"):
            found[-1].text += "\n" + line
        else:
            found[-1].shown.append(line)
    return found


def essence(lines: list[str]) -> list[str]:
    return [" ".join(UPLINK.sub("", line).split()) for line in lines if line.strip() and not NOISE.match(line)]


def pattern(shown: str) -> str:
    if shown == "…":
        return r"(?:.*\n)*"
    masked = VARYING.sub(lambda found: re.sub(r"\S+", "\0", found[0]), shown)
    return re.escape(masked).replace("\0", r"\S+").replace("…", ".*") + r"\n"


def agrees(shown: list[str], output: str) -> bool:
    lines = "".join(line + "\n" for line in essence(output.splitlines()))
    return re.fullmatch("".join(map(pattern, essence(shown))), lines) is not None


def soon(holds: Callable[[], bool]) -> bool:
    end = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > end:
            return False
        time.sleep(0.1)
    return True


@dataclass
class Terminal:
    """A command that has been started."""

    command: Command
    process: subprocess.Popen[bytes]
    file: Path

    def output(self) -> str:
        return self.file.read_text(errors="replace")

    def has_shown(self) -> bool:
        return agrees(self.command.shown, self.output())

    def mismatch(self, what: str) -> Mismatch:
        command = self.command
        return Mismatch(f"{command.line}: {what}\n{command.machine}$ {command.text}\n{self.output()}")


class Lan:
    """The machines of one guide. They get their addresses in the order in which the guide names them."""

    def __init__(self, work: Path, page: str) -> None:
        names = dict.fromkeys(re.findall(r"^(?:<!-- )?([a-z][a-z0-9-]*)\$ ", page, re.MULTILINE))
        self.numbers = {name: number for number, name in enumerate(names, 1)}
        self.folder = work / "machines"
        self.running: list[Terminal] = []
        self.started = 0
        for name in names:
            self.home(name).mkdir(parents=True)
            (self.folder / name / "run/1000").mkdir(0o700, parents=True)
        hosts = "".join(f"10.78.0.{number} {name}\n" for name, number in self.numbers.items())
        (work / "hosts").write_text("127.0.0.1 localhost\n" + hosts)

    def home(self, machine: str) -> Path:
        return self.folder / machine / "home/me"

    def join_all(self) -> None:
        key = subprocess.check_output(["banyan", "key", "new"])
        for machine in self.numbers:
            folder = self.home(machine) / ".local/state/banyan/default"
            folder.mkdir(0o700, parents=True)
            (folder / "mesh.key").touch(0o600)
            (folder / "mesh.key").write_bytes(key)

    def with_invitation(self, text: str) -> str:
        printed = re.findall(r"bnyi\w+", "".join(terminal.output() for terminal in self.running))
        return text.replace("bnyi…", printed[0]) if printed else text

    def start(self, command: Command) -> Terminal:
        self.started += 1
        file = self.folder / f"{self.started}.out"
        enter = 'hostname "$0" && mount --bind "$1/home" /home && mount --bind "$1/run" /run/user && cd && exec bash -c "$2"'
        words = ["nsenter", f"--net=/run/netns/h{self.numbers[command.machine]}", "unshare", "--uts", "--mount"]
        text = command.text
        if re.search(NODE, text):
            # A node prints its invitation only on a terminal.
            text = f"NO_COLOR=1 SHELL=/bin/bash exec script -qefc {shlex.quote(self.with_invitation(text))} /dev/null"
        words += ["sh", "-c", enter, command.machine, str(self.folder / command.machine), text]
        env = {"PATH": os.environ["PATH"], "HOME": "/home/me", "XDG_RUNTIME_DIR": "/run/user/1000", "LANG": "C.UTF-8"}
        env |= {"TZ": "UTC", "SHARED": str(self.folder), "PYTHONPATH": str(self.folder.parent / "python")}
        with file.open("ab") as output:
            process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=env)
        return Terminal(command, process, file)

    def run(self, command: Command) -> Terminal:
        terminal = self.start(command)
        try:
            terminal.process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            raise terminal.mismatch("it does not end") from None
        return terminal

    def keep_running(self, command: Command) -> Terminal:
        terminal = self.start(command)
        self.running.append(terminal)
        for kind, check in READY.items():
            if found := re.search(kind, command.text):
                self.await_ready(terminal, check.replace("TRACK", found[found.lastindex or 0]))
        return terminal

    def await_ready(self, terminal: Terminal, check: str) -> None:
        def is_ready() -> bool:
            nodes = sum(bool(re.search(NODE, t.command.text)) and t.process.poll() is None for t in self.running)
            probe = replace(terminal.command, text=check.replace("PEERS", str(nodes - 1)))
            return terminal.process.poll() is not None or self.run(probe).process.returncode == 0

        if not soon(is_ready):
            raise terminal.mismatch(f"it never passes `{check}`")

    def check(self, command: Command, code: int) -> None:
        def holds() -> bool:
            tries.append(self.run(command))
            return SHOW or (tries[-1].process.returncode == code and tries[-1].has_shown())

        tries: list[Terminal] = []
        if SHOW:
            time.sleep(2)
        if not (soon(holds) if LOOKS.match(command.text) else holds()):
            raise tries[-1].mismatch(f"exit code {tries[-1].process.returncode} (shown: {code}), and this output:")
        if SHOW:
            print(f"{command.machine}$ {command.text}\n{tries[-1].output()}[{tries[-1].process.returncode}]")

    def type(self, block: list[Command]) -> None:
        started = []
        for command, following in zip(block, [*block[1:], None], strict=True):
            if command.keeps_running:
                started.append(self.keep_running(command))
            elif command.text != "echo $?":
                self.check(command, int(following.shown[0]) if following and following.text == "echo $?" else 0)
        for terminal in started:
            if SHOW:
                time.sleep(1)
                print(f"{terminal.command.machine}$ {terminal.command.text}\n{terminal.output()}", end="")
            elif terminal.command.shown and not soon(terminal.has_shown):
                raise terminal.mismatch("its output is:")
            if terminal.process.poll():
                raise terminal.mismatch(f"it has ended with {terminal.process.returncode}")

    def kill(self, machine: str) -> None:
        def is_empty() -> bool:
            pids = subprocess.check_output(["ip", "netns", "pids", f"h{self.numbers[machine]}"]).split()
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            return not pids

        soon(is_empty)

    def close(self) -> None:
        for machine in self.numbers:
            self.kill(machine)
        shutil.rmtree(self.folder)


def follow(page: str, lan: Lan) -> None:
    target: Path | None = None
    for part in re.finditer(r"^```(\w*)\n(.*?)^```|^<!-- (.*?) -->", page, re.MULTILINE | re.DOTALL):
        line, (language, code, comment) = page.count("\n", 0, part.start()) + 1, part.groups()
        if comment is None:
            if target:
                target.write_text(code)
            elif language == "console":
                lan.type(commands(line + 1, code))
            target = None
        elif killed := re.fullmatch(r"kill (\S+)", comment):
            lan.kill(killed[1])
        elif comment == "all have joined":
            lan.join_all()
        elif saved := re.fullmatch(r"save on (\S+) as (\S+)", comment):
            target = lan.home(saved[1]) / saved[2]
        else:
            hidden = commands(line, comment)
            for command in hidden:
                command.shown = ["…"]
            lan.type(hidden)
    if not lan.started:
        raise Mismatch("1: it has no commands")


def main(work: Path, pages: list[Path]) -> int:
    failed = 0
    for page in pages:
        began, text = time.monotonic(), page.read_text()
        with contextlib.closing(Lan(work, text)) as lan:
            try:
                follow(text, lan)
                print(f"ok  {page.name} ({time.monotonic() - began:.0f} s)", flush=True)
            except Mismatch as mismatch:
                failed += 1
                print(f"FAILED  {page.name}:{mismatch}", flush=True)
                for terminal in lan.running:
                    print(f"-- {terminal.command.machine}$ {terminal.command.text}")
                    print(*terminal.output().splitlines()[-5:], sep="\n", flush=True)
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), [Path(name) for name in sys.argv[2:]]))
