// The pages for viewers: a list of what is on, or one track or recording, as large as the screen.

import { Archive, wanted } from './archive.js';
import { invite, only } from './invite.js';
import { PREFIX, element, livePath, view, watchPath } from './node.js';
import { Source } from './player.js';
import { Previews } from './previews.js';
import { Seats } from './seats.js';
import { Watch, canShow } from './watch.js';

const LIST_MS = 3000;
const AGAIN_MS = 2000;
/** After this long without data the page asks whether its node is still there. */
const PROBE_MS = 700;
/** After this long without data of a live track the connection counts as dead, even if the node answers on another. */
const DEAD_MS = 8000;
/** The interval at which the page renews its list of other nodes. */
const RENEW_MS = 30000;

const at = (id) => document.getElementById(id);
const pause = (ms) => new Promise((done) => setTimeout(done, ms));
const track = decodeURIComponent(location.pathname.slice(PREFIX.length).replace(/^\/watch\/?/, ''));

/** Lists the tracks of which the node has recordings. */
async function listRecorded() {
  for (let shown = ''; ; await pause(LIST_MS)) {
    const { tracks } = await view('/recordings').catch(() => ({}));
    if (!tracks || `${tracks}` === shown) continue;
    shown = `${tracks}`;
    const link = (name) => element('a', { href: `${PREFIX}${watchPath(name)}?recording` }, element('span', { dir: 'auto' }, name));
    at('recorded-tracks').replaceChildren(...tracks.map((name) => element('li', {}, link(name))));
    at('recorded').hidden = tracks.length === 0;
  }
}

/** Lists the live tracks that a browser can show. Others, such as backups, are nothing to watch. */
async function list() {
  at('list').hidden = false;
  listRecorded();
  const previews = new Previews(at('tracks'));
  const keyOf = ({ track: name, epoch }) => `${name} ${epoch}`;
  for (let verdicts = new Map(); ;) {
    try {
      const asked = performance.now();
      const live = (await view('/v1/tracks')).tracks.filter(({ state }) => state === 'live');
      // On a slow device or network, a fixed limit would take every track for silent.
      const limit = AGAIN_MS + 4 * Math.round(performance.now() - asked);
      verdicts = new Map(live.map((one) => [keyOf(one), verdicts.get(keyOf(one))]));
      const show = () => previews.show(live.filter((one) => verdicts.get(keyOf(one))).map((one) => one.track));
      // New tracks go first, and few of those that were silent (`null`) are tried again.
      const silent = live.filter((one) => verdicts.get(keyOf(one)) === null).sort(() => Math.random() - 0.5).slice(0, 2);
      for (const one of [...live.filter((any) => verdicts.get(keyOf(any)) === undefined), ...silent]) {
        verdicts.set(keyOf(one), await canShow(one.track, AbortSignal.timeout(limit)).catch(() => null));
        show();
      }
      show();
      at('none').hidden = at('tracks').children.length > 0;
    } catch {
      // The next look may succeed.
    }
    await pause(LIST_MS);
  }
}

/** Shows `notice` in the middle of the screen and `words` below it, and offers the sound of a muted `player`. */
function tell(notice, words, player) {
  if (at('notice').textContent !== notice) at('notice').textContent = notice;
  if (at('player-sum').textContent !== words) at('player-sum').textContent = words;
  at('sound').hidden = !player?.video.muted || player.isCleared || player.hasSound?.() === false;
}

/** Plays on whatever happens to its node, and says only what matters to viewers. */
class Viewer extends Watch {
  constructor(parts) {
    super(parts);
    this.seats = new Seats(track);
    /** The last time that the player had much left to play. A source that delivers in bursts is silent meanwhile. */
    this.fedAt = 0;
  }

  /** An invitation with a code is to a share, and opens only its video. */
  knownKind() {
    return only ? { show: 'live', name: 'MPEG-TS' } : null;
  }

  async live(_, kind, signal) {
    for (let wait = 0, hasShown = false; !signal.aborted; await pause(wait)) {
      const { state, seat } = await this.seats.choose();
      const begun = performance.now();
      this.isOver = state === 'ended';
      try {
        if (!this.isOver || !hasShown) await this.sit(seat, kind, signal);
        [hasShown, this.isFull] = [true, false];
      } catch (error) {
        if (signal.aborted) return;
        // The viewer may have missed the end, and with it the order to clear the screen.
        hasShown = false;
        this.isFull = error.code === 'too_many_connections';
        // The lesson is over, or only interrupted.
        if (error.code === 'denied') this.player?.clear();
        // The source may have restarted with another container.
        if (error.code === 'unplayable') throw error;
        if (error.code !== 'unknown_track' || state === 'live') this.seats.fail(seat);
      }
      wait = performance.now() - begun > AGAIN_MS ? 0 : Math.min(wait + 100, AGAIN_MS / 2);
    }
  }

  /** Plays from one node until its stream ends or fails. A node without power closes no connection, so silence is probed. */
  async sit(seat, kind, signal) {
    const stop = new AbortController();
    if (signal.aborted) return;
    signal.addEventListener('abort', () => stop.abort(), { signal: stop.signal });
    const begun = performance.now();
    const probe = async () => {
      for (let renewed = begun; !stop.signal.aborted; await pause(PROBE_MS / 4)) {
        const silence = () => performance.now() - Math.max(begun, this.lastData, this.fedAt);
        if (silence() < PROBE_MS && performance.now() - renewed < RENEW_MS) continue;
        const answer = await this.seats.ask(seat).catch(() => null);
        if (silence() > (answer ? DEAD_MS : PROBE_MS) && (!answer || answer.state === 'live')) break;
        renewed = performance.now();
        await pause(PROBE_MS);
      }
      stop.abort();
    };
    probe();
    try {
      await this.playMp4(this.seats.url(seat, 'mp4', { viewer: this.seats.viewer }), kind, stop.signal);
    } finally {
      stop.abort();
    }
  }

  /** What stands in the middle of the screen when there is nothing to see. */
  notice() {
    const { player } = this;
    const isQuiet = !this.lastData || (this.isQuietFor(AGAIN_MS) && performance.now() - this.fedAt > AGAIN_MS);
    if (this.isUnplayable || player?.refuses?.('video')) return 'This cannot be shown here';
    if (player?.isCleared) return 'This has ended';
    if (player?.isPaused) return '';
    if (this.isFull && isQuiet) return 'Too many are watching. Waiting for a free seat';
    if (!this.lastData) return 'Waiting for the picture';
    if (player && isQuiet) return this.isOver ? 'This has ended' : 'No picture at the moment';
    if (player?.blackouts) return `This browser shows no picture. Trying again${player.refuses('sound') ? ' without sound' : ''}`;
    return '';
  }

  report() {
    const { player } = this;
    if (this.hasReserve()) this.fedAt = performance.now();
    const lacksSound = player?.refuses?.('sound') || this.leftOut.includes('sound');
    tell(this.notice(), player?.isPaused ? 'Paused' : lacksSound ? 'Without sound' : '', player);
  }

  complain(error) {
    this.isUnplayable = error.code === 'unplayable';
    this.isFull = error.code === 'too_many_connections';
  }
}

/** Where a browser has no media source it mostly plays HLS by itself. */
function playByItself(screen) {
  const video = element('video', { src: livePath(track, 'm3u8') + (only ? `?only=${encodeURIComponent(only)}` : ''), controls: '', autoplay: '', playsinline: '' });
  video.muted = true;
  video.addEventListener('error', () => setTimeout(() => video.load(), AGAIN_MS));
  for (const kind of ['error', 'loadstart']) video.addEventListener(kind, () => { at('notice').textContent = 'Waiting for the picture'; });
  for (const kind of ['loadeddata', 'suspend']) video.addEventListener(kind, () => { at('notice').textContent = ''; });
  screen.replaceChildren(video);
}

async function play() {
  const screen = at('screen');
  document.title = track;
  document.documentElement.classList.add('dark');
  at('player').hidden = false;
  at('player-title').textContent = track;
  at('back').hidden = only !== null;
  at('sound').addEventListener('click', () => {
    screen.querySelector('video').muted = false;
    at('sound').hidden = true;
  });
  at('full').addEventListener('click', () => {
    const video = screen.querySelector('video');
    if (document.fullscreenElement) document.exitFullscreen();
    else if (screen.requestFullscreen) at('stage').requestFullscreen();
    else video?.webkitEnterFullscreen?.();
  });
  at('invite').addEventListener('click', async () => {
    await invite(at('invitation'), track);
    at('dialog').showModal();
  });
  if (!Source && wanted !== null) {
    at('notice').textContent = 'This browser cannot play recordings';
    return;
  }
  if (!Source) {
    at('sound').hidden = false;
    playByItself(screen);
    return;
  }
  const archive = new Archive(track, at('recordings'));
  archive.follow();
  if (wanted !== null) {
    // The invitation leads to the live track.
    at('invite').hidden = true;
    await archive.play(screen, (notice, replay) => tell(notice, replay.refuses('sound') ? 'Without sound' : '', replay));
    return;
  }
  const viewer = new Viewer({ root: at('player'), title: at('player-title'), sum: at('player-sum'), screen });
  for (;;) {
    await viewer.open(track);
    await pause(AGAIN_MS);
  }
}

at('loading').hidden = true;
if (track) play();
else list();
