// The recordings that this node has of a track: the choice among them, and playing one.

import { only } from './invite.js';
import { PREFIX, element, view } from './node.js';
import { clockOf, dayOf, length, recordingOf } from './recorded.js';
import { Replay } from './replay.js';

const LIST_MS = 15000;
const AGAIN_MS = 2000;
const REPORT_MS = 250;

/** The name of the recording that the page's address asks for: empty for the newest one, and `null` for the live track. */
export const wanted = new URLSearchParams(location.search).get('recording');

const pause = (ms) => new Promise((done) => setTimeout(done, ms));

function labelOf({ name, title, length_s: seconds, is_open: isOpen }) {
  const extent = isOpen ? 'still recording' : seconds !== null && length(seconds);
  return [clockOf(recordingOf(name)), title, extent].filter(Boolean).join(' · ');
}

export class Archive {
  /** `choice` is the select element that offers the recordings. */
  constructor(track, choice) {
    Object.assign(this, { track, choice, name: wanted, shown: null, replay: null, trouble: '' });
    choice.addEventListener('change', () => {
      const query = new URLSearchParams(location.search);
      if (choice.value) query.set('recording', choice.value);
      else query.delete('recording');
      location.search = query;
    });
    // The back button brings the page back with the choice that has left it.
    addEventListener('pageshow', () => { choice.value = this.name ?? ''; });
  }

  path(query) {
    return `/live/${encodeURIComponent(this.track)}.recordings?${new URLSearchParams({ ...query, ...(only && { only }) })}`;
  }

  /** Keeps the choice up to date, and ends playing when an invitation expires. */
  async follow() {
    for (; ; await pause(only && this.name !== null ? AGAIN_MS : LIST_MS)) {
      await this.list().catch((error) => error.code === 'denied' && this.end('This has ended'));
    }
  }

  async list() {
    const { recordings } = await view(this.path());
    if (this.name === '') this.name = recordings.at(-1)?.name ?? '';
    const text = JSON.stringify(recordings);
    // New options would close a list that the viewer has opened.
    if (text === this.shown || document.activeElement === this.choice) return;
    this.shown = text;
    const days = new Map();
    for (const recording of recordings.reverse()) {
      const day = dayOf(recordingOf(recording.name));
      if (!days.has(day)) days.set(day, element('optgroup', { label: day }));
      days.get(day).append(new Option(labelOf(recording), recording.name));
    }
    this.choice.replaceChildren(new Option('Live', ''), ...days.values());
    this.choice.value = this.name ?? '';
    this.choice.hidden = days.size === 0 && this.name === null;
  }

  async part(from, to, signal) {
    const response = await fetch(PREFIX + this.path({ name: this.name, from, to }), { signal });
    if (response.ok) return new Uint8Array(await response.arrayBuffer());
    const { data } = await response.json();
    throw Object.assign(new Error(data.message), data);
  }

  /** Repeats `request` while the node or the network is down. What the node refuses is final. */
  async insist(request) {
    for (; ; await pause(AGAIN_MS)) {
      try {
        const answer = await request();
        this.isWaiting = false;
        return answer;
      } catch (error) {
        if (this.stop.signal.aborted || ['denied', 'forbidden', 'not_found', 'bad_argument', 'password_wanted'].includes(error.code)) throw error;
        this.isWaiting = true;
      }
    }
  }

  /** Plays the wanted recording on `screen`. `report` gets the notice for the middle of the screen, and the player. */
  async play(screen, report) {
    this.stop = new AbortController();
    this.replay = new Replay(screen, {
      index: (after) => this.insist(() => view(this.path({ name: this.name, after }))),
      part: (...what) => this.insist(() => this.part(...what)),
    });
    const isStuck = () => this.isWaiting && this.replay.video.readyState < HTMLMediaElement.HAVE_FUTURE_DATA;
    setInterval(() => report(this.trouble || (isStuck() ? 'Waiting for the node' : ''), this.replay), REPORT_MS);
    try {
      await this.insist(() => this.list());
      if (this.name) await this.replay.play(this.stop.signal);
      else this.end('There is no recording');
    } catch ({ code, message }) {
      this.end(code === 'denied' ? 'This has ended' : message.charAt(0).toUpperCase() + message.slice(1));
    }
  }

  /** Ends playing for good, and clears the screen. */
  end(words) {
    if (!this.replay || this.trouble) return;
    this.trouble = words;
    this.stop.abort();
    this.replay.close();
  }
}
