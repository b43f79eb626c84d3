// The dialog in which the recordings of the library play.

import { spoken } from '/page/recorded.js';
import { Replay } from '/page/replay.js';
import { explain, part, sentences, view, write } from './node.js';

const REPORT_MS = 500;

const at = (id) => document.getElementById(id);
export const recordingPath = (id) => `/v1/library/recordings/${id}`;

/** Plays the package `id`, which is called `name`, in a dialog. */
export async function play(name, id) {
  const file = {
    index: () => view(`${recordingPath(id)}/index`),
    part: (from, to, signal) => part(`${recordingPath(id)}/bytes?from=${from}&to=${to}`, signal),
  };
  const [replay, stop] = [new Replay(at('cinema-screen'), file), new AbortController()];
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
