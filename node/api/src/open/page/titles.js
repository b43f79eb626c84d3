// What the mesh has: a card for each title, with what can be done to it here. Recordings follow by day, the newest first.

import { bytes, element } from '/page/node.js';
import { percent } from './jobs.js';
import { List, explain, write } from './node.js';
import { clockOf, dayOf, length, recordingOf, spoken } from '/page/recorded.js';

const TITLES_MAX = 300;
/** A track with more untitled recordings on one day is a camera, and shows only the newest until the others are asked for. */
const UNFOLDED_MAX = 5;

const ACTIONS = { play: 'Play', get: 'Get', install: 'Install', update: 'Update', uninstall: 'Uninstall', remove: 'Remove', cancel: 'Cancel' };
const many = (number, one, more) => `${number.toLocaleString('en')} ${number === 1 ? one : more}`;
const isHere = ({ here }) => here === 'complete' || here === 'installed' || here === 'damaged';

/** What can be done to a title, the likeliest first, and the version that it is done to. */
function actions({ name, versions }, job, place) {
  const [newest] = versions;
  const here = versions.find(isHere);
  if (job) return [['cancel'], newest];
  if (!here) return [recordingOf(name) ? ['get'] : ['get', 'install'], newest];
  // What was made by hand the node leaves alone. Whether it has made a recording itself, it says when it is asked to remove it.
  const own = place(here)?.made_here && !recordingOf(name);
  if (!isHere(newest)) return own ? [['get'], newest] : [['update', 'remove'], here];
  if (newest.here === 'damaged') return [own ? [] : ['get', 'remove'], newest];
  const plays = recordingOf(name) && place(here)?.recording !== null;
  const first = newest.here === 'installed' ? 'uninstall' : plays ? 'play' : 'install';
  return [own ? [first] : [first, 'remove'], newest];
}

/** What is here of a title. */
function state({ versions }, job) {
  if (job) return job.bytes_total ? `${percent(job)} %` : 'begins';
  const [newest] = versions;
  const here = versions.find(isHere);
  if (!here) return '';
  if (here !== newest && here.version === newest.version) return 'Here; others have other files';
  if (here !== newest) return `${here.version} is here, ${newest.version} is new`;
  if (here.here === 'damaged') return 'Changed or damaged; Get repairs it';
  return here.here === 'installed' ? 'Installed' : 'Here';
}

class Card {
  constructor({ name }, shelf) {
    this.shelf = shelf;
    this.recording = recordingOf(name);
    const initial = this.recording ? '' : [...name.trim()][0]?.toUpperCase() ?? '?';
    const letter = element('span', { class: 'letter', 'aria-hidden': 'true' }, initial);
    letter.style.setProperty('--hue', [...name].reduce((sum, char) => (sum * 31 + char.codePointAt(0)) % 360, 7));
    this.letter = letter;
    this.name = element('h3', { class: 'name', dir: 'auto' });
    this.facts = element('p', { class: 'facts' });
    this.missing = element('p', { class: 'missing' });
    this.who = element('p', { class: 'who soft' });
    this.state = element('span', { class: 'state' });
    this.path = element('code', { class: 'where', hidden: '' });
    this.error = element('p', { class: 'error', role: 'alert', hidden: '' });
    this.earlier = element('button', { type: 'button', class: 'earlier', hidden: '' });
    this.earlier.addEventListener('click', () => shelf.unfold(this.recording));
    this.buttons = Object.entries(ACTIONS).map(([action, word]) => {
      const button = element('button', { type: 'button', 'data-action': action, 'aria-label': `${word}: ${spoken(name)}` }, word);
      button.addEventListener('click', () => shelf.act(action, this.title, this.version, this));
      return [action, button];
    });
    this.root = element('li', { class: `title card${this.recording ? ' recording' : ''}`, 'data-name': name }, letter,
      element('div', { class: 'about' }, this.name, element('div', { class: 'line' }, this.facts, this.missing, this.who, this.earlier), this.path, this.error),
      element('div', { class: 'does' }, this.state, element('div', { class: 'actions' }, ...this.buttons.map(([, button]) => button))));
  }

  update(title) {
    this.title = title;
    const [newest] = title.versions;
    const job = this.shelf.jobs.at(title.name);
    const [possible, version] = actions(title, job, this.shelf.place);
    this.version = version;
    const { recording } = this;
    write(this.name, recording ? recording.title ?? recording.track : title.name);
    if (recording) this.letter.style.setProperty('--hue', this.shelf.hues.get(recording.track));
    const older = title.versions.length - 1;
    const { length_s: seconds, missing_s: missing } = this.shelf.place(version)?.recording ?? {};
    const recorded = [recording ? clockOf(recording) : newest.version, Number.isInteger(seconds) && length(seconds), recording?.title && recording.track];
    write(this.missing, missing ? `${length(missing)} missing` : '');
    write(this.facts, [...recorded, bytes(newest.bytes), older > 0 && `and ${many(older, 'other version', 'other versions')}`]
      .filter(Boolean).join(' · '));
    const earlier = this.shelf.folded.get(title);
    write(this.earlier, earlier ? `${earlier} earlier on this day` : '');
    write(this.who, this.shelf.who(title));
    write(this.state, state(title, job));
    this.state.classList.toggle('new', !job && !isHere(newest));
    const path = isHere(version) ? this.shelf.place(version)?.path : '';
    if (recording) this.name.title = path ?? '';
    else write(this.path, path && version.here === 'installed' ? `${path}/local` : path ?? '');
    this.offer(possible);
  }

  /** Shows the buttons for what can be done; the focus goes on to the first if its button is gone. */
  offer(possible) {
    const focused = this.buttons.find(([, button]) => button === document.activeElement);
    for (const [action, button] of this.buttons) {
      button.hidden = !possible.includes(action);
      button.classList.toggle('main', action === possible[0] && ['play', 'get', 'install', 'update'].includes(action) && (action === 'play' || !this.recording));
      button.style.setProperty('order', possible.indexOf(action));
    }
    if (focused?.[1].hidden) this.buttons.find(([action]) => action === possible[0])[1].focus();
  }

  fail(text) {
    explain(this.error, text);
  }
}

const runOf = ({ track, begun }) => `${track} ${begun.toDateString()}`;

/** The heading of a day's recordings. */
class Day {
  constructor({ day }) {
    this.root = element('li', { class: 'day' }, element('h3', {}, day));
  }

  update() {}
}

/** The packages by name, then the recordings, the newest first. */
function inOrder(titles) {
  const begun = new Map(titles.map((title) => [title, recordingOf(title.name)?.begun.getTime() ?? Number.MAX_SAFE_INTEGER]));
  return titles.toSorted((a, b) => begun.get(b) - begun.get(a));
}

/** The titles, with a heading before the first recording of each day. */
function withDays(titles) {
  const items = [];
  let last = null;
  for (const title of titles) {
    const recording = recordingOf(title.name);
    const day = recording && dayOf(recording);
    if (day !== last) items.push({ day });
    items.push(title);
    last = day;
  }
  return items;
}

export class Titles {
  /** `act` does what a button says; `place` says where a package is that is here, as far as it is known. */
  constructor({ jobs, names, act, place }) {
    Object.assign(this, { jobs, names, act, place, library: null, only: 'all', unfolded: new Set(), folded: new Map() });
    this.at = (id) => document.getElementById(id);
    // What was sent may have the name of a package, or of what another node has sent.
    const isFirst = (title) => this.library.titles.find(({ name }) => name === title.name) === title;
    const key = (title) => (isFirst(title) ? title.name : `${title.name}@${title.versions[0].version}`);
    this.list = new List(this.at('titles'), (item) => (item.day ? `\n${item.day}` : key(item)), (item) => (item.day ? new Day(item) : new Card(item, this)));
    this.track = this.at('track');
    this.track.addEventListener('change', () => this.show(this.library));
    this.at('search').addEventListener('input', () => this.show(this.library));
    for (const only of ['all', 'here']) {
      this.at(`show-${only}`).addEventListener('click', () => {
        this.only = only;
        this.show(this.library);
      });
    }
  }

  /** Who has a title, and who is getting it. */
  who({ versions }) {
    const have = [...new Set(versions.flatMap(({ peers }) => peers))];
    const getting = new Set(versions.flatMap(({ partial }) => partial).filter((id) => !have.includes(id)));
    const parts = [];
    if (have.length) parts.push(`${this.names.some(have)} ${have.length === 1 ? 'has' : 'have'} it`);
    else if (versions.some(isHere)) parts.push('Only you have it');
    if (getting.size) parts.push(`${this.names.some([...getting], 2)} ${getting.size === 1 ? 'is' : 'are'} getting it`);
    return parts.join(' · ');
  }

  /** The titles that the filters let through, in their order. */
  choose(library) {
    const wanted = this.wanted();
    const isWanted = ({ name, versions }) => (this.only === 'all' || versions.some(isHere))
      && (!this.track.value || recordingOf(name)?.track === this.track.value)
      && (!wanted || `${name} ${spoken(name)}`.toLowerCase().includes(wanted));
    const sorted = inOrder(library.titles.filter(isWanted));
    this.folded.clear();
    return wanted || this.track.value ? sorted : this.fold(sorted);
  }

  wanted() {
    return this.at('search').value.trim().toLowerCase();
  }

  show(library) {
    if (!library) return;
    this.library = library;
    this.offerTracks(library.titles);
    const found = this.choose(library);
    const here = library.titles.filter((title) => title.versions.some(isHere));
    for (const [only, text] of [['all', `All ${library.titles.length}`], ['here', `On this machine ${here.length}`]]) {
      write(this.at(`show-${only}`), text);
      this.at(`show-${only}`).setAttribute('aria-pressed', `${this.only === only}`);
    }
    this.list.show(withDays(found.slice(0, TITLES_MAX)));
    write(this.at('more'), found.length > TITLES_MAX ? `${many(found.length - TITLES_MAX, 'more title', 'more titles')}: search for its name.` : '');
    this.at('words').hidden = found.every(({ name }) => recordingOf(name));
    this.none(found, this.wanted());
  }

  /** The titles without a camera's earlier recordings of each day, which would bury the lessons. `folded` gets their numbers. */
  fold(titles) {
    const runs = new Map();
    for (const title of titles) {
      const recording = recordingOf(title.name);
      if (!recording || recording.title) continue;
      const key = runOf(recording);
      if (!runs.has(key)) runs.set(key, []);
      runs.get(key).push(title);
    }
    const hidden = new Set();
    for (const [key, [newest, ...earlier]] of runs) {
      if (earlier.length < UNFOLDED_MAX || this.unfolded.has(key)) continue;
      this.folded.set(newest, earlier.length);
      for (const title of earlier) hidden.add(title);
    }
    return titles.filter((title) => !hidden.has(title));
  }

  unfold(recording) {
    this.unfolded.add(runOf(recording));
    this.show(this.library);
  }

  /** Offers the tracks that have recordings as a filter, and gives each a colour. */
  offerTracks(titles) {
    const counts = new Map();
    for (const track of titles.map(({ name }) => recordingOf(name)?.track).filter(Boolean).sort()) counts.set(track, (counts.get(track) ?? 0) + 1);
    if (`${[...counts]}` === this.tracks) return;
    this.tracks = `${[...counts]}`;
    this.hues = new Map([...counts.keys()].map((track, index) => [track, 150 + index * 360 / counts.size]));
    const chosen = this.track.value;
    this.track.replaceChildren(new Option('All tracks', ''), ...[...counts].map(([track, count]) => new Option(`${track} (${count})`, track, false, track === chosen)));
    this.track.hidden = counts.size < 2 && !this.track.value;
  }

  /** What to do when there is nothing to see. */
  none(found, wanted) {
    const folder = this.library.roots[0]?.path ?? 'your folder';
    const reading = this.library.roots.some((root) => root.scanning);
    const unshared = this.library.roots.some((root) => root.unshared?.length);
    let text = '';
    if (found.length === 0 && wanted) text = `Nothing here is called “${wanted}”.`;
    else if (found.length === 0 && this.only === 'here') text = 'Nothing is on this machine yet: choose something under All, and click Get.';
    else if (found.length === 0 && reading) text = 'Your folders are being read: what is in them is shown in a moment.';
    else if (found.length === 0 && unshared) text = 'Nobody shares anything yet: choose below what you share of your folders.';
    else if (found.length === 0) text = `Nobody shares anything yet: put a folder with a game or anything else into ${folder}, and share it here.`;
    write(this.at('none'), text);
  }
}
