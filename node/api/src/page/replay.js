// The player of live video, fed from a file: it fetches only the parts that are looked at, and the viewer decides the position.
//
// A group is what lies between two start points of the file's index. Of a file that is still being written, the player takes the
// groups that are complete, and asks for the rest of the index again and again.

import { Parts, withSquarePixels } from './mp4.js';
import { Player } from './player.js';

const PART_BYTES = 4 * 1024 * 1024;
const GROUP_BYTES_MAX = 128 * 1024 * 1024;
/** The player keeps this much before and behind the position, in seconds. */
const AHEAD_S = 10;
const BEHIND_S = 30;
const LOOK_MS = 50;
const GROWTH_MS = 2000;
const CANNOT = 'this browser cannot play this recording: open its file in a player';

const pause = (ms) => new Promise((done) => setTimeout(done, ms));

export class Replay extends Player {
  /** `file` has `index(after)`, which gives the index from that offset on, and `part(from, to, signal)`, which gives bytes. */
  constructor(screen, file) {
    super(screen);
    this.video.muted = false;
    // The groups from `first` up to `next` are in the buffer. A new media source goes on at `position`.
    Object.assign(this, { file, starts: [], bytes: 0, position: 0, first: 0, next: 0, fetched: null });
  }

  /** Plays until `signal` aborts; throws why it cannot. */
  async play(signal) {
    this.signal = signal;
    for (await this.readIndex(); this.isGrowing && this.starts.length === 0 && !signal.aborted; await this.readIndex()) await pause(GROWTH_MS);
    if (this.starts.length === 0) throw new Error('this recording is empty');
    const [header] = await this.read(0, this.starts[0][1]);
    if (!header?.codecs) throw new Error(CANNOT);
    // The picture's size may change within the file.
    this.begin({ ...header, data: withSquarePixels(header.data) });
    while (!signal.aborted) {
      if (this.refuses(header.codecs.video ? 'video' : 'sound')) throw new Error(CANNOT);
      if (this.isGrowing && performance.now() - this.indexedAt > GROWTH_MS) await this.readIndex();
      if (!await this.step()) await pause(LOOK_MS);
    }
  }

  /** Adds the groups that the file has behind the known ones. */
  async readIndex() {
    const { starts, bytes, length_s: duration, is_open: isGrowing } = await this.file.index(this.bytes);
    const end = isGrowing ? starts.pop() : [duration, bytes];
    if (starts.length) [this.starts, [this.duration, this.bytes], this.isLonger] = [this.starts.concat(starts), end, true];
    [this.isGrowing, this.indexedAt] = [isGrowing, performance.now()];
  }

  async read(from, to) {
    if (to - from > GROUP_BYTES_MAX) throw new Error(CANNOT);
    const [parts, found] = [new Parts(), []];
    for (let at = from; at < to; at += PART_BYTES) {
      found.push(...parts.push(await this.file.part(at, Math.min(at + PART_BYTES, to), this.signal)));
    }
    return found;
  }

  /** The fragments of a group, and the tracks that it lacks. */
  async load(group) {
    if (this.fetched?.group !== group) {
      const parts = (await this.read(this.starts[group][1], this.starts[group + 1]?.[1] ?? this.bytes)).filter(({ kinds }) => kinds);
      const absent = Object.keys(this.codecs).filter((kind) => this.codecs[kind] && !parts.some(({ kinds }) => kinds.includes(kind)));
      this.fetched = { group, parts, absent };
    }
    return this.fetched;
  }

  groupAt(time) {
    return Math.max(this.starts.findLastIndex(([start]) => start <= time), 0);
  }

  /** Does the next thing for the buffer. Returns whether there was one. */
  async step() {
    const { video, starts, buffer } = this;
    if (!buffer) return this.openAtPosition();
    if (buffer.updating || this.queue.length || video.readyState === video.HAVE_NOTHING) return false;
    if (this.isLonger && this.source.readyState === 'open') {
      this.source.duration = Math.max(this.source.duration, this.duration);
      this.isLonger = false;
    }
    this.position = video.currentTime;
    const group = this.groupAt(this.position);
    if (group < this.first || group > this.next) {
      buffer.remove(0, Infinity);
      [this.first, this.next] = [group, group];
    } else if (this.first + 1 < group && starts[this.first + 1][0] < this.position - BEHIND_S) {
      this.first += 1;
      buffer.remove(0, starts[this.first][0] - 0.001);
    } else if (this.next < starts.length && (this.next <= group + 1 || starts[this.next][0] < this.position + AHEAD_S)) {
      return this.addNext(group);
    } else {
      if (this.next === starts.length && !this.isGrowing && this.source.readyState === 'open') this.source.endOfStream();
      this.skipGap();
      return false;
    }
    return true;
  }

  /** Appends the next group. One with other tracks needs another media source, and so waits until `group` has been played. */
  async addNext(group) {
    const { video, buffer, next } = this;
    const { parts, absent } = await this.load(next);
    if (this.buffer !== buffer) return true;
    const isTail = !this.isGrowing && next === this.starts.length - 1 && next > this.first;
    if (isTail || `${absent}` === `${[...this.absent]}`) {
      this.queue.push(...parts);
      this.next += 1;
      this.append();
      return true;
    }
    if (next > group && (video.readyState >= video.HAVE_FUTURE_DATA || video.paused || this.skipGap())) return false;
    this.position = Math.max(this.position, this.starts[next][0]);
    this.drop();
    return true;
  }

  async openAtPosition() {
    if (this.position === Infinity) throw new Error(CANNOT);
    const group = this.groupAt(this.position);
    const { parts, absent } = await this.load(group);
    if (this.signal.aborted) return true;
    [this.kept, this.absent, this.first, this.next] = [parts, new Set(absent), group, group + 1];
    super.open();
    if (!this.buffer) throw new Error(CANNOT);
    this.video.currentTime = this.position;
    if (this.isPaused) this.video.pause();
    return true;
  }

  /** A media source stands still where pictures or sound are missing, so the player goes on behind them. Returns whether it seeks. */
  skipGap() {
    const { video } = this;
    if (video.readyState >= video.HAVE_FUTURE_DATA) return false;
    const { buffered, currentTime } = video;
    const ranges = Array.from({ length: buffered.length }, (_, index) => [buffered.start(index), buffered.end(index)]);
    const [start] = ranges.find(([, end]) => end > currentTime + 0.3) ?? [];
    if (start > currentTime) video.currentTime = start + 0.001;
    return start !== undefined;
  }

  /** The next step opens the media source, when it has the fragments. */
  open() {
    this.drop();
  }

  resume() {}

  steer() {
    this.notePlayed();
  }

  appended() {
    const { buffered } = this.video;
    this.end = buffered.length ? buffered.end(buffered.length - 1) : 0;
    this.lastData = performance.now() / 1000;
    this.append();
  }

  /** As in a live stream, playing goes on at the next key frame; but where the sound was at fault, at the same place. */
  fail() {
    if (!this.buffer) return;
    const hadSound = this.hasSound();
    super.fail();
    if (this.hasSound() === hadSound) this.position = this.starts[this.groupAt(this.position) + 1]?.[0] ?? (this.isGrowing ? this.duration : Infinity);
  }
}
