// Talks to the node that served this page, with the token that it gave for the ticket in the address.

import { element, shortId } from '/page/node.js';

/** What outlives a reload; where the browser keeps nothing, as long as the page. */
const kept = {
  here: new Map(),
  read(key) {
    try {
      return localStorage.getItem(key) ?? '';
    } catch {
      return this.here.get(key) ?? '';
    }
  },
  write(key, value) {
    try {
      localStorage.setItem(key, value);
    } catch {
      this.here.set(key, value);
    }
  },
};

const TOKEN = 'banyan-token';
const HOME = 'banyan-home';
const ANSWER_MS = 20000;

async function answer(path, options) {
  const response = await fetch(path, { ...options, signal: AbortSignal.timeout(ANSWER_MS) });
  const { data } = await response.json();
  if (!response.ok) throw Object.assign(new Error(data.message), data);
  return data;
}

const json = { accept: 'application/json', 'content-type': 'application/json' };

/** Exchanges the ticket behind the # of the address, which is good once, and takes it out of there. */
export async function enter() {
  const ticket = location.hash.slice(1);
  if (!ticket) return;
  history.replaceState(null, '', '/');
  try {
    const { token, home } = await answer('/session', { method: 'POST', headers: json, body: JSON.stringify({ ticket }) });
    kept.write(TOKEN, token);
    kept.write(HOME, home ?? '');
  } catch (error) {
    // Another tab may have used the address: its token is good for this one, too.
    if (error.code !== 'denied' || !kept.read(TOKEN)) throw error;
  }
}

/** The home folder of the node's user. */
export const home = () => kept.read(HOME);

const own = () => ({ ...json, authorization: `Bearer ${kept.read(TOKEN)}` });

/** The view of a route; throws what the node says is wrong. */
export const view = (path) => answer(path, { headers: own() });

/** The bytes of a route; throws what the node says is wrong. */
export async function part(path, signal) {
  const response = await fetch(path, { headers: own(), signal });
  if (response.ok) return new Uint8Array(await response.arrayBuffer());
  const { data } = await response.json();
  throw Object.assign(new Error(data.message), data);
}

/** Has the node do something. */
export const tell = (path, body = {}, method = 'POST') => answer(path, { method, headers: own(), body: JSON.stringify(body) });

/** An error as the sentences that the node says. */
export function sentences({ message, hint }) {
  const ended = (text) => (/[.!?]$/.test(text) ? text : `${text}.`);
  const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
  return [message, hint].filter(Boolean).map((text) => ended(capital(text))).join(' ');
}

/** What peers are called. */
export class Names {
  names = new Map();

  learn(peers) {
    for (const { peer_id: id, label } of peers) this.names.set(id, label ?? shortId(id));
  }

  of(id) {
    return this.names.get(id) ?? shortId(id);
  }

  /** `a, b and 3 others`. */
  some(ids, most = 3) {
    const names = ids.map((id) => this.of(id)).sort((a, b) => a.localeCompare(b, 'en', { numeric: true }));
    if (names.length > most + 1) names.splice(most, names.length, `${names.length - most} others`);
    const last = names.pop();
    return names.length ? `${names.join(', ')} and ${last}` : last ?? '';
  }
}

/** Keeps the elements of a list in step with items: each has a key, and is made once and then updated. */
export class List {
  constructor(root, key, make) {
    Object.assign(this, { root, key, make, shown: new Map() });
  }

  show(items) {
    const shown = new Map();
    for (const item of items) {
      const key = this.key(item);
      const entry = this.shown.get(key) ?? this.make(item);
      entry.update(item);
      shown.set(key, entry);
    }
    // What is gone first: then only what is new or out of place is moved, and the focus stays.
    for (const [key, entry] of this.shown) if (!shown.has(key)) entry.root.remove();
    this.shown = shown;
    const wanted = [...shown.values()].map((entry) => entry.root);
    wanted.forEach((root, index) => {
      if (this.root.children[index] !== root) this.root.insertBefore(root, this.root.children[index] ?? null);
    });
  }
}

/** Shows sentences in which commands are between backticks. */
export function explain(place, text) {
  if (place.dataset.text === text) return;
  place.dataset.text = text;
  place.replaceChildren(...text.split('`').map((part, index) => (index % 2 ? element('code', {}, part) : part)));
  place.hidden = text === '';
}

/** Sets a text only if it is another one, so that nobody loses a selection. */
export function write(place, text) {
  if (place.textContent !== text) place.textContent = text;
  place.hidden = text === '';
}
