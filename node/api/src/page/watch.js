// Watches a track where the browser can play it: fragmented MP4 and WebM through a media source, images one
// after the other, text as text. The node converts MPEG-TS, FLV and MP4 to short fragments of MP4;
// Matroska, Ogg and WAV the browser reads by itself.
// A viewer who comes late gets the header and the newest key frame first.

import { DirectPlayer } from './direct.js';
import { Parts, ascii, joined } from './mp4.js';
import { PREFIX, element, livePath, rate, trackPath } from './node.js';
import { Player } from './player.js';

const OBJECT_BYTES_MAX = 16 * 1024 * 1024;
const LINES_MAX = 200;
const QUIET_MS = 3000;
const REPORT_MS = 250;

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
      held = held.length ? joined([held, value]) : value;
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

const starts = (data, ...magic) => magic.every((byte, index) => data[index] === byte);

/** What a track carries, as its first object looks. */
export function kindOf(data) {
  if (starts(data, 0xff, 0xd8, 0xff)) return { show: 'image', type: 'image/jpeg', name: 'JPEG' };
  if (starts(data, 0x89, 0x50, 0x4e, 0x47)) return { show: 'image', type: 'image/png', name: 'PNG' };
  if (ascii(data, 0, 4) === 'RIFF' && ascii(data, 8, 4) === 'WEBP') return { show: 'image', type: 'image/webp', name: 'WebP' };
  if (starts(data, 0x1a, 0x45, 0xdf, 0xa3)) {
    // Browsers record H.264 into files that call themselves WebM.
    const isWebm = ascii(data, 0, 64).includes('webm') && !ascii(data, 0, 4096).includes('V_MPEG');
    return isWebm ? { show: 'media', name: 'WebM' } : { show: 'direct', name: 'Matroska' };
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

/** An object of a WebM track as the player takes it. The node begins an object at each cluster with a key frame. */
function webmPart(data) {
  if (!starts(data, 0x1a, 0x45, 0xdf, 0xa3)) return { data, kinds: ['video', 'sound'], isKey: starts(data, 0x1f, 0x43, 0xb6, 0x75) };
  const names = { V_VP8: 'vp8', V_VP9: 'vp9', V_AV1: 'av01.0.08M.08', A_OPUS: 'opus', A_VORBIS: 'vorbis' };
  const found = Object.keys(names).filter((name) => ascii(data, 0, 4096).includes(name));
  return { data, container: 'webm', codecs: Object.fromEntries(found.map((name) => [name[0] === 'V' ? 'video' : 'sound', [names[name]]])) };
}

/** The response to a request; throws what the node says is wrong. */
async function request(url, signal) {
  const response = await fetch(url, { signal });
  if (response.ok) return response;
  const { code, message, hint } = (await response.json()).data;
  throw Object.assign(new Error(hint ? `${message}: ${hint}` : message), { code });
}

/** Whether a browser can show a track, by its newest object. Throws if none comes before `signal` aborts. */
export async function canShow(track, signal) {
  const response = await request(`${PREFIX}${trackPath(track, 'subscribe')}?framing=length&passive=true&from=newest`, signal);
  for await (const object of objects(response.body)) if (object.length) return kindOf(object).show !== 'other';
  return false;
}

/** Shows a track on a screen: `root` is around it, `title` and `sum` take words. */
export class Watch {
  constructor({ root, title, sum, screen }) {
    Object.assign(this, { root, title, sum, screen });
  }

  close() {
    this.stop?.abort();
    this.player?.close();
    clearInterval(this.reports);
    if (this.image) URL.revokeObjectURL(this.image);
    [this.stop, this.player, this.image] = [null, null, null];
    this.root.hidden = true;
    this.screen.replaceChildren();
  }

  /** What the track carries, if that is known without a look at its first object. */
  knownKind() {
    return null;
  }

  async open(track, from = 'newest') {
    this.close();
    this.stop = new AbortController();
    const { signal } = this.stop;
    // Browsers keep pages that were left, for the back button. Each would hold one of the six connections to the node.
    addEventListener('pagehide', () => this.close(), { signal });
    [this.kind, this.leftOut, this.speed, this.lastData, this.hasEnded] = ['', '', '', 0, false];
    this.root.hidden = false;
    this.title.textContent = track;
    this.report();
    this.reports = setInterval(() => this.report(), REPORT_MS);
    try {
      let [take, kind] = [null, this.knownKind()];
      const response = kind ? null : await request(`${PREFIX}${trackPath(track, 'subscribe')}?framing=length&passive=true&from=${from}`, signal);
      for await (const object of response ? objects(response.body) : []) {
        if (signal.aborted) return;
        if (object.length === 0) continue;
        kind ??= kindOf(object);
        // Of a text one wants to read some of what was before.
        if (kind.show === 'text' && from === 'newest') return await this.open(track, 'oldest');
        if (kind.show === 'live' || kind.show === 'direct') break;
        take ??= this.begin(track, kind);
        take(object);
        this.count(object.length);
      }
      if (kind?.show === 'live') await this.live(track, kind, signal);
      if (kind?.show === 'direct') await this.direct(track, kind, signal);
      this.hasEnded ||= !signal.aborted;
    } catch (error) {
      if (!signal.aborted) this.complain(error);
    } finally {
      if (this.stop?.signal === signal) this.stop.abort();
    }
  }

  /** Plays a track that the node converts to MP4. */
  live(track, kind, signal) {
    return this.playMp4(`${livePath(track, 'mp4')}?viewer=`, kind, signal);
  }

  async playMp4(url, { name }, signal) {
    const response = await request(url, signal);
    [this.kind, this.leftOut] = [name, response.headers.get('banyan-left-out') ?? ''];
    const [player, parts, reader] = [this.player ?? this.media(), new Parts(), response.body.getReader()];
    for (let read = await reader.read(); !read.done; read = await reader.read()) {
      for (const part of parts.push(read.value)) player.push(part);
      this.count(read.value.length);
    }
  }

  /** Lets the browser fetch the track by itself. */
  direct(track, { name }, signal) {
    this.kind = name;
    this.player = new DirectPlayer(this.screen, track);
    return this.player.play(name, signal, () => this.count(0));
  }

  /** Whether the player has more left to play than a steady source leaves it. */
  hasReserve() {
    const video = this.player?.video;
    return video?.readyState >= HTMLMediaElement.HAVE_FUTURE_DATA && !video.paused && this.player.end > video.currentTime + 0.5;
  }

  /** Whether nothing has come for so long, and nothing is left to play. */
  isQuietFor(ms) {
    return performance.now() - this.lastData > ms && !this.hasReserve();
  }

  /** Says in `sum` how the track is doing. */
  report() {
    const refused = ['video', 'sound'].filter((kind) => this.player?.refuses?.(kind));
    const lacks = [...refused.map((kind) => `its ${kind}, which this browser cannot play`), this.leftOut].filter(Boolean).join(', ');
    let words = [this.kind, this.speed, lacks && `without ${lacks}`];
    if (this.hasEnded || this.player?.isCleared) words = ['the track has ended'];
    else if (this.player?.blackouts) words = [this.kind, 'this browser shows no picture; trying again'];
    else if (!this.lastData) words = [this.kind || 'waiting for the first object'];
    else if (this.isQuietFor(QUIET_MS)) words = [this.kind, 'no data is arriving; playback resumes automatically'];
    this.sum.textContent = words.filter(Boolean).join(' · ');
  }

  complain(error) {
    this.screen.replaceChildren(element('p', {}, error.message));
  }

  count(length) {
    const now = performance.now();
    if (!this.lastData) [this.since, this.total] = [now, 0];
    [this.lastData, this.total, this.isUnplayable] = [now, this.total + length, false];
    if (now - this.since < 1000) return;
    [this.speed, this.since, this.total] = [this.total ? rate(this.total / ((now - this.since) / 1000)) : '', now, 0];
  }

  /** What to do with each object. */
  begin(track, kind) {
    this.kind = kind.name;
    if (kind.show === 'image') return this.images(kind);
    if (kind.show === 'text') return this.text();
    if (kind.show !== 'media') {
      throw Object.assign(new Error(`This is data that a browser cannot show. On a machine of the mesh: banyan subscribe ${track}`), { code: 'unplayable' });
    }
    const player = this.media();
    return (object) => player.push(webmPart(object.slice()));
  }

  media() {
    this.player = new Player(this.screen);
    return this.player;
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
    let isMeasured = false;
    return (object) => {
      // Measuring and scrolling force a layout. If each line did, a backlog of lines would block the page.
      if (!isMeasured) {
        const low = text.scrollHeight - text.scrollTop - text.clientHeight < 30;
        isMeasured = true;
        requestAnimationFrame(() => {
          isMeasured = false;
          if (low) text.scrollTop = text.scrollHeight;
        });
      }
      text.append(`${decoder.decode(object).replace(/\n$/, '')}\n`);
      while (text.childNodes.length > LINES_MAX) text.firstChild.remove();
    };
  }
}
