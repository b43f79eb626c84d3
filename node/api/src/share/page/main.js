// The page for sharing: gets a secret, settles the name and the microphone, and captures a screen or a camera.

import { at, say, show } from './board.js';
import { FRAME_MS, abilities } from './encoder.js';
import { REFUSALS, REOPEN, Share, TAKEN } from './share.js';
import { ask, endClosed } from './uplink.js';

/** A microphone that was opened for a capture that does not follow is closed after this long. */
const READY_MS = 60000;

const can = await abilities();
let [secret, share, isBeginning] = [sessionStorage.getItem('secret'), null, false];
/** What is settled while the page waits for a second click: `{place, microphone, timer}`. */
let ready = null;

/** The nearest name that a track may have: `Französisch 7b` becomes `Franzosisch-7b`. */
function spell(name) {
  const plain = name.replaceAll('ß', 'ss').normalize('NFKD').replace(/\p{M}/gu, '');
  return plain.replace(/[^\w./-]+/g, '-').replace(/([./])\1+/g, '$1').replace(/^[./-]+|[./-]+$/g, '');
}

/** What the node says of the name in the field; or `null`, after saying why the name will not do. */
async function checkName() {
  const name = at('track').value.trim();
  let words = TAKEN;
  try {
    await endClosed(secret);
    // A browser drops a lone dot from a path.
    const place = await ask(secret, `sharing?track=${encodeURIComponent(name === '.' ? '' : name)}`);
    if (!place.is_taken) return place;
  } catch (error) {
    words = REFUSALS[error.refusal] ?? `The node does not answer. ${REOPEN}`;
    if (error.refusal === 'invalid_name') {
      at('track').value = spell(name);
      words = spell(name) ? `A name has only A to Z, digits and . _ - /. Click again to share as “${spell(name)}”.` : 'Give the lesson a name of A to Z and digits.';
    }
  }
  say(words, 'harm');
  at('track').focus();
  return null;
}

/** Settles all that could ask or fail behind the shared window. A microphone that is missing or refused is no obstacle. */
async function prepare() {
  const place = await checkName();
  if (!place) return;
  let microphone = null;
  if (at('microphone').checked && can.sound) {
    say('Answer the browser’s question about the microphone.');
    microphone = await navigator.mediaDevices.getUserMedia({ audio: true }).catch(() => null);
  }
  ready = { place, microphone, timer: setTimeout(unprepare, READY_MS) };
}

function unprepare() {
  clearTimeout(ready?.timer);
  ready?.microphone?.getTracks().forEach((track) => track.stop());
  ready = null;
}

/** Shares what `capture` gives. Capturing a screen `needsClick`: one that is only a few seconds old. */
async function begin(capture, needsClick) {
  const wasReady = Boolean(ready);
  if (!wasReady) await prepare();
  if (!ready) return;
  const { place, microphone, timer } = ready;
  const hasClick = navigator.userActivation?.isActive ?? true;
  clearTimeout(timer);
  try {
    say('Choose what to share.');
    const streams = [await capture(), microphone].filter(Boolean);
    ready = null;
    share = new Share(secret, place, at('lesson-title').value.trim(), streams, can.sound, (words) => {
      show('choice');
      say(words || 'Sharing has stopped. The class sees nothing.', words && 'harm');
    });
    show('running');
    if (location.protocol === 'https:') localStorage.setItem('track', place.track);
  } catch (error) {
    if (needsClick && !wasReady && ready && (!hasClick || error.name === 'InvalidStateError')) {
      ready.timer = setTimeout(unprepare, READY_MS);
      say('Now click “Share a screen or window” again.');
      return;
    }
    unprepare();
    say(error.name === 'NotAllowedError' ? 'The browser was not allowed to share.' : `Nothing to share: ${error.message}`, 'harm');
  }
}

function onClick(id, capture, needsClick) {
  at(id).addEventListener('click', async () => {
    if (isBeginning) return;
    isBeginning = true;
    await begin(capture, needsClick).finally(() => { isBeginning = false; });
  });
}

/** The name to begin with. Several teachers use one node over HTTPS, so there each browser has a name of its own. */
function defaultName(named) {
  if (location.protocol !== 'https:') return named;
  return localStorage.getItem('track') ?? `${named}-${1000 + crypto.getRandomValues(new Uint32Array(1))[0] % 9000}`;
}

/** Tries the secret. On loopback it comes from `banyan share`; over HTTPS it is the key that the user types. */
async function enter(words) {
  try {
    const { track } = await ask(secret, 'sharing');
    sessionStorage.setItem('secret', secret);
    at('track').value = new URLSearchParams(location.search).get('track') ?? defaultName(track);
    show('choice');
    say('');
  } catch (error) {
    say(error.refusal ? words : 'The node does not answer.', 'harm');
  }
}

async function start() {
  const ticket = location.hash.slice(1);
  history.replaceState(null, '', location.pathname + location.search);
  if (!can.video || !navigator.mediaDevices) {
    say('This browser cannot share. It needs WebCodecs with H.264, as Chrome, Edge and Firefox have.', 'harm');
  } else if (location.protocol === 'https:') {
    show('login');
    if (secret) await enter('');
  } else {
    const redeemed = ticket && await ask('', 'session', { method: 'POST', body: JSON.stringify({ ticket }) }).catch(() => null);
    secret = redeemed?.token ?? secret ?? '';
    await enter('This address has been used, or is too old. Run `banyan share` again.');
  }
}

const frameRate = 1000 / FRAME_MS;
const captureScreen = () => navigator.mediaDevices.getDisplayMedia({ video: { frameRate }, audio: true });
for (const id of ['screen-button', 'change']) at(id).hidden = !navigator.mediaDevices?.getDisplayMedia;
onClick('screen-button', captureScreen, true);
onClick('camera-button', () => navigator.mediaDevices.getUserMedia({ video: { frameRate, width: 1280, facingMode: 'environment' } }), false);
for (const id of ['track', 'microphone']) at(id).addEventListener('input', unprepare);
at('change').addEventListener('click', async () => {
  const running = share;
  // If the teacher chooses nothing, the class goes on seeing the same.
  const stream = await captureScreen().catch(() => null);
  if (stream) running.change(stream);
});
at('hide').addEventListener('click', () => share.hide(!share.isHidden));
at('mute').addEventListener('click', () => share.mute(!share.isMuted));
at('stop').addEventListener('click', () => share?.stop(''));
at('login').addEventListener('submit', (event) => {
  event.preventDefault();
  secret = at('key').value;
  enter('The key is wrong.');
});
addEventListener('pagehide', () => share?.stop(''));
start();
