// Watches a track where the browser can play it: fragmented MP4 and WebM through a media source, images one
// after the other, text as text. The node converts MPEG-TS, FLV and MP4 to short fragments of MP4;
// Matroska, Ogg and WAV the browser reads by itself.
// A viewer who comes late gets the header and the newest key frame first.

import { DirectPlayer } from './direct.js';
import { PREFIX, element, livePath, rate, trackPath } from './node.js';

const QUEUE_BYTES_MAX = 16 * 1024 * 1024;
const OBJECT_BYTES_MAX = 16 * 1024 * 1024;
const KEEP_S = 20;
const BEHIND_S = 4;
// What comes steadily can be played close to its end.
const STEADY_BEHIND_S = 0.6;
const STEADY_BEHIND_MAX_S = 1.5;
const CATCH_UP_RATE = 1.1;
// A source of long fragments comes in bursts, with silence between them. Data without such a silence is steady.
const SILENCE_MS = 500;
const STEADY_MS = 1000;
const STEADY_AFTER_BURST_MS = 3000;
const LINES_MAX = 200;
const QUIET_MS = 3000;

/** The browser does not support a codec, or has failed to decode it. */
class Unplayable extends Error {}

/** Cuts a body in length framing into objects: 8-byte id, 4-byte length, payload. */
async function* objects(body) {
  const reader = body.getReader();
  let held = new Uint8Array(0);
  try {
    for (;;) {
      while (held.length >= 12) {
        const length = new DataView(held.buffer, held.byteOffset).getUint32(8);
        if (length > OBJECT_BYTES_MAX) throw new Error('an object is too large');
        if (held.length < 12 + length) break;
        yield held.subarray(12, 12 + length);
        held = held.subarray(12 + length);
      }
      const { done, value } = await reader.read();
      if (done) return;
      held = joined(held, value);
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

function joined(a, b) {
  if (a.length === 0) return b;
  const both = new Uint8Array(a.length + b.length);
  both.set(a);
  both.set(b, a.length);
  return both;
}

const ascii = (data, at, length) => String.fromCharCode(...data.subarray(at, at + length));
const starts = (data, ...magic) => magic.every((byte, index) => data[index] === byte);

/** What a track carries, as its first object looks. */
export function kindOf(data) {
  if (starts(data, 0xff, 0xd8, 0xff)) return { show: 'image', type: 'image/jpeg', name: 'JPEG' };
  if (starts(data, 0x89, 0x50, 0x4e, 0x47)) return { show: 'image', type: 'image/png', name: 'PNG' };
  if (ascii(data, 0, 4) === 'RIFF' && ascii(data, 8, 4) === 'WEBP') return { show: 'image', type: 'image/webp', name: 'WebP' };
  if (starts(data, 0x1a, 0x45, 0xdf, 0xa3)) {
    // Browsers record H.264 into files that call themselves WebM.
    const isWebm = ascii(data, 0, 64).includes('webm') && !ascii(data, 0, 4096).includes('V_MPEG');
    return isWebm ? { show: 'media', webm: true, name: 'WebM' } : { show: 'direct', name: 'Matroska' };
  }
  if (ascii(data, 0, 4) === 'OggS') return { show: 'direct', name: 'Ogg' };
  if (ascii(data, 0, 4) === 'RIFF' && ascii(data, 8, 4) === 'WAVE') return { show: 'direct', name: 'WAV' };
  if (boxAt(data, 0)) return { show: 'live', name: 'fragmented MP4' };
  if (isTransportStream(data)) return { show: 'live', name: 'MPEG-TS' };
  if (ascii(data, 0, 3) === 'FLV') return { show: 'live', name: 'FLV' };
  try {
    const text = new TextDecoder('utf-8', { fatal: true }).decode(data);
    if (!/[\x00-\x08\x0e-\x1a\x1c-\x1f]/.test(text)) return { show: 'text', name: 'text' };
  } catch {
    // Not text.
  }
  return { show: 'other', name: 'data of a kind that a browser cannot show' };
}

/** Whether packets of MPEG-TS begin at the first byte, or several follow each other from anywhere. */
function isTransportStream(data) {
  const runs = (at, count) => [188, 192, 204].some((step) => [...Array(count).keys()].every((n) => data[at + n * step] === 0x47));
  if (data[0] === 0x47 && (data.length < 189 || runs(0, 2))) return true;
  return data.includes(0) && data.subarray(0, 204).some((_, at) => runs(at, 5));
}

const BOXES = ['ftyp', 'styp', 'moov', 'moof', 'mdat', 'sidx', 'emsg', 'prft', 'free'];
const boxAt = (data, at) => data.length >= at + 8 && BOXES.includes(ascii(data, at + 4, 4));

/** The name of MP3 in MP4. Browsers differ in it. */
const mp3 = () => ['mp4a.6B', 'mp4a.69'].find((name) => MediaSource.isTypeSupported(`audio/mp4; codecs="${name}"`)) ?? 'mp3';

/** The codecs that the beginning of an MP4 names. */
export function codecs(moov) {
  const find = (name) => {
    for (let at = 4; at + 8 < moov.length; at += 1) if (ascii(moov, at, 4) === name) return at;
    return -1;
  };
  const found = [];
  const hex = (at) => [...moov.subarray(at, at + 3)].map((byte) => byte.toString(16).padStart(2, '0')).join('');
  const avc = find('avcC');
  if (avc >= 0) found.push(`avc1.${hex(avc + 5)}`);
  if (find('hvcC') >= 0) found.push('hvc1.1.6.L120.B0');
  if (find('av1C') >= 0) found.push('av01.0.08M.08');
  if (find('vpcC') >= 0) found.push('vp09.00.40.08');
  // In the descriptors of MP3 its object type stands before the stream type of sound.
  const descriptors = ascii(moov, find('esds'), 40);
  if (find('mp4a') >= 0) found.push(/[\x69\x6b]\x15/.test(descriptors) && !descriptors.includes('\x40\x15') ? mp3() : 'mp4a.40.2');
  const sounds = { Opus: 'opus', dfLa: 'flac', dac3: 'ac-3', dec3: 'ec-3' };
  found.push(...Object.keys(sounds).filter((name) => find(name) >= 0).map((name) => sounds[name]));
  return found.join(',');
}

/** The codecs that the beginning of a WebM names. */
export function webmCodecs(head) {
  const names = { V_VP8: 'vp8', V_VP9: 'vp9', V_AV1: 'av01.0.08M.08', A_OPUS: 'opus', A_VORBIS: 'vorbis' };
  const text = ascii(head.subarray(0, 4096), 0, 4096);
  return Object.keys(names).filter((name) => text.includes(name)).map((name) => names[name]).join(',');
}

/** Cuts a stream of MP4 into what a media source takes: first the beginning, then whole fragments. */
class Fragments {
  constructor() {
    this.held = new Uint8Array(0);
    this.start = null;
  }

  * push(data) {
    this.held = joined(this.held, data);
    if (this.held.length > QUEUE_BYTES_MAX) this.held = this.held.subarray(this.held.length);
    while (this.held.length >= 8) {
      if (!boxAt(this.held, 0)) {
        // Joined in the middle of a box: on to the next one.
        let at = 1;
        while (at + 8 <= this.held.length && !['moof', 'ftyp', 'styp'].includes(ascii(this.held, at + 4, 4))) at += 1;
        this.held = this.held.subarray(at);
        continue;
      }
      const view = new DataView(this.held.buffer, this.held.byteOffset);
      const short = view.getUint32(0);
      const size = short === 1 && this.held.length >= 16 ? Number(view.getBigUint64(8)) : short;
      if (size < 8 || size > QUEUE_BYTES_MAX) {
        this.held = this.held.subarray(8);
        continue;
      }
      if (this.held.length < size) return;
      const [box, kind] = [this.held.slice(0, size), ascii(this.held, 4, 4)];
      this.held = this.held.subarray(size);
      if (kind === 'ftyp') this.start = box;
      else if (kind === 'moov') yield { start: joined(this.start ?? new Uint8Array(0), box), codecs: codecs(box) };
      else yield { box };
    }
  }
}

/** A video that is fed from a stream and kept near its end. */
class Player {
  constructor(screen, trouble) {
    this.trouble = trouble;
    this.video = element('video', { controls: '', autoplay: '', playsinline: '' });
    this.video.muted = true; // or the browser would not start it by itself
    screen.replaceChildren(this.video);
    this.open();
  }

  /** A media source of its own for each header: the times and codecs of a source that restarts are others. */
  open() {
    if (this.url) URL.revokeObjectURL(this.url);
    this.source = new MediaSource();
    this.url = URL.createObjectURL(this.source);
    this.video.src = this.url;
    this.opened = new Promise((open) => this.source.addEventListener('sourceopen', open, { once: true }));
    [this.buffer, this.queue, this.queued] = [null, [], 0];
    // The current run of data: when it began and last grew, and the end of the buffer before it.
    [this.run, this.burst] = [null, 0];
  }

  async begin(type, start) {
    if (this.buffer) this.open();
    await this.opened;
    if (!MediaSource.isTypeSupported(type)) throw new Unplayable(`this browser cannot play ${type}`);
    const buffer = this.source.addSourceBuffer(type);
    this.buffer = buffer;
    buffer.addEventListener('updateend', () => buffer === this.buffer && this.next());
    return this.append(start);
  }

  append(data) {
    if (!this.buffer) return;
    this.arrive();
    this.queue.push(data);
    this.queued += data.length;
    while (this.queued > QUEUE_BYTES_MAX) this.queued -= this.queue.shift().length;
    this.next();
  }

  /** Notes that data has come. After a silence it begins a new run. */
  arrive() {
    const now = performance.now();
    if (!this.run || now - this.run.last > SILENCE_MS) {
      this.burst = this.ahead();
      this.run = { begun: now, end: this.end() };
    }
    this.run.last = now;
  }

  end() {
    const { buffered } = this.video;
    return buffered.length ? buffered.end(buffered.length - 1) : 0;
  }

  isSteady() {
    return this.run.last - this.run.begun > (this.burst > 1 ? STEADY_AFTER_BURST_MS : STEADY_MS);
  }

  /** The seconds of video that the current run has brought in a burst. They have to last until the next one. */
  ahead() {
    return !this.run || this.isSteady() ? 0 : this.end() - this.run.end;
  }

  next() {
    const { buffer, video } = this;
    if (!buffer || buffer.updating || this.source.readyState !== 'open') return;
    const { buffered } = video;
    if (buffered.length) {
      const [start, end] = [buffered.start(buffered.length - 1), this.end()];
      const steady = this.steady && this.isSteady();
      const reserve = this.isSteady() ? 0 : Math.max(this.burst, this.ahead());
      const behind = steady ? STEADY_BEHIND_MAX_S : BEHIND_S + 2 * reserve;
      if (video.currentTime < start || end - video.currentTime > behind) {
        video.currentTime = Math.max(start, end - 0.5 - reserve);
      }
      video.playbackRate = steady && end - video.currentTime > STEADY_BEHIND_S ? CATCH_UP_RATE : 1;
      if (video.currentTime - buffered.start(0) > 2 * KEEP_S) {
        buffer.remove(0, video.currentTime - KEEP_S);
        return;
      }
    }
    const data = this.queue.shift();
    if (!data) return;
    this.queued -= data.length;
    try {
      buffer.appendBuffer(data);
    } catch (error) {
      this.trouble(`the video cannot go on: ${error.message}`);
    }
  }

  close() {
    this.video.removeAttribute('src');
    this.video.load();
    URL.revokeObjectURL(this.url);
  }
}

/** Shows a track on a screen: `root` is around it, `title` and `sum` take words. */
export class Watch {
  constructor({ root, title, sum, screen }) {
    Object.assign(this, { root, title, sum, screen });
  }

  close() {
    this.stop?.abort();
    this.player?.close();
    if (this.image) URL.revokeObjectURL(this.image);
    [this.stop, this.player, this.image, this.total] = [null, null, null, 0];
    this.root.hidden = true;
    this.screen.replaceChildren();
  }

  async open(track, from = 'newest') {
    this.close();
    this.stop = new AbortController();
    const { signal } = this.stop;
    this.leftOut = '';
    this.root.hidden = false;
    this.title.textContent = track;
    this.sum.textContent = 'waiting for the first object';
    const quiet = setInterval(() => this.notice(), 1000);
    try {
      const response = await fetch(`${PREFIX}${trackPath(track, 'subscribe')}?framing=length&from=${from}`, { signal });
      if (!response.ok) throw new Error((await response.json()).data.message);
      let [take, apart] = [null, null];
      for await (const object of objects(response.body)) {
        if (signal.aborted) return;
        if (object.length === 0) continue;
        if (!take) {
          const kind = kindOf(object);
          // Of a text one wants to read some of what was before.
          if (kind.show === 'text' && from === 'newest') {
            clearInterval(quiet);
            return await this.open(track, 'oldest');
          }
          if (kind.show === 'live' || kind.show === 'direct') {
            apart = kind;
            break;
          }
          take = this.begin(track, kind);
        }
        if (!take) return;
        await take(object);
        this.count(object.length);
      }
      if (apart?.show === 'live') await this.live(track, apart, signal);
      if (apart?.show === 'direct') await this.direct(track, apart, signal);
      if (!signal.aborted) this.sum.textContent = 'the track has ended';
    } catch (error) {
      if (!signal.aborted) this.say(error.message);
    } finally {
      clearInterval(quiet);
      if (this.stop?.signal === signal) this.stop.abort();
    }
  }

  /** Plays the track as MP4. If the browser fails at that, the cause is usually the sound: it then gets the video alone. */
  async live(track, kind, signal) {
    try {
      await this.playMp4(track, kind, signal, false);
    } catch (error) {
      if (!(error instanceof Unplayable) || signal.aborted) throw error;
      this.player.close();
      await this.playMp4(track, kind, signal, true);
    }
  }

  async playMp4(track, kind, signal, mute) {
    const response = await fetch(livePath(track, 'mp4') + (mute ? '?sound=none' : ''), { signal });
    if (!response.ok) {
      const { message, hint } = (await response.json()).data;
      throw new Error(`${message}: ${hint}`);
    }
    const names = [mute && 'its sound, which this browser cannot play', response.headers.get('banyan-left-out')].filter(Boolean);
    this.leftOut = names.length ? `without ${names.join(', ')}` : '';
    const take = this.begin(track, { ...kind, show: 'media' });
    this.player.steady = true;
    const reader = response.body.getReader();
    const { video } = this.player;
    try {
      for (let read = await reader.read(); !read.done; read = await reader.read()) {
        // A decoding error after playback has begun comes from damaged data, not from a codec.
        if (video.error && video.played.length === 0) throw new Unplayable(`this browser cannot play the track: ${video.error.message}`);
        await take(read.value);
        this.count(read.value.length);
      }
    } finally {
      reader.cancel().catch(() => {});
    }
  }

  /** Lets the browser fetch the track by itself. */
  direct(track, { name }, signal) {
    [this.kind, this.since, this.sum.textContent] = [name, 0, name];
    this.player = new DirectPlayer(this.screen, track);
    return this.player.play(name, signal, () => this.count(0));
  }

  /** Whether nothing has come for so long, and nothing is left to play. */
  isQuietFor(ms) {
    const plays = this.player?.video.readyState >= HTMLMediaElement.HAVE_FUTURE_DATA && this.player.end?.() > this.player.video.currentTime + 0.5;
    return this.since && performance.now() - this.since > ms && !plays;
  }

  /** Says so if nothing has come for a while: a camera may be starting again. */
  notice() {
    if (this.isQuietFor(QUIET_MS)) {
      this.sum.textContent = `${this.kind} · nothing comes at the moment; it goes on by itself`;
    }
  }

  count(length) {
    const now = performance.now();
    this.total = (this.total ?? 0) + length;
    if (!(now - this.since < 1000)) {
      const speed = this.total ? ` · ${rate(this.total / ((now - this.since) / 1000))}` : '';
      if (this.since) this.sum.textContent = this.kind + speed + (this.leftOut && ` · ${this.leftOut}`);
      [this.since, this.total] = [now, 0];
    }
  }

  say(text, ...more) {
    this.screen.replaceChildren(element('p', {}, text, ...more));
  }

  /** What to do with each object; nothing if the track cannot be shown. */
  begin(track, kind) {
    [this.kind, this.since] = [kind.name, 0];
    this.sum.textContent = kind.name;
    if (kind.show === 'media') return this.media(kind);
    if (kind.show === 'image') return this.images(kind);
    if (kind.show === 'text') return this.text();
    this.say('This is data that a browser cannot show. On a machine of the mesh: ', element('code', {}, `banyan subscribe ${track}`));
    this.stop.abort();
    return null;
  }

  media(kind) {
    this.player = new Player(this.screen, (text) => this.say(text));
    const { player } = this;
    if (kind.webm) {
      return async (object) => {
        if (!starts(object, 0x1a, 0x45, 0xdf, 0xa3)) return player.append(object.slice());
        return player.begin(`video/webm; codecs="${webmCodecs(object)}"`, object.slice());
      };
    }
    const fragments = new Fragments();
    return async (object) => {
      for (const part of fragments.push(object)) {
        if (part.start) await player.begin(`video/mp4; codecs="${part.codecs}"`, part.start);
        else player.append(part.box);
      }
    };
  }

  images({ type }) {
    const image = element('img', { alt: 'The latest image of the track' });
    this.screen.replaceChildren(image);
    return (object) => {
      const before = this.image;
      this.image = URL.createObjectURL(new Blob([object], { type }));
      image.src = this.image;
      if (before) URL.revokeObjectURL(before);
    };
  }

  text() {
    const text = element('pre', { tabindex: '0' });
    this.screen.replaceChildren(text);
    const decoder = new TextDecoder();
    return (object) => {
      const low = text.scrollHeight - text.scrollTop - text.clientHeight < 30;
      text.append(`${decoder.decode(object).replace(/\n$/, '')}\n`);
      while (text.childNodes.length > LINES_MAX) text.firstChild.remove();
      if (low) text.scrollTop = text.scrollHeight;
    };
  }
}
