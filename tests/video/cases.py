"""The cases of tests/video/browsers.sh. Each prints its figures, and asserts its targets."""

import collections, glob, itertools, os, re, resource, select, shutil, statistics, subprocess, sys, threading, time, traceback, urllib.parse

from lab import BITS, FFMPEG, WORK, X264, Browser, Firefox, Lab, kill, until

HERE = os.path.dirname(os.path.abspath(__file__))
PHONE = (390, 760)
SOURCES = '-f lavfi -i testsrc2=s=320x180:r=25 -f lavfi -i sine=r=48000'.split()
BOARD = 'data:text/html,' + urllib.parse.quote(f'''<title>Board</title><body style="margin:0;overflow:hidden;font:6vw sans-serif;text-align:center">
<canvas width={BITS} height=1 style="width:100vw;height:25vh;image-rendering:pixelated"></canvas><p id=words>a&sup2; + b&sup2; = c&sup2;</p><p id=time></p><script>
const pen = document.querySelector('canvas').getContext('2d');
timer = setInterval(() => {{
    const now = Date.now();
    for (let bit = 0; bit < {BITS}; bit++) {{ pen.fillStyle = now >> bit & 1 ? 'white' : 'black'; pen.fillRect(bit, 0, 1, 1); }}
    time.textContent = new Date(now).toISOString().slice(11, 22);
}}, 40);</script>''')


def summary(seen):
    """The median delay, its 95th percentile, and the number of stalls: pauses of more than 250 ms."""
    delays = sorted(delay for _, delay in seen)
    stalls = sum(later - earlier > 0.25 for (earlier, _), (later, _) in zip(seen, seen[1:]))
    print(f'  {len(seen)} pictures; delay: median {statistics.median(delays):.2f} s, 95 % {delays[len(seen) * 95 // 100]:.2f} s; {stalls} stalls')
    return statistics.median(delays), stalls


def watch_clock(lab):
    lab.nodes(2)
    lab.damage = lab.clock(1, 'clock')
    page = Browser(lab, 9).open('http://10.78.0.2:7070/watch/clock', PHONE)
    page.plays()
    time.sleep(5)
    return page


def delay(lab):
    assert summary(watch_clock(lab).watch(20))[0] < 0.4


def loss(lab):
    page = watch_clock(lab)
    with lab.loss(9, 2):
        assert summary(page.watch(60))[1] <= 1


def bursts(lab):
    """A source that writes a whole group of pictures at a time: the player falls back by one group, and then plays without a stall."""
    lab.nodes(2)
    browser = Browser(lab, 9)
    for seconds in (2, 5, 10):
        lab.clock(1, f'every{seconds}', f'-g {25 * seconds} -movflags frag_keyframe+empty_moov+default_base_moof -f mp4')
    for seconds in (2, 5, 10):
        page = browser.open(f'http://10.78.0.2:7070/watch/every{seconds}', PHONE)
        page.plays()
        time.sleep(2 * seconds)
        seen = page.watch(15)
        median, stalls = summary(seen)
        assert median < seconds + 1.5 and stalls <= 1 and len(seen) > 150
        page.ask('Page.navigate', url='about:blank')


def damage(lab):
    """Four pictures are damaged, at different places between the key frames, which are 2 s apart."""
    page = watch_clock(lab)
    page.run('errors = 0; document.querySelector("video").addEventListener("error", () => errors++)')
    for count in range(4):
        threading.Timer(1 + 4.5 * count, lab.damage.set).start()
    seen = page.watch(19)
    gaps = [later - earlier for (earlier, _), (later, _) in zip(seen, seen[1:]) if later - earlier > 0.25]
    print(f'  {page.run("errors")} errors of the decoder; the picture stood for {", ".join(f"{gap:.2f}" for gap in gaps)} s')
    assert page.run('errors') and max(gaps, default=0) < 2.25 and time.time() - seen[-1][0] < 1


def share(lab):
    """From a captured tab through two nodes; then a late viewer of the same tab, when it stands still."""
    lab.nodes(2)
    teacher = Browser(lab, 1, '--auto-select-tab-capture-source-by-title=Board', '--use-fake-device-for-media-stream', '--auto-accept-camera-and-microphone-capture',
                      '--window-size=640,480')
    board = teacher.open(BOARD)
    page = teacher.open(lab.output(1, 'share', 'room/12', '--print').strip(), (900, 760))
    page.click('screen-button')
    until('the invitation', lambda: page.run('document.querySelector("#invitation img")?.naturalWidth && document.body.innerText.includes("You are sharing")'))
    page.shoot('share')
    page.hide()
    pupils = Browser(lab, 9)
    pupil = pupils.open('http://10.78.0.2:7070/watch/room/12', PHONE)
    pupil.plays()
    time.sleep(6)
    median, _ = summary(pupil.watch(15))
    pupil.shoot('phone')
    board.run('clearInterval(timer)')
    pupil.ask('Page.navigate', url='about:blank')
    time.sleep(5)
    pupil.ask('Page.navigate', url='http://10.78.0.2:7070/watch/room/12')
    took = until('a picture', lambda: pupil.run('document.querySelector("video")?.readyState >= 2 && performance.now()')) / 1000
    print(f'  a late viewer of the still screen has a picture after {took:.2f} s')
    for form in ('ts', 'mp4', 'm3u8'):
        assert lab.start(9, *FFMPEG, '-xerror', '-i', f'http://10.78.0.2:7070/live/room/12.{form}', *'-map 0:v -map 0:a -t 1 -f null -'.split()).wait(30) == 0, form
    assert median < 0.6 and took < 2


def window(lab, source, viewer):
    """A real window that fills a screen of Xvfb, from one browser to another that waits for it."""
    lab.node(1)
    lab.start(1, 'Xvfb', *':78 -screen 0 640x480x24 -nolisten tcp -nolisten unix -nolock'.split())
    os.environ['DISPLAY'] = ':78'
    xdotool = lambda *words: lab.start(1, 'xdotool', *words).wait() == 0
    until('the screen', lambda: xdotool('getmouselocation'))
    lab.start(1, 'openbox')
    pupil = (Firefox(lab, 9, '--headless') if viewer == 'firefox' else Browser(lab, 9)).open('http://10.78.0.1:7070/watch/t')
    flags = '--auto-select-window-capture-source-by-title=Board', '--use-fake-device-for-media-stream', '--auto-accept-camera-and-microphone-capture'
    teacher = Firefox(lab, 1) if source == 'firefox' else Browser(lab, 1, *flags, headless=False)
    page = teacher.open(lab.output(1, 'share', 't', '--print').strip())
    Browser(lab, 1, '--kiosk', '--test-type', BOARD, headless=False)
    until('the window', lambda: xdotool('search', '--onlyvisible', '--name', 'Board'), 90)
    page.run('document.getElementById("preview").addEventListener("loadstart", () => { window.chosen = Date.now(); })')
    pupil.run('addEventListener("loadeddata", () => { window.shown ??= Date.now(); }, true)')
    page.click('screen-button')
    until('the share', lambda: page.run('document.body.innerText.includes("You are sharing")'), 90)
    xdotool('search', '--onlyvisible', '--name', 'Board', 'windowactivate')
    pupil.plays()
    took = (pupil.run('window.shown') - page.run('window.chosen')) / 1000
    print(f'  a picture {took:.2f} s after the choice, at a load of {os.getloadavg()[0]:.1f}')
    time.sleep(6)
    assert summary(pupil.watch(10))[0] < 0.6 and took < 2


def share_loss(lab):
    """From another machine over HTTPS, with loss on the way to the node."""
    lab.node(1, '--share', '0.0.0.0:7443', '--share-key', 'chalk')
    lab.node(2)
    teacher = Browser(lab, 3, '--auto-select-tab-capture-source-by-title=Board', '--use-fake-device-for-media-stream', '--auto-accept-camera-and-microphone-capture',
                      '--window-size=640,480', '--ignore-certificate-errors')
    teacher.open(BOARD)
    page = teacher.open('https://10.78.0.1:7443/')
    until('the login', lambda: page.run('document.getElementById("key")?.checkVisibility()'))
    page.run('document.getElementById("key").value = "chalk"; document.getElementById("login").requestSubmit()')
    page.click('screen-button')
    until('the share', lambda: page.run('document.body.innerText.includes("You are sharing")'))
    page.hide()
    pupil = Browser(lab, 9).open('http://10.78.0.2:7070/watch/' + page.run('document.getElementById("track").value'), PHONE)
    pupil.plays()
    time.sleep(5)
    with lab.loss(1, 2):
        assert summary(pupil.watch(60))[1] <= 1


def outage(changes, begin, end):
    """The seconds for which a player stands still, from a failure at `begin` until `end`. `changes` are its `playing` and `waiting` events."""
    marks = [('waiting', begin), *((kind, at) for kind, at in changes if begin < at < end), ('end', end)]
    return sum(stop - start for (kind, start), (_, stop) in zip(marks, marks[1:]) if kind == 'waiting')


def crowd(lab, victim=2):
    """30 pages, or $PAGES, at the address of node 2. Node 1 has the source."""
    nodes = lab.nodes(3, '--http-seats', '50')
    subprocess.run([*FFMPEG, *'-f lavfi -i testsrc2=s=64x36:r=5 -t 20'.split(), *X264, '-g', '10', 'film.mp4'], check=True)
    lab.banyan(1, 'publish', 'film', 'film.mp4', '--play', '--loop')
    spy = '''{ const plain = fetch; window.fetch = (url, ...more) => { if (url.includes('.mp4')) window.from = new URL(url, location).hostname; return plain(url, ...more); }; }
        window.changes = [];
        for (const kind of ['playing', 'waiting']) addEventListener(kind, () => changes.push([kind, Date.now() / 1000]), true);'''
    browser = Browser(lab, 9)
    pages = [browser.open('http://10.78.0.2:7070/watch/film', (200, 200), spy, apart=True) for _ in range(int(os.environ.get('PAGES', 30)))]
    for page in pages:
        page.plays()
    time.sleep(5)
    before = [page.run('from') for page in pages]
    killed = time.time()
    kill(nodes[victim - 1])
    time.sleep(6)
    after = collections.Counter(page.run('from') for page in pages)
    took = [outage(page.run('changes'), killed, time.time()) for page, node in zip(pages, before) if node == f'10.78.0.{victim}']
    print(f'  before: {dict(collections.Counter(before))}; after: {dict(after)}; the moved ones stand still for {min(took):.1f} to {max(took):.1f} s')
    assert max(after.values()) <= len(pages) / 2 and 0 < min(took) and max(took) < 3


def crowd_other(lab):
    crowd(lab, victim=3)


def send_pupils(lab, url, count, seconds, page):
    """Starts imitated pupils, who load the files that the real `page` has loaded. Returns their output."""
    loaded = page.run('performance.getEntriesByType("resource").map(({ name }) => new URL(name).pathname)')
    files = [path for path in loaded if path.startswith('/page/')]
    return lab.start(9, sys.executable, '-Bu', f'{HERE}/pupils.py', url, str(count), str(seconds), *files, stdout=subprocess.PIPE, bufsize=0).stdout


def assembly(lab, count=300):
    """Imitated pupils open the page at one of three nodes within 30 s. Real pages come before them, among them and after them."""
    for node in lab.nodes(3, '--http-seats', '100', '--http-password', 'secret'):
        # The default of most desktops.
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (1024, 1024))
    subprocess.run([*FFMPEG, *SOURCES, '-t', '10', *X264, *'-b:v 200k -b:a 32k film.mp4'.split()], check=True)
    lab.banyan(1, 'publish', 'film', 'film.mp4', '--play', '--loop')
    url = 'http://10.78.0.2:7070/watch/film?key=secret'
    browser = Browser(lab, 9)
    pages = [browser.open(url, PHONE, apart=True)]
    pages[0].plays()
    output = send_pupils(lab, url, count, 30, pages[0])
    lines = []
    for _ in range(2):
        lines += [output.readline().decode().split() for _ in range(count // 2)]
        pages.append(browser.open(url, PHONE, apart=True))
    for page in pages:
        page.plays()
    outcomes = collections.Counter(outcome for outcome, _ in lines)
    waits = sorted(float(seconds) for _, seconds in lines)
    print(f'  {dict(outcomes)}; after {statistics.median(waits):.2f} s, at most {waits[-1]:.2f} s')
    assert not select.select([output], [], [], 6)[0], output.readline()
    assert sum(outcomes[f'10.78.0.{host}:7070'] for host in (1, 2, 3)) == count


def power_cut(lab):
    """The viewer's node falls silent without closing a connection."""
    lab.nodes(2, '--http-seats', '50', '--http-password', 'secret')
    lab.clock(1, 'clock')
    # A page learns of the other nodes when it opens, and then only twice a minute.
    seats = lambda: lab.start(9, 'curl', '-s', 'http://10.78.0.2:7070/live/clock.seats?key=secret', stdout=subprocess.PIPE).communicate()[0]
    until('the seats of node 1', lambda: b'10.78.0.1' in seats())
    page = Browser(lab, 9).open('http://10.78.0.2:7070/watch/clock?key=secret', PHONE)
    page.plays()
    with lab.loss(2, 100):
        cut, seen = time.time(), page.watch(10)
    took = max([later for (earlier, _), (later, _) in zip([(cut, 0)] + seen, seen) if later - earlier > 1], default=cut + 10) - cut
    print(f'  it plays again after {took:.1f} s')
    assert took < 3


def pictures(path):
    size = ['-s', '320x180'] * path.endswith('.yuv')
    lines = subprocess.run([*FFMPEG, *size, '-i', path, *'-map 0:v -fps_mode passthrough -f framecrc -'.split()], capture_output=True, text=True).stdout
    return [line.split()[-1] for line in lines.splitlines() if line[0] != '#']


def compare(name, path, film):
    """The pictures in `path` must be a run of those of the looping `film`."""
    got, sent = pictures(path), pictures(film)
    # MediaMTX lets a reader begin between two key frames.
    got = got[25:] if path.startswith('mediamtx') else got
    is_same = len(got) > 100 and ' '.join(got[:-4]) in ' '.join(sent * (len(got) // len(sent) + 2))
    print(f"  {name}: {len(got)} pictures, {'the same as' if is_same else 'OTHER THAN'} the source")
    return is_same


def has(program):
    if not shutil.which(program):
        assert not os.environ.get('REQUIRE_TEST_TOOLS'), f'this case needs {program}'
        print(f'SKIPPED: a part of this case needs {program}')
        skipped.append(program)
    return shutil.which(program)


def rtsp(lab):
    """Out to three readers; and back in, from MediaMTX and from GStreamer's server."""
    lab.nodes(2, '--rtsp', '0.0.0.0:8554', '--http-password', 'secret')
    url, seconds, results = 'rtsp://any:secret@10.78.0.2:8554/', os.environ.get('SECONDS_READ', '8'), []
    for codec, encoder in [('264', ['-c:v', 'libx264', '-c:a', 'aac']), ('265', ['-c:v', 'libx265', '-x265-params', 'log-level=none:open-gop=0', '-c:a', 'libopus'])]:
        subprocess.run([*FFMPEG, *SOURCES, '-t', '4', '-preset', 'veryfast', '-g', '25', *encoder, f'{codec}.mp4'], check=True)
        lab.banyan(1, 'publish', f'film/{codec}', f'{codec}.mp4', '--play', '--loop')
        copy = lambda source, name: lab.start(9, *FFMPEG, '-i', source, *'-map 0:a -f null -t'.split(), seconds, '-', *'-fps_mode passthrough -t'.split(), seconds, f'{name}{codec}.yuv')
        readers = {'ffmpeg': copy(f'{url}film/{codec}', 'ffmpeg')}
        if has('gst-launch-1.0'):
            line = f'rtspsrc location={url}film/{codec} ! rtph{codec}depay ! h{codec}parse ! avdec_h{codec} ! filesink location=gstreamer{codec}.yuv'
            readers['gstreamer'] = lab.start(9, 'timeout', '-s', 'INT', seconds, 'gst-launch-1.0', '-e', *line.split())
        if has('mediamtx'):
            open('mediamtx.yml', 'w').write(f'''{{authMethod: internal, rtspAuthMethods: [digest], paths: {{film: {{source: "{url}film/{codec}", sourceOnDemand: yes}}}},
                authInternalUsers: [{{user: a, pass: b, permissions: [{{action: read}}]}}]}}''')
            server = lab.start(3, 'mediamtx', 'mediamtx.yml')
            time.sleep(2)
            readers['mediamtx'] = copy('rtsp://a:b@10.78.0.3:8554/film', 'mediamtx')
            lab.banyan(1, 'publish', f'back/{codec}', 'rtsp://a:b@10.78.0.3:8554/film')
            readers['from-mediamtx'] = copy(f'{url}back/{codec}', 'from-mediamtx')
        for reader in readers.values():
            reader.wait(int(seconds) + 30)
        results += [compare(f'H.{codec}, {name}', f'{name}{codec}.yuv', f'{codec}.mp4') for name in readers]
        if 'mediamtx' in readers:
            kill(server)
    assert all(results)


def gstreamer_camera(lab):
    """GStreamer's server by UDP alone, with each packing of sound that it has; and by multicast alone."""
    sounds = dict(latm='avenc_aac ! rtpmp4apay', generic='avenc_aac ! rtpmp4gpay', mpeg='avenc_mp2 bitrate=64000 ! rtpmpapay', ac3='avenc_ac3 ! rtpac3pay', opus='opusenc ! rtpopuspay')
    sounds['multicast'] = sounds['generic']
    program = f'''
import gi
gi.require_version('GstRtspServer', '1.0')
from gi.repository import GLib, Gst, GstRtsp, GstRtspServer
Gst.init()
server, pool = GstRtspServer.RTSPServer(), GstRtspServer.RTSPAddressPool()
pool.add_range('239.0.0.1', '239.0.0.9', 5000, 5010, 1)
for name, sound in {sounds}.items():
    factory = GstRtspServer.RTSPMediaFactory()
    factory.set_protocols(GstRtsp.RTSPLowerTrans.UDP_MCAST if name == 'multicast' else GstRtsp.RTSPLowerTrans.UDP)
    factory.set_address_pool(pool)
    factory.set_launch(f'( filesrc location=film.mp4 ! qtdemux ! h264parse ! rtph264pay name=pay0 audiotestsrc ! audioconvert ! {{sound}} name=pay1 )')
    server.get_mount_points().add_factory('/' + name, factory)
server.attach()
GLib.MainLoop().run()'''
    if subprocess.run(['/usr/bin/python3', '-c', program.split('Gst.init')[0]], capture_output=True).returncode:
        return print('  the Python bindings of gst-rtsp-server are missing')
    subprocess.run([*FFMPEG, *SOURCES[:4], '-t', '30', *X264, 'film.mp4'], check=True)
    lab.start(3, '/usr/bin/python3', '-c', program)
    lab.node(1, *(f'--source={name} = rtsp://10.78.0.3:8554/{name}' for name in sounds))
    copy = lambda name: lab.start(9, *FFMPEG, '-i', f'http://10.78.0.1:7070/live/{name}.ts', *'-map 0:v -map 0:a -c copy -t 6'.split(), f'{name}.ts')
    assert all([reader.wait(40) == 0 for reader in list(map(copy, sounds))])
    for name in sounds:
        heard = subprocess.run(['ffmpeg', '-nostdin', '-i', f'{name}.ts', *'-af volumedetect -f null -'.split()], capture_output=True, text=True).stderr
        assert compare(name, f'{name}.ts', 'film.mp4') and float(re.search(r'mean_volume: (\S+)', heard)[1]) > -20, name


def record(lab):
    """The recording node is killed three times. What the files lack of the time up to the kill is read from the painted clock."""
    lab.node(1)
    lab.clock(1, 'clock')
    os.mkdir('library')
    for seconds in (5.1, 6.7, 7.9):
        node = lab.node(2, *'--record-dir library --record clock --record-quota 1GiB --record-length 4s'.split())
        until('a new file', lambda known=glob.glob('library/*/*.mp4'): glob.glob('library/*/*.mp4') != known)
        time.sleep(seconds)
        killed = time.time()
        kill(node)
        files = sorted(glob.glob('library/*/*.mp4'))
        for path in files:
            played = subprocess.run([*FFMPEG, '-i', path, '-vf', f'crop=iw:2:0:20,scale={BITS}:1:flags=neighbor,format=gray', '-f', 'rawvideo', '-', '-f', 'null', '-'], capture_output=True)
            assert played.stdout and not played.stderr, (path, played.stderr)
        lost = (int(killed * 1000) - sum((light > 127) << bit for bit, light in enumerate(played.stdout[-BITS:]))) % 2**BITS / 1000
        print(f'  {len(files)} files play; {lost:.2f} s lost')
        assert lost < 2


def stall(lab):
    """The disk of the recordings is frozen for 15 s, under a stream of 4 Mbit/s."""
    subprocess.run([*FFMPEG, *SOURCES[:4], '-t', '22', *X264, *'-b:v 4M -minrate 4M -maxrate 4M -bufsize 1M -vf noise=alls=60:allf=t film.mp4'.split()], check=True)
    subprocess.run('mkdir disk && truncate -s 99M image && mkfs.ext4 -q image && mount -o loop image disk', shell=True, check=True)
    lab.callback(subprocess.run, ['umount', '-l', 'disk'])
    lab.node(1, *'--record film --record-dir disk --record-quota 80MiB'.split())
    lab.banyan(1, 'publish', 'film', 'film.mp4', '--play')
    [path] = until('a file', lambda: glob.glob('disk/*/*.mp4'))
    subprocess.run('fsfreeze -f disk && sleep 15; fsfreeze -u disk', shell=True, check=True)
    until('a package', lambda: glob.glob('disk/*/version.ini'))
    got, sent = pictures(path), pictures('film.mp4')
    print(f'  {len(got)} of {len(sent)} pictures are recorded')
    assert got == sent


CASES = {case.__name__: case for case in (delay, loss, bursts, damage, share, share_loss, crowd, crowd_other, assembly, power_cut, rtsp, gstreamer_camera, record, stall)}
for pair in itertools.product(('chromium', 'firefox'), repeat=2):
    CASES['_to_'.join(pair)] = lambda lab, pair=pair: window(lab, *pair)
failed, skipped = [], []
for name in sys.argv[3:] or CASES:
    print(name, flush=True)
    try:
        with Lab() as lab:
            CASES[name](lab)
    except Exception:
        traceback.print_exc(limit=-2, file=sys.stdout)
        subprocess.run(f'tail -n 8 {WORK}/*.log', shell=True, cwd=WORK)
        failed.append(name)
sys.exit(f'FAILED: {", ".join(failed)}' if failed else 77 if skipped else 0)
