// Recordings: what their names say, and the dialog in which they play.

import { explain, sentences, write } from './node.js';
import { Replay } from './replay.js';

const REPORT_MS = 500;

const at = (id) => document.getElementById(id);
export const recordingPath = (id) => `/v1/library/recordings/${id}`;

/** The track, the title and the beginning of a recording, by its name; `null` for another package. */
export function recordingOf(name) {
  const [, track, day, time, title] = name.match(/^([A-Za-z0-9-]+)_(\d{4}-\d\d-\d\d)_(\d\d-\d\d-\d\d)Z(?:-\d+)?(?: (.+))?$/s) ?? [];
  const begun = new Date(`${day}T${time?.replaceAll('-', ':')}Z`);
  return track && !Number.isNaN(begun.getTime()) ? { track, title, begun } : null;
}

const formats = {
  day: new Intl.DateTimeFormat([], { dateStyle: 'full' }),
  clock: new Intl.DateTimeFormat([], { timeStyle: 'short' }),
};
/** The day and the time of day of a recording, in the viewer's time zone. */
export const dayOf = ({ begun }) => formats.day.format(begun);
export const clockOf = ({ begun }) => formats.clock.format(begun);

/** A package's name for people. */
export function spoken(name) {
  const recording = recordingOf(name);
  return recording ? `${recording.title ?? recording.track}, ${dayOf(recording)}, ${clockOf(recording)}` : name;
}

/** A length as `45 min 12 s`. */
export function length(seconds) {
  const parts = [[Math.floor(seconds / 3600), 'h'], [Math.floor(seconds / 60) % 60, 'min'], [seconds % 60, 's']];
  return parts.filter(([count]) => count).map((pair) => pair.join(' ')).join(' ') || '0 s';
}

/** Plays the package `id`, which is called `name`, in a dialog. */
export async function play(name, id) {
  const [replay, stop] = [new Replay(at('cinema-screen'), recordingPath(id)), new AbortController()];
  replay.video.id = 'film';
  const report = () => write(at('cinema-note'), replay.refuses('sound') ? 'Without sound, which this browser cannot play.' : '');
  const reports = setInterval(report, REPORT_MS);
  report();
  at('cinema-title').textContent = spoken(name);
  explain(at('cinema-error'), '');
  at('cinema').showModal();
  at('cinema').addEventListener('close', () => {
    stop.abort();
    clearInterval(reports);
    replay.close();
  }, { once: true });
  await replay.play(stop.signal).catch((error) => stop.signal.aborted || explain(at('cinema-error'), sentences(error)));
}
