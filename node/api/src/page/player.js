// A video element that is fed with a live stream and kept near its end.
//
// A media source stops for good at a decoding error, and stands still while one of its tracks has no data. So the player keeps the
// header and the fragments since the newest key frame, and has one remedy for all troubles: it opens a new media source with the
// tracks that work, and appends what it has kept. A pause ends in the same way.
//
// Recordings play in a subclass, which replaces only where the fragments come from and what decides the position.

import { joined, only } from './mp4.js';
import { element } from './node.js';
import { Reserve } from './reserve.js';

/** iPhones have only the managed kind. */
export const Source = globalThis.MediaSource ?? globalThis.ManagedMediaSource;

/** The limit on the fragments that are kept, and on those that wait to be appended. */
const HELD_BYTES_MAX = 32 * 1024 * 1024;
const KEEP_S = 20;
const STEER_MS = 100;
/** The player jumps if it is this far behind its position; else it plays faster. A jump decodes from the key frame on. */
const JUMP_S = 1;
const OPENING_JUMP_S = 0.3;
const TOLERANCE_S = 0.04;
/** A track is left out when only the other one has come for so long. The time doubles whenever it is, up to the limit. */
const ABSENT_S = { sound: 1, video: 3 };
const ABSENT_MAX_S = 12;
/** After this long without data the decoder is told to give up the pictures that it holds. */
const SILENCE_S = 1;
/** A share is never silent for so long. Its node may be unable to take the pictures back, so the player does. */
const SHARE_SILENCE_S = 5;
/** A codec counts as unsupported after errors in so many groups of pictures in a row, with nothing played. */
const FAILURES_MAX = 2;
/** A screen counts as black after so many turns of steering with data but without a picture: 5 s, unless the device is busy. */
const BLACK_TURNS = 50;
/** Fewer fragments a second than this are slides or a still screen, of which only the newest picture matters. */
const MOVING_FRAGMENTS_PER_S = 4;

const clock = () => performance.now() / 1000;
const bytesOf = (parts) => parts.reduce((sum, { data }) => sum + data.length, 0);

export class Player {
  constructor(screen) {
    this.video = element('video', { controls: '', playsinline: '' });
    this.video.muted = true; // or the browser would not start it by itself
    this.video.disableRemotePlayback = true; // or a managed media source would not open
    this.reserve = new Reserve();
    this.clearings = 0;
    /** How often in a row the screen has stayed black. */
    this.blackouts = 0;
    [this.header, this.buffer, this.isPaused, this.hasPlayed] = [null, null, false, false];
    this.video.addEventListener('error', () => this.fail());
    this.video.addEventListener('waiting', () => { this.hasStalled ||= this.isRunning && !this.video.seeking; });
    this.video.addEventListener('playing', () => { this.isRunning = true; });
    this.video.addEventListener('pause', () => { this.isPaused = this.video.paused && !this.video.ended && !this.video.error; });
    this.video.addEventListener('play', () => {
      if (!this.isPaused) return;
      this.isPaused = false;
      this.resume();
    });
    this.timer = setInterval(() => {
      if (this.isShare && !this.isCleared && clock() - this.lastData > SHARE_SILENCE_S) this.clear();
      this.watchScreen();
      this.steer();
    }, STEER_MS);
    screen.replaceChildren(this.video);
  }

  /** Takes a header `{data, container, codecs}`, a fragment `{data, kinds, isKey}`, `{isShare}` or `{clears}`. */
  push(part) {
    this.lastData = clock();
    this.isCleared = false;
    if (part.clears) {
      this.isShare = false;
      this.clear();
    } else if (part.isShare) this.isShare = true;
    else if (part.codecs) this.begin(part);
    else if (this.header) this.add(part);
  }

  /** Whether the browser cannot play the track of `kind`: `video` or `sound`. */
  refuses(kind) {
    return Boolean(this.header?.codecs[kind]) && (!this.codecs[kind] || (kind === 'video' && this.failures > 2 * FAILURES_MAX));
  }

  /** Whether there is sound to hear. */
  hasSound() {
    return Boolean(this.codecs?.sound);
  }

  begin(header) {
    const isSupported = (name) => Source.isTypeSupported(`video/${header.container}; codecs="${name}"`);
    this.codecs = Object.fromEntries(Object.entries(header.codecs).map(([kind, names]) => [kind, names.find(isSupported)]));
    [this.header, this.kept, this.failures, this.failedAt, this.blackouts] = [header, [], 0, null, 0];
    [this.absent, this.missedSince, this.patience] = [new Set(), {}, { ...ABSENT_S }];
    this.reserve.restart();
    this.drop();
  }

  add(part) {
    const hasVideo = Boolean(this.codecs.video);
    // Sound can begin at any fragment of MP4.
    if (part.isKey || (!hasVideo && this.header.container === 'mp4')) this.kept = [];
    this.kept?.push(part);
    if (this.kept && bytesOf(this.kept) > HELD_BYTES_MAX) this.kept = null;
    const hasChanged = this.noteTracks(part);
    if (this.isPaused) return;
    const hasRunDry = Boolean(this.buffer) && this.source.readyState === 'ended';
    if (hasChanged || !this.buffer || hasRunDry) {
      if (this.kept && this.kept[0] !== this.failedAt) this.open(hasRunDry);
    } else {
      this.queue.push(part);
      if (bytesOf(this.queue) > HELD_BYTES_MAX) this.drop();
      else this.append();
    }
  }

  /** Notes which tracks a fragment has. Returns whether a track has to be left out now, or taken in again. */
  noteTracks({ kinds, isKey }) {
    const before = this.absent.size;
    for (const [kind, other] of [['video', 'sound'], ['sound', 'video']]) {
      if (!this.codecs[kind] || !this.codecs[other]) continue;
      if (kinds.includes(kind)) this.missedSince[kind] = null;
      else this.missedSince[kind] ??= clock();
      const missed = clock() - (this.missedSince[kind] ?? clock());
      if (missed > this.patience[kind] && !this.absent.has(kind)) {
        this.absent = new Set([kind]);
        this.patience[kind] = Math.min(2 * this.patience[kind], ABSENT_MAX_S);
        return true;
      }
      if (isKey && missed < ABSENT_S.sound / 2) this.absent.delete(kind);
    }
    return this.absent.size !== before;
  }

  /** Goes on after a pause, at the newest key frame. */
  resume() {
    this.open();
  }

  /** Gives up the media source. The next fragment opens another. */
  drop() {
    [this.buffer, this.queue, this.isRunning, this.hasStalled] = [null, [], false, false];
  }

  /**
   * Opens a media source with the tracks that work, and appends the fragments since the newest key frame.
   * `hasRunDry` means that the last source ran out of data: playing resumes where that source ended, and the reserve counts the wait as a stall.
   */
  open(hasRunDry = false) {
    this.drop();
    [this.hasStalled, this.resumesAt] = [hasRunDry, hasRunDry ? this.end : 0];
    this.kinds = ['video', 'sound'].filter((kind) => this.codecs?.[kind] && !this.absent.has(kind));
    if (!this.kept?.length || this.kinds.length === 0 || (this.header.codecs.video && !this.codecs.video)) return;
    this.keepPicture();
    const [source, opening] = [new Source(), { updating: true }];
    [this.source, this.buffer, this.openedWith, this.end] = [source, opening, this.kept[0], 0];
    this.queue = [{ data: this.header.data, kinds: this.kinds }, ...this.kept];
    [this.blackTurns, this.hasShown, this.fragments] = [0, false, 0];
    source.addEventListener('sourceopen', () => {
      if (this.buffer !== opening) return;
      if (this.duration) source.duration = this.duration;
      const buffer = source.addSourceBuffer(`video/${this.header.container}; codecs="${this.kinds.map((kind) => this.codecs[kind])}"`);
      buffer.addEventListener('updateend', () => buffer === this.buffer && this.appended());
      this.buffer = buffer;
      this.append();
    }, { once: true });
    URL.revokeObjectURL(this.video.src);
    this.video.src = URL.createObjectURL(source);
    this.video.play().catch(({ name }) => {
      // Some browsers allow sound only for the source during which the viewer clicked.
      if (name !== 'NotAllowedError' || this.video.muted) return;
      this.video.muted = true;
      this.video.play().catch(() => {});
    });
  }

  /** Makes the picture on the screen the poster, so that the screen does not turn black between two media sources. */
  keepPicture() {
    const { video } = this;
    if (!video.videoWidth || video.readyState < video.HAVE_CURRENT_DATA) return;
    const canvas = element('canvas', { width: video.videoWidth, height: video.videoHeight });
    canvas.getContext('2d').drawImage(video, 0, 0);
    const { clearings } = this;
    canvas.toBlob((blob) => {
      URL.revokeObjectURL(video.poster);
      if (blob && this.clearings === clearings) video.poster = URL.createObjectURL(blob);
    }, 'image/jpeg');
  }

  /** Handles an error of the decoder. The cause is damaged data, or a codec that the browser only claims to know. */
  fail() {
    if (!this.buffer) return;
    this.failures = this.hasPlayed ? 0 : this.failures + 1;
    const blamesSound = /audio/i.test(this.video.error?.message ?? '');
    if (this.codecs.video && this.header.container === 'mp4' && this.failures >= (blamesSound ? 1 : 2) * FAILURES_MAX) this.codecs.sound = undefined;
    // The damage may lie before the newest key frame, so the kept fragments get one try.
    [this.failedAt, this.hasPlayed] = [this.openedWith, false];
    this.drop();
  }

  /** Notices a browser that takes the data, reports no error, and shows nothing. Some do so because of the sound. */
  watchScreen() {
    const { video } = this;
    if (!this.buffer || this.hasShown || !this.kinds.includes('video') || document.hidden) return;
    const isMoving = video.played.length > 0 && video.getVideoPlaybackQuality?.().totalVideoFrames !== 0;
    this.hasShown = video.videoWidth > 0 && (isMoving || (video.readyState >= video.HAVE_CURRENT_DATA && (video.paused || video.ended)));
    if (this.hasShown) this.blackouts = 0;
    const hasData = clock() - this.lastData < SILENCE_S || this.end > video.currentTime + SILENCE_S;
    // A phone that saves power stays paused until it is tapped.
    if (!this.hasShown && hasData && !video.paused) this.blackTurns += 1;
    if (this.blackTurns < BLACK_TURNS) return;
    this.blackouts += 1;
    if (this.header.container === 'mp4') this.codecs.sound = undefined;
    this.open();
  }

  append() {
    if (!this.buffer || this.buffer.updating || this.source.readyState === 'closed') return;
    const parts = this.queue.splice(0).filter(({ kinds }) => kinds.some((kind) => this.kinds.includes(kind)));
    if (parts.length === 0) return;
    this.fragments += parts.filter(({ kinds }) => kinds.includes(this.kinds[0])).length;
    const data = joined(parts.map((part) => part.data));
    try {
      this.buffer.appendBuffer(this.kinds.length < Object.keys(this.codecs).length ? only(this.kinds, data) : data);
    } catch {
      // The browser's buffer is full, or the decoder has just failed.
      this.fail();
    }
  }

  appended() {
    const { buffered, currentTime } = this.video;
    const end = buffered.length ? buffered.end(buffered.length - 1) : 0;
    if (end > this.end) {
      this.reserve.arrive(clock(), this.end || Math.min(this.resumesAt, end), this.hasStalled && this.end - currentTime < JUMP_S / 2);
      this.isRunning &&= !this.hasStalled;
      [this.end, this.hasStalled] = [end, false];
    }
    this.steer();
    // Removal takes the pictures up to the next key frame along, so it ends before the newest one.
    if (this.kept?.length === 1 && this.queue.length === 0) [this.lastKey, this.keyBefore] = [end, this.lastKey];
    const isLong = buffered.length && currentTime - buffered.start(0) > 2 * KEEP_S && this.source.readyState === 'open';
    const old = Math.min(currentTime - KEEP_S, (this.keyBefore ?? 0) - 1);
    if (isLong && !this.buffer.updating && old - buffered.start(0) > KEEP_S && old !== this.removed) {
      this.removed = old;
      this.buffer.remove(0, old);
    }
    this.append();
  }

  /** Moves the playing position towards the one that the reserve asks for. */
  steer() {
    const { video } = this;
    const [{ buffered }, now] = [video, clock()];
    if (!this.buffer || this.isPaused || !buffered.length || !this.end || this.source.readyState !== 'open') return;
    const isDry = video.readyState < video.HAVE_FUTURE_DATA;
    if (isDry && now - this.lastData > SILENCE_S && !this.buffer.updating) {
      this.source.endOfStream();
      return;
    }
    this.notePlayed();
    const start = buffered.start(buffered.length - 1);
    const isMoving = this.fragments >= MOVING_FRAGMENTS_PER_S * (this.end - start);
    const wanted = this.reserve.position(now, this.end) ?? (isMoving ? video.currentTime : this.end - this.reserve.seconds(now));
    const behind = wanted - video.currentTime;
    const isFar = behind > (this.reserve.isOpening() ? OPENING_JUMP_S : JUMP_S) && !video.seeking;
    if (isFar || (isDry && video.currentTime < start - 0.001)) {
      video.currentTime = Math.max(start, wanted);
      this.isRunning = false;
    } else if (behind > TOLERANCE_S) video.playbackRate = behind > 0.3 ? 1.25 : 1.1;
    else if (behind < -3 * TOLERANCE_S) video.playbackRate = 0.95;
    else if (behind > 0 === video.playbackRate < 1) video.playbackRate = 1;
  }

  notePlayed() {
    const { played } = this.video;
    this.hasPlayed ||= played.length > 0 && played.end(played.length - 1) - played.start(played.length - 1) > 0.2;
  }

  /** Removes every picture: the one on the screen, the poster, and those that are buffered or kept. A pause ends too. */
  clear() {
    this.drop();
    this.kept = null;
    this.isPaused = false;
    this.isCleared = true;
    this.blackouts = 0;
    this.reserve.restart();
    this.clearings += 1;
    for (const name of ['src', 'poster']) {
      URL.revokeObjectURL(this.video[name]);
      this.video.removeAttribute(name);
    }
    this.video.load();
  }

  close() {
    clearInterval(this.timer);
    this.clear();
  }
}
