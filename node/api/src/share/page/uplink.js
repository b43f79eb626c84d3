// Carries one session's FLV tags to the node. One request is under way at a time, with all tags that have piled up. Requests
// are costly to a browser, so sound travels with the next picture.

import { joined } from '../page/mp4.js';

const REQUEST_MS = 4000;
const AGAIN_MS = 200;
/** The node forgets a session after this long without a request, so older tags are of no use. */
const GIVE_UP_MS = 5000;
const BODY_BYTES_MAX = 4 * 1024 * 1024;

/** Sends a request with the secret; throws what the node says is wrong. */
async function request(secret, path, options = {}) {
  const headers = { authorization: `Bearer ${encodeURIComponent(secret)}` };
  const response = await fetch(path, { headers, signal: AbortSignal.timeout(REQUEST_MS), ...options });
  if (response.ok) return response;
  const { data } = await response.json();
  throw Object.assign(new Error(data.message), { refusal: data.code });
}

/** The data in the answer to a request, if it has any. */
export async function ask(secret, path, options) {
  const response = await request(secret, path, options);
  return response.status === 204 ? undefined : (await response.json()).data;
}

/** The paths of this page's closed sessions that the node may still have. */
const unended = new Set();

async function end(secret, path) {
  // A session that the node refuses to end, as for its name, has never begun.
  await ask(secret, path, { method: 'DELETE', keepalive: true }).catch((error) => { if (!error.refusal) throw error; });
  unended.delete(path);
}

/** Ends the closed sessions of this page, which would look like somebody else's. */
export const endClosed = (secret) => Promise.all([...unended].map((path) => end(secret, path)));

export class Uplink {
  /** `lesson` has the `title`, and the `invitation` if it has one yet. `failed` gets the error that has ended the session. */
  constructor(secret, track, lesson, failed) {
    Object.assign(this, { secret, lesson, failed, queue: [], number: 0, isDue: false, isBusy: false, isClosed: false, hasPosted: false });
    this.path = `sharing/${encodeURIComponent(track)}?session=${crypto.getRandomValues(new Uint32Array(1))[0]}`;
  }

  /** The age of the oldest tag that the node has not confirmed, in milliseconds. */
  backlog() {
    return this.queue.length ? performance.now() - this.queue[0].at : 0;
  }

  /** The newest key frame that the node has published, behind its configuration and that one's length. Empty if there is none. */
  async keyFrame() {
    return new Uint8Array(await (await request(this.secret, `${this.path}&picture=`)).arrayBuffer());
  }

  /** Queues a tag of `type` 8 (sound) or 9 (video), whose body is `parts`. */
  send(type, ms, ...parts) {
    const length = parts.reduce((sum, part) => sum + part.length, 0);
    const head = [type, length >> 16, length >> 8, length, ms >> 16, ms >> 8, ms, ms >> 24, 0, 0, 0];
    this.queue.push({ at: performance.now(), tag: joined([head, ...parts, [24, 16, 8, 0].map((shift) => (length + head.length) >> shift)]) });
  }

  /** Sends the queue, as soon as no request is under way. */
  flush() {
    this.isDue = true;
    if (!this.isBusy) this.drain();
  }

  async drain() {
    this.isBusy = true;
    while (this.isDue && this.queue.length && !this.isClosed) {
      let bytes = 0;
      const tags = this.queue.map(({ tag }) => tag).filter((tag, at) => (bytes += tag.length) <= BODY_BYTES_MAX || at === 0);
      this.isDue = tags.length < this.queue.length;
      try {
        await this.post(joined(tags));
      } catch (error) {
        if (!this.isClosed) this.failed(error);
        return;
      }
      this.queue.splice(0, tags.length);
      this.number += 1;
      this.answeredAt = Date.now();
    }
    this.isBusy = false;
  }

  /** Repeats a request until the node answers. The node knows a repeat by its number. */
  async post(body) {
    for (;;) {
      try {
        if (this.number === 0) await endClosed(this.secret);
        if (this.isClosed) return;
        this.hasPosted = true;
        const lesson = this.number === 0 ? Object.entries(this.lesson).map(([name, value]) => `&${name}=${encodeURIComponent(value)}`).join('') : '';
        await ask(this.secret, `${this.path}&number=${this.number}${lesson}`, { method: 'POST', body });
        // The first request may have been overtaken by the end of its session.
        if (this.isClosed && this.number === 0) this.close(this.isLost);
        return;
      } catch (error) {
        if (error.refusal || this.isClosed || this.backlog() > GIVE_UP_MS) throw error;
        await new Promise((done) => setTimeout(done, AGAIN_MS));
      }
    }
  }

  /** Ends the session. If it `isLost`, the time until the next one is missing in a recording. */
  close(isLost) {
    [this.isClosed, this.isLost] = [true, isLost];
    if (!this.hasPosted) return;
    const path = isLost ? `${this.path}&lost=` : this.path;
    unended.add(path);
    // If this is lost, the session times out.
    end(this.secret, path).catch(() => {});
  }
}
