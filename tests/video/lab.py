"""Nodes, sources and browsers on the hosts that tests/video/browsers.sh has made."""

import base64, contextlib, json, os, shutil, signal, socket, subprocess, sys, tempfile, threading, time

BANYAN, WORK = sys.argv[1:3]
FFMPEG = ['ffmpeg', '-v', 'error', '-nostdin', '-y']
X264 = '-c:v libx264 -preset ultrafast -tune zerolatency -pix_fmt yuv420p -g 50 -threads 1'.split()
WIDTH, HEIGHT, BITS = 320, 180, 16


def until(what, look, limit=30):
    """Polls `look` until it returns something."""
    deadline = time.time() + limit
    while not (found := look()):
        assert time.time() < deadline, f'in vain: {what}'
        time.sleep(0.05)
    return found


class Lab(contextlib.ExitStack):
    """The processes of one case. They end with it."""

    def __init__(self):
        super().__init__()
        self.folder = self.enter_context(tempfile.TemporaryDirectory(dir=WORK, ignore_cleanup_errors=True))
        os.chdir(self.folder)

    def start(self, host, *words, **options):
        options = dict(stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=open(f'{WORK}/{host}.log', 'a')) | options
        process = subprocess.Popen(['ip', 'netns', 'exec', f'h{host}', *words], start_new_session=True, **options)
        self.callback(kill, process)
        return process

    def banyan(self, host, command, *words, **options):
        return self.start(host, BANYAN, command, '--socket', f'{self.folder}/{host}.sock', *words, **options)

    def output(self, host, *words):
        return self.banyan(host, *words, stdout=subprocess.PIPE, text=True).communicate()[0]

    def node(self, host, *words):
        node = self.banyan(host, 'run', '--data-dir', f'data{host}', '--label', f'h{host}', '--http', '0.0.0.0:7070', '--anonymous', 'http', *words)
        assert self.banyan(host, 'wait', 'ready', '--timeout', '20').wait() == 0
        return node

    def nodes(self, count, *words):
        nodes = [self.node(host + 1, *words) for host in range(count)]
        for host in range(count):
            assert self.banyan(host + 1, 'wait', f'peers={count - 1}', '--timeout', '20').wait() == 0
        return nodes

    def clock(self, host, track, muxer='-pes_payload_size 0 -muxdelay 0 -f mpegts'):
        """Publishes 25 pictures a second with sound. Each shows the wall clock's milliseconds as black and white bars.

        Returns an event. Setting it damages the next picture that is no key frame."""
        inputs = f'-probesize 32 -analyzeduration 0 -f rawvideo -pix_fmt gray -s {WIDTH}x{HEIGHT} -r 25 -i - -f lavfi -i sine=r=48000'
        outputs = f'-c:a aac -flush_packets 1 {muxer} -'
        encoder = self.start(host, *FFMPEG, *inputs.split(), *X264, *outputs.split(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        publisher, damage = self.banyan(host, 'publish', track, stdin=subprocess.PIPE, bufsize=0), threading.Event()

        def carry():
            with contextlib.suppress(OSError):
                while data := bytearray(encoder.stdout.read(65536)):
                    if damage.is_set() and (at := data.find(b'\0\0\1\x41') + 4) >= 4:
                        data[at:at + 50] = range(200, 250)
                        damage.clear()
                    publisher.stdin.write(data)

        def paint():
            begun = time.time()
            with contextlib.suppress(OSError):
                for count in range(10**9):
                    time.sleep(max(0, begun + count / 25 - time.time()))
                    now = int(time.time() * 1000)
                    bars = b''.join(bytes([255 * (now >> bit & 1)]) * (WIDTH // BITS) for bit in range(BITS))
                    # The noise brings the stream to about 1 Mbit/s.
                    encoder.stdin.write(bars * (HEIGHT - 16) + os.urandom(16 * WIDTH))
        for job in (paint, carry):
            threading.Thread(target=job, daemon=True).start()
        return damage

    @contextlib.contextmanager
    def loss(self, host, percent):
        """Drops that share of the packets that reach `host`."""
        nft = ['ip', 'netns', 'exec', f'h{host}', 'nft']
        rule = f'iifname != lo numgen random mod 100 <= {percent - 1} drop'
        subprocess.run([*nft, f'add table ip loss; add chain ip loss in {{ type filter hook prerouting priority 0; {rule}; }}'], check=True)
        try:
            yield
        finally:
            subprocess.run([*nft, 'delete table ip loss'], check=True)


def kill(process):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Browser:
    """A Chromium on a host, driven by its DevTools protocol."""

    def __init__(self, lab, host, *flags, headless=True):
        (its_input, self.input), (output, its_output) = os.pipe(), os.pipe()
        # The shell needs much less of the processor, but cannot capture, which is what the flags are for.
        program = not flags and shutil.which('chromium-headless-shell') or 'chromium'
        flags += ('--headless',) * headless
        flags += ('--no-sandbox', '--disable-gpu', '--no-first-run', '--no-proxy-server', '--mute-audio', '--disable-dev-shm-usage',
                  '--disable-background-networking', '--disable-component-update', '--remote-debugging-pipe', f'--user-data-dir={tempfile.mkdtemp(dir=".")}')
        line = f'exec {program} "$@" 98<&{its_input} 99>&{its_output} 3<&98 4>&99 2>/dev/null'
        lab.start(host, 'bash', '-c', line, '-', *flags, pass_fds=(its_input, its_output))
        os.close(its_output)
        self.output = os.fdopen(output, 'rb')

    def ask(self, method, session=None, **params):
        os.write(self.input, json.dumps(dict(id=1, method=method, params=params) | (session or {})).encode() + b'\0')
        while 'id' not in (answer := json.loads(b''.join(iter(lambda: self.output.read(1) or sys.exit('Chromium has ended'), b'\0')))):
            pass
        return answer['result']

    def open(self, url, size=None, script=None, apart=False):
        """Opens a window. `script` runs before the page's own; a window `apart` has connections of its own."""
        context = self.ask('Target.createBrowserContext') if apart else {}
        page = Page(self, self.ask('Target.attachToTarget', flatten=True, **self.ask('Target.createTarget', url='about:blank', newWindow=True, **context)))
        page.ask('Page.enable')
        if size:
            page.ask('Emulation.setDeviceMetricsOverride', width=size[0], height=size[1], deviceScaleFactor=1, mobile=size[0] < 500)
        if script:
            page.ask('Page.addScriptToEvaluateOnNewDocument', source=script)
        page.ask('Page.navigate', url=url)
        return page


class Firefox:
    """A Firefox with one window on a host, driven by Marionette. It grants every capture, and takes the whole screen for one."""

    def __init__(self, lab, host, *flags):
        profile = tempfile.mkdtemp(dir='.')
        settings = {'media.navigator.permission.disabled': True, 'media.navigator.streams.fake': True, 'network.manage-offline-status': False}
        open(f'{profile}/user.js', 'w').writelines(f'user_pref("{name}", {json.dumps(value)});\n' for name, value in settings.items())
        lab.start(host, 'firefox-esr', '--marionette', '--no-remote', '--profile', profile, *flags)
        # Marionette listens only on the host's loopback, so a process there makes the connection and hands it over.
        ours, theirs = socket.socketpair()
        dial = f'import socket; wire = socket.create_connection(("127.0.0.1", 2828)); socket.send_fds(socket.socket(fileno={theirs.fileno()}), [b"."], [wire.fileno()])'
        until('Firefox', lambda: lab.start(host, 'python3', '-c', dial, pass_fds=[theirs.fileno()], stderr=subprocess.DEVNULL).wait() == 0, 90)
        self.wire = socket.socket(fileno=socket.recv_fds(ours, 1, 1)[1][0]).makefile('rwb')
        self.receive()
        self.ask('NewSession')

    def receive(self):
        length = ''
        while (digit := self.wire.read(1).decode()).isdigit():
            length += digit
        return json.loads(self.wire.read(int(length)))

    def ask(self, command, **params):
        message = json.dumps([0, 0, f'WebDriver:{command}', params])
        self.wire.write(f'{len(message)}:{message}'.encode())
        self.wire.flush()
        _, _, error, result = self.receive()
        assert not error, error
        return result.get('value')

    def open(self, url):
        self.ask('Navigate', url=url)
        return FirefoxPage(self)


class Page:
    def __init__(self, browser, session):
        self.ask = lambda method, **params: browser.ask(method, session, **params)

    def run(self, script):
        return self.ask('Runtime.evaluate', expression=script, awaitPromise=True, userGesture=True, returnByValue=True)['result'].get('value')

    def click(self, name):
        until(name, lambda: self.run(f'document.getElementById("{name}")?.checkVisibility()'))
        self.run(f'document.getElementById("{name}").click()')

    def hide(self):
        """Minimizes the window, as a teacher does during the lesson."""
        self.ask('Browser.setWindowBounds', windowId=self.ask('Browser.getWindowForTarget')['windowId'], bounds=dict(windowState='minimized'))
        until('a hidden page', lambda: self.run('document.hidden'))

    def plays(self):
        until('a picture', lambda: self.run('document.querySelector("video")?.played.length'), 90)

    def watch(self, seconds):
        """For each picture in that time: when it was shown, and by how much its painted clock was behind, in seconds."""
        return self.run(f'''new Promise((done) => {{
            const [video, seen] = [document.querySelector('video'), []];
            const pen = new OffscreenCanvas({BITS}, 1).getContext('2d', {{ willReadFrequently: true }});
            const look = (_, {{ expectedDisplayTime }}) => {{
                pen.drawImage(video, 0, video.videoHeight / 8, video.videoWidth, 2, 0, 0, {BITS}, 1);
                const painted = pen.getImageData(0, 0, {BITS}, 1).data.filter((_, at) => at % 4 === 1).reduce((sum, light, bit) => sum | (light > 127) << bit, 0);
                const shown = Math.round(Date.now() - performance.now() + expectedDisplayTime);
                seen.push([shown / 1000, (shown - painted) % 2 ** {BITS} / 1000]);
                next = video.requestVideoFrameCallback(look);
            }};
            let next = video.requestVideoFrameCallback(look);
            setTimeout(() => {{ video.cancelVideoFrameCallback(next); done(seen); }}, {seconds * 1000});
        }})''')

    def shoot(self, name):
        if folder := os.environ.get('SHOTS'):
            open(f'{folder}/{name}.png', 'wb').write(base64.b64decode(self.ask('Page.captureScreenshot')['data']))


class FirefoxPage(Page):
    def __init__(self, firefox):
        self.ask = firefox.ask

    def run(self, script):
        return self.ask('ExecuteScript', script=f'return {script}', sandbox=None)

    def click(self, name):
        until(name, lambda: self.run(f'document.getElementById("{name}")?.checkVisibility()'))
        [element] = self.ask('FindElement', using='css selector', value=f'#{name}').values()
        self.ask('ElementClick', id=element)
