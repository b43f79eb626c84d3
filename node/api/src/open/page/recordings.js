// Recordings: what their names say, and a player that fetches only the parts that are looked at.
//
// A video element cannot send the page's token, so the page feeds it through a media source.

import { Parts } from '/page/mp4.js';
import { explain, part, sentences, view } from './node.js';

const PART_BYTES = 4 * 1024 * 1024;
/** The player keeps this much before and behind the position, in seconds. */
const AHEAD_S = 10;
const BEHIND_S = 30;
const LOOK_MS = 100;

const at = (id) => document.getElementById(id);
export const recordingPath = (id) => `/v1/library/recordings/${id}`;

/** The track and the local time of a recording, by its name; `null` for another package. */
export function recordingOf(name) {
  const [, track, day, time] = name.match(/^([A-Za-z0-9-]+)_(\d{4}-\d\d-\d\d)_(\d\d-\d\d-\d\d)Z(-\d+)?$/) ?? [];
  const begun = new Date(`${day}T${time?.replaceAll('-', ':')}Z`);
  return Number.isNaN(begun.getTime()) ? null : { track, when: begun.toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' }) };
}

/** A length as `45 min 12 s`. */
export function length(seconds) {
  const parts = [[Math.floor(seconds / 3600), 'h'], [Math.floor(seconds / 60) % 60, 'min'], [seconds % 60, 's']];
  return parts.filter(([count]) => count).map((pair) => pair.join(' ')).join(' ') || '0 s';
}

const once = (target, kind) => new Promise((done) => target.addEventListener(kind, done, { once: true }));

/** Feeds `video` with the recording at `path` until `signal` aborts. A group is what lies between two start points of the index. */
async function feed(video, path, signal) {
  const { starts, bytes, length_s: duration } = await view(`${path}/index`);
  if (starts.length === 0) throw new Error('this recording is empty');
  const read = (from, to) => part(`${path}/bytes?from=${from}&to=${to}`, signal);
  const [header] = new Parts().push(await read(0, starts[0][1]));
  const supported = (names) => names.find((name) => MediaSource.isTypeSupported(`video/mp4; codecs="${name}"`));
  const codecs = Object.values(header.codecs).map(supported);
  if (codecs.includes(undefined)) throw new Error('this browser lacks a codec of this recording: open its file in a player');
  const source = new MediaSource();
  video.src = URL.createObjectURL(source);
  await once(source, 'sourceopen');
  source.duration = duration;
  const buffer = source.addSourceBuffer(`video/mp4; codecs="${codecs}"`);
  const change = (how) => (how(), once(buffer, 'updateend'));
  await change(() => buffer.appendBuffer(header.data));
  video.play().catch(() => {});
  // The groups from `first` up to `next` are in the buffer.
  for (let [first, next] = [0, 0]; !signal.aborted;) {
    if (video.error) throw new Error('this browser cannot decode this recording: open its file in a player');
    const now = video.currentTime;
    const group = Math.max(starts.findLastIndex(([time]) => time <= now), 0);
    if (group < first || group > next) {
      await change(() => buffer.remove(0, Infinity));
      [first, next] = [group, group];
    } else if (first + 1 < group && starts[first + 1][0] < now - BEHIND_S) {
      first += 1;
      await change(() => buffer.remove(0, starts[first][0] - 0.001));
    } else if (next < starts.length && (next <= group + 1 || starts[next][0] < now + AHEAD_S)) {
      const end = starts[next + 1]?.[1] ?? bytes;
      for (let from = starts[next][1]; from < end; from += PART_BYTES) {
        const data = await read(from, Math.min(from + PART_BYTES, end));
        await change(() => buffer.appendBuffer(data));
      }
      next += 1;
    } else {
      if (next === starts.length && source.readyState === 'open') source.endOfStream();
      skipGap(video);
      await new Promise((done) => setTimeout(done, LOOK_MS));
    }
  }
}

/** A media source stands still where pictures or sound are missing, so the player goes on behind them. */
function skipGap(video) {
  const { buffered, currentTime } = video;
  if (video.readyState >= video.HAVE_FUTURE_DATA) return;
  const ranges = Array.from({ length: buffered.length }, (_, index) => [buffered.start(index), buffered.end(index)]);
  const [start] = ranges.find(([, end]) => end > currentTime + 0.3) ?? [];
  if (start > currentTime) video.currentTime = start + 0.001;
}

/** Plays the package `id`, which is called `name`, in a dialog. */
export async function play(name, id) {
  const [video, stop, { track, when }] = [at('film'), new AbortController(), recordingOf(name)];
  at('cinema-title').textContent = `${track} · ${when}`;
  explain(at('cinema-error'), '');
  at('cinema').showModal();
  once(at('cinema'), 'close').then(() => {
    stop.abort();
    URL.revokeObjectURL(video.src);
    video.removeAttribute('src');
    video.load();
  });
  await feed(video, recordingPath(id), stop.signal).catch((error) => stop.signal.aborted || explain(at('cinema-error'), sentences(error)));
}
