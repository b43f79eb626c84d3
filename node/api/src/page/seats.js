// Chooses the node that a viewer's video comes from, and another when that one fails.

import { only } from './invite.js';
import { PREFIX } from './node.js';

/** The time that a node has to answer, beyond twice that of the last answer: the viewer's device or network may be slow. */
const ASK_MS = 1200;
/** The limit of that time. It is all given while there is no other node to turn to. */
const ASK_MAX_MS = 8000;

export class Seats {
  constructor(track) {
    this.track = encodeURIComponent(track);
    this.viewer = crypto.getRandomValues(new Uint32Array(1))[0];
    /** The node that served the page. Its id comes with its first answer. */
    this.home = { peer: null, origin: PREFIX, pass: null };
    this.others = [];
    this.answerMs = 0;
    /** The ids of the nodes that have failed this viewer, the latest last. */
    this.failed = [];
    // Behind a proxy, the browser may be unable or forbidden to reach the nodes themselves.
    this.isDirect = PREFIX === '' && location.protocol === 'http:';
  }

  /** The address of the track at `seat`, as `mp4` or `seats`. */
  url(seat, form, query = {}) {
    const proof = seat.pass ? { pass: seat.pass } : only && { only };
    return `${seat.origin}/live/${this.track}.${form}?${new URLSearchParams({ ...query, ...proof })}`;
  }

  /** Asks a node for the state of the track and for the nodes that serve it, the best first. Throws if it does not answer. */
  async ask(seat, query) {
    const [begun, limit] = [performance.now(), this.others.length ? Math.min(ASK_MS + 2 * this.answerMs, ASK_MAX_MS) : ASK_MAX_MS];
    const response = await fetch(this.url(seat, 'seats', query), { signal: AbortSignal.timeout(limit) });
    if (!response.ok) throw new Error(`status ${response.status}`);
    const { data } = await response.json();
    this.answerMs = Math.round(performance.now() - begun);
    if (seat === this.home) this.home.peer = data.node;
    const seats = this.isDirect ? data.seats.map((one) => (one.peer === this.home.peer ? this.home : one)) : [];
    this.others = seats.filter((one) => one !== this.home).sort((a, b) => (a.peer < b.peer ? -1 : 1));
    return { state: data.state, seat: seats[0] ?? seat };
  }

  /** Returns the state of the track and the seat to take. All viewers ask the nodes in one order, so one node counts them. */
  async choose() {
    const query = { ...(this.isDirect && { viewer: this.viewer }), avoid: this.failed.join(',') };
    const rank = (seat) => this.failed.indexOf(seat.peer);
    for (const seat of [this.home, ...this.others].sort((a, b) => rank(a) - rank(b))) {
      try {
        return await this.ask(seat, query);
      } catch {
        this.fail(seat);
      }
    }
    // A node that is slow to answer may still play.
    return { state: null, seat: this.home };
  }

  /** Notes that a node has failed. It is then the last choice. */
  fail({ peer }) {
    if (peer) this.failed = [...this.failed.filter((known) => known !== peer), peer].slice(-8);
  }
}
