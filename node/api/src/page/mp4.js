// Reads the fragmented MP4 that a node writes: track 1 is the video, track 2 the sound, and a key frame begins a fragment.

const PART_BYTES_MAX = 32 * 1024 * 1024;
const KINDS = { 1: 'video', 2: 'sound' };
const NON_SYNC = 0x10000;
/** The length of a video's sample entry before its boxes. */
const VISUAL_ENTRY_BYTES = 86;
/** A box `pasp`. */
const SQUARE_PIXELS = [0, 0, 0, 16, 0x70, 0x61, 0x73, 0x70, 0, 0, 0, 2, 0, 0, 0, 2];

export const ascii = (data, at, length) => String.fromCharCode(...data.subarray(at, at + length));
const number = (data, at) => new DataView(data.buffer, data.byteOffset, data.length).getUint32(at);

/** One array with the bytes of all `parts`. */
export function joined(parts) {
  const all = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  parts.reduce((at, part) => (all.set(part, at), at + part.length), 0);
  return all;
}

/** The boxes at a path of names, each with its header. */
function find(data, name, ...deeper) {
  const found = [];
  for (let at = 0; at + 8 <= data.length; at += Math.max(number(data, at), 8)) {
    if (ascii(data, at + 4, 4) === name) found.push(data.subarray(at, at + number(data, at)));
  }
  return deeper.length ? found.flatMap((box) => find(box.subarray(8), ...deeper)) : found;
}

const inside = (box, name) => find(box.subarray(8), name)[0];
const kindOfTrak = (trak) => KINDS[number(inside(trak, 'tkhd'), 20)];
const kindOfTraf = (traf) => KINDS[number(inside(traf, 'tfhd'), 12)];

/** A copy of a header or fragment with only the tracks of `kinds`. The others become `free` boxes, so no offset changes. */
export function only(kinds, data) {
  const copy = data.slice();
  const others = [
    ...find(copy, 'moov', 'trak').filter((trak) => !kinds.includes(kindOfTrak(trak))),
    ...find(copy, 'moov', 'mvex', 'trex').filter((trex) => !kinds.includes(KINDS[number(trex, 12)])),
    ...find(copy, 'moof', 'traf').filter((traf) => !kinds.includes(kindOfTraf(traf))),
  ];
  for (const box of others) box.set([0x66, 0x72, 0x65, 0x65], 4);
  return copy;
}

/**
 * A header whose H.264 has square pixels in so many words, unless it states their shape already. Without that, Chromium keeps the
 * shape of the first picture when the size changes. It takes 1:1 for no statement, so the ratio is 2:2.
 */
export function withSquarePixels(header) {
  const trak = find(header, 'moov', 'trak').find((one) => kindOfTrak(one) === 'video');
  if (!trak) return header;
  const around = [find(header, 'moov')[0], trak];
  for (const name of ['mdia', 'minf', 'stbl', 'stsd']) around.push(inside(around.at(-1), name));
  const [entry] = find(around.at(-1).subarray(16), 'avc1');
  if (!entry || find(entry.subarray(VISUAL_ENTRY_BYTES), 'pasp').length) return header;
  const offsetOf = (box) => box.byteOffset - header.byteOffset;
  const end = offsetOf(entry) + entry.length;
  const copy = joined([header.subarray(0, end), SQUARE_PIXELS, header.subarray(end)]);
  for (const box of [...around, entry]) new DataView(copy.buffer).setUint32(offsetOf(box), box.length + SQUARE_PIXELS.length);
  return copy;
}

/** The names that browsers may have for the codec of a track. */
function namesOf(trak) {
  const text = ascii(trak, 0, 4096);
  const avc = text.indexOf('avcC');
  if (avc >= 0) return [`avc1.${[...trak.subarray(avc + 5, avc + 8)].map((byte) => byte.toString(16).padStart(2, '0')).join('')}`];
  if (text.includes('mp4a')) {
    // In the descriptors of MP3 its object type stands before the stream type of sound.
    const descriptors = text.slice(text.indexOf('esds')).slice(0, 40);
    return /[\x69\x6b]\x15/.test(descriptors) && !descriptors.includes('\x40\x15') ? ['mp4a.6B', 'mp4a.69', 'mp3'] : ['mp4a.40.2'];
  }
  const names = { hvcC: 'hvc1.1.6.L120.B0', av1C: 'av01.0.08M.08', vpcC: 'vp09.00.40.08', Opus: 'opus', dfLa: 'flac', dac3: 'ac-3', dec3: 'ec-3' };
  return Object.keys(names).filter((box) => text.includes(box)).map((box) => names[box]);
}

function header(data) {
  return { data, container: 'mp4', codecs: Object.fromEntries(find(data, 'moov', 'trak').map((trak) => [kindOfTrak(trak), namesOf(trak)])) };
}

function fragment(data) {
  const trafs = find(data, 'moof', 'traf');
  const video = trafs.find((traf) => kindOfTraf(traf) === 'video');
  return { data, kinds: trafs.map(kindOfTraf), isKey: Boolean(video) && !(number(inside(video, 'trun'), 28) & NON_SYNC) };
}

/** Cuts a stream into headers `{data, container, codecs}` and fragments `{data, kinds, isKey}`. */
export class Parts {
  constructor() {
    [this.held, this.length, this.needed] = [[], 0, 8];
  }

  * push(bytes) {
    this.held.push(bytes);
    this.length += bytes.length;
    while (this.length >= this.needed) {
      const data = this.held.length > 1 ? joined(this.held) : this.held[0];
      // Each part is two boxes: ftyp and moov, moof and mdat, or a mark of the node. Two of skip clear the screen, two of free announce a share.
      const second = number(data, 0);
      this.needed = second + (data.length < second + 8 ? 8 : Math.max(number(data, second), 8));
      if (this.needed > PART_BYTES_MAX) throw new Error('a fragment is too large');
      this.held = [data];
      if (data.length < this.needed) return;
      const part = data.subarray(0, this.needed);
      [this.held, this.length, this.needed] = [[data.subarray(part.length)], data.length - part.length, 8];
      if (ascii(part, 4, 4) === 'skip') yield { clears: true };
      else if (ascii(part, 4, 4) === 'free') yield { isShare: true };
      else yield ascii(part, 4, 4) === 'ftyp' ? header(part) : fragment(part);
    }
  }
}
