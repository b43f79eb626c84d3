// Reads the node again and again, and does what is clicked.

import { element } from '/page/node.js';
import { Folders } from './folders.js';
import { Jobs, isActive, percent, title } from './jobs.js';
import { Names, enter, explain, sentences, tell, view } from './node.js';
import { play, recordingPath } from './recordings.js';
import { recordingOf, spoken } from '/page/recorded.js';
import { Titles } from './titles.js';

// While something is under way, while nothing is, and while nobody looks: that keeps the page open.
const BUSY_MS = 500;
const CALM_MS = 2000;
const HIDDEN_MS = 60000;
const LIBRARY_MS = 2000;
const ROOM_MS = 5000;
/** Packages whose folders are asked for in one turn. */
const PLACES_MAX = 32;

const keyOf = (version) => `${version.package} ${version.here}`;
const at = (id) => document.getElementById(id);
const names = new Names();
const places = new Map();
const jobs = new Jobs((text) => { at('said').textContent = text; }, (job) => act('cancel', job));
const titles = new Titles({ jobs, names, act, place: (version) => places.get(keyOf(version)) });
const folders = new Folders(() => soon());
let [timer, running, again, over] = [0, false, false, false];
const read = { library: 0, room: 0 };
let libraryMs = LIBRARY_MS;
/** Takes the answer to the question that is open. */
let answer = () => {};

/** Does what a button says to a title, or asks first where something may be lost. */
async function act(action, { name, id }, version, card) {
  card?.fail('');
  try {
    if (action === 'play') play(name, version.package);
    else if (action === 'cancel') await tell(`/v1/library/jobs/${id ?? jobs.at(name)?.id}/cancel`);
    else {
      if (['remove', 'uninstall'].includes(action) && !await sure(action, name, version)) return;
      // An update is to whatever is newest then; all else is done to the version that was shown.
      jobs.begun(await tell(`/v1/library/${action}`, { package: action === 'update' ? name : version.package }));
    }
  } catch (error) {
    if (card) card.fail(sentences(error));
    else trouble(sentences(error));
  }
  soon();
}

/** Asks whether a package is to go, or what is installed of it. */
function sure(action, name, { peers }) {
  const remove = action === 'remove';
  const others = recordingOf(name) ? 'The copies on other machines stay.' : 'You can get it again from the others.';
  const again = peers.length ? others : 'Nobody else has it now: it would be gone.';
  const text = [remove && again, !recordingOf(name) && 'Files saved in its folder are kept, such as saved games.'];
  at('ask-text').replaceChildren(remove ? 'Remove ' : 'Uninstall ', element('b', { dir: 'auto' }, spoken(name)),
    remove ? ' from this machine? ' : '? ', text.filter(Boolean).join(' '));
  at('ask-yes').textContent = remove ? 'Remove it' : 'Uninstall it';
  at('ask').showModal();
  return new Promise((answered) => { answer = answered; });
}

function answered(isSure) {
  answer(isSure);
  at('ask').close();
}

async function readRoom() {
  const [status, { peers }] = await Promise.all([view('/v1/status'), view('/v1/peers')]);
  names.learn(peers);
  const others = peers.filter(({ state }) => state === 'alive' || state === 'suspect').length;
  const mesh = status.mesh === 'default' ? '' : ` of ${status.mesh}`;
  explain(at('room'), others ? `You and ${others} other ${others === 1 ? 'machine' : 'machines'}${mesh}`
    : 'No other machine yet: start `banyan run` on one in this network');
}

async function readPlaces(shown) {
  const here = shown.flatMap(({ name, versions }) => versions.map((version) => ({ ...version, name })))
    .filter((version) => ['complete', 'installed', 'damaged'].includes(version.here));
  const unknown = here.filter((version) => !places.has(keyOf(version))).slice(0, PLACES_MAX);
  await Promise.all(unknown.map(async (version) => {
    const place = await view(`/v1/library/packages/${version.package}`).catch(() => ({}));
    if (recordingOf(version.name)) place.recording = await view(recordingPath(version.package)).catch(() => null);
    places.set(keyOf(version), place);
  }));
}

async function readLibrary() {
  try {
    const library = await view('/v1/library');
    // Only what has a card is asked for. A new card's buttons depend on the answer, so it is drawn once that has come.
    await readPlaces(titles.choose(library));
    folders.show(library);
    titles.show(library);
  } catch (error) {
    if (error.code !== 'no_library') throw error;
    folders.first();
  }
}

async function readAll() {
  const now = performance.now();
  const due = (what, every) => {
    const is = read[what] === 0 || now - read[what] >= every;
    if (is) read[what] = now;
    return is;
  };
  if (due('room', ROOM_MS)) await readRoom();
  const found = await view('/v1/library/jobs').catch((error) => {
    if (error.code !== 'no_library') throw error;
    return { jobs: [] };
  });
  if (jobs.show(found.jobs)) read.library = 0;
  if (due('library', libraryMs)) {
    await readLibrary();
    // A large library is asked for less often.
    libraryMs = Math.max(LIBRARY_MS, 10 * (performance.now() - now));
  } else titles.show(titles.library);
  const first = found.jobs.find(isActive);
  document.title = first ? `${percent(first)} % · ${title(first)}` : 'Library – Banyan';
}

function trouble(text) {
  explain(at('trouble'), text);
}

async function turn() {
  if (running) {
    again = true;
    return;
  }
  running = true;
  try {
    await readAll();
    trouble('');
  } catch (error) {
    over = error.code === 'denied';
    trouble(error.code ? sentences(error) : 'The node does not answer; trying again. If it was restarted, run `banyan open` again.');
  }
  running = false;
  const wait = document.hidden && !jobs.active.length ? HIDDEN_MS : jobs.active.length ? BUSY_MS : CALM_MS;
  clearTimeout(timer);
  if (!over) timer = setTimeout(turn, again ? 0 : wait);
  again = false;
}

/** Reads everything at once. */
function soon() {
  read.library = 0;
  clearTimeout(timer);
  turn();
}

async function begin() {
  over = false;
  try {
    await enter();
    soon();
  } catch (error) {
    trouble(error.code ? sentences(error) : 'The node does not answer: run `banyan open` again.');
  }
}

at('ask-no').addEventListener('click', () => answered(false));
at('ask-yes').addEventListener('click', () => answered(true));
at('ask').addEventListener('cancel', () => answer(false));
document.addEventListener('visibilitychange', () => document.hidden || over || soon());
// An address that is opened in a tab which is here already changes only what is behind the #.
addEventListener('hashchange', begin);
begin();
