// The page for sharing: gets a secret, captures a screen or a camera, and keeps a session with the node going.

import { showInvitation } from '../page/invite.js';
import { Encoder, FRAME_MS, SAMPLE_RATE, abilities } from './encoder.js';
import { Uplink, ask } from './uplink.js';

const AGAIN_MS = 1000;
/** A page that waited for the name would go on air when nobody expects it. */
const TAKEN = 'Somebody else shares under this name, so you are not sharing. Choose another name, or try again later.';
/** What ends a share for good, by the node's error code. After other errors the page begins a new session. */
const REFUSALS = {
  already_published: TAKEN,
  conflict: TAKEN,
  taken_over: TAKEN,
  denied: 'This page is no longer admitted. Open it anew.',
  forbidden: 'This node may not share under this name.',
  invalid_name: 'A name has letters, digits, dots, hyphens and slashes, and no spaces.',
};

const at = (id) => document.getElementById(id);
const show = (id) => ['login', 'choice', 'running'].forEach((part) => { at(part).hidden = part !== id; });
const say = (words) => { if (at('state').textContent !== words) at('state').textContent = words; };
const can = await abilities();
let [secret, share] = [sessionStorage.getItem('secret'), null];

/** A running share. It outlives its sessions, so nobody has to choose the screen again when the network has been away. */
class Share {
  constructor(track, streams) {
    Object.assign(this, { track, streams, retryAt: 0, encoder: null, uplink: null });
    at('preview').srcObject = new MediaStream(streams[0].getVideoTracks());
    at('preview').play().catch(() => {});
    streams[0].getVideoTracks()[0].addEventListener('ended', () => this.stop(''));
    const sounds = streams.filter((stream) => can.sound && stream.getAudioTracks().length);
    // If mixing fails, the encoder sends silence.
    if (sounds.length) this.mix(sounds).catch(() => {});
    this.ticker = new Worker('share/ticker.js');
    this.ticker.onmessage = () => this.tick();
    this.ticker.postMessage(FRAME_MS);
  }

  async mix(streams) {
    this.audio = new AudioContext({ sampleRate: SAMPLE_RATE });
    await this.audio.audioWorklet.addModule('share/tap.js');
    const tap = new AudioWorkletNode(this.audio, 'tap', { channelCount: 2, channelCountMode: 'explicit' });
    tap.port.onmessage = ({ data }) => this.encoder?.takeSound(data);
    this.inputs = streams.map((stream) => this.audio.createMediaStreamSource(stream));
    this.inputs.forEach((input) => input.connect(tap));
    // The tap writes silence. Some browsers run only the nodes that lead to an output.
    tap.connect(this.audio.destination);
  }

  tick() {
    if (share !== this || !at('preview').videoWidth || performance.now() < this.retryAt) return;
    try {
      this.uplink ??= new Uplink(secret, this.track, (error) => this.fail(error));
      this.encoder ??= new Encoder(at('preview'), Boolean(this.audio), this.uplink, (error) => this.fail(error));
      this.encoder.tick();
      if (this.uplink.number === 0) return;
      const isSlow = this.encoder.share < 0.5 || this.uplink.backlog() > AGAIN_MS;
      say(`You are sharing${this.audio ? '' : ', without sound'}.${isSlow ? ' The network is slow.' : ''}`);
    } catch (error) {
      this.fail(error);
    }
  }

  fail(error) {
    this.endSession();
    this.retryAt = performance.now() + AGAIN_MS;
    if (REFUSALS[error.refusal]) this.stop(REFUSALS[error.refusal]);
    else say(`Interrupted, trying again (${error.message})`);
  }

  endSession() {
    this.encoder?.close();
    this.uplink?.close();
    [this.encoder, this.uplink] = [null, null];
  }

  stop(words) {
    this.endSession();
    this.ticker.terminate();
    this.audio?.close();
    this.streams.flatMap((stream) => stream.getTracks()).forEach((track) => track.stop());
    [share, at('preview').srcObject] = [null, null];
    show('choice');
    say(words);
  }
}

/** Shares what `capture` gives. A microphone that is missing or refused is no obstacle. */
async function begin(capture) {
  const track = at('track').value.trim();
  try {
    const streams = [await capture()];
    if (at('microphone').checked && can.sound) streams.push(...await navigator.mediaDevices.getUserMedia({ audio: true }).then((stream) => [stream], () => []));
    share?.stop('');
    share = new Share(track, streams);
    // The browser's own "stop sharing" may have come while it asked for the microphone.
    if (streams[0].getVideoTracks()[0].readyState === 'ended') {
      share.stop('');
      return;
    }
  } catch (error) {
    say(error.name === 'NotAllowedError' ? 'The browser was not allowed to share.' : `Nothing to share: ${error.message}`);
    return;
  }
  show('running');
  const { address } = await ask(secret, 'sharing').catch(() => ({}));
  showInvitation(at('invitation'), track, address);
}

/** Tries the secret. On loopback it comes from `banyan share`; over HTTPS it is the key that the user types. */
async function enter(words) {
  try {
    const { track } = await ask(secret, 'sharing');
    sessionStorage.setItem('secret', secret);
    at('track').value = new URLSearchParams(location.search).get('track') ?? track;
    show('choice');
    say('');
  } catch (error) {
    say(error.refusal ? words : 'The node does not answer.');
  }
}

async function start() {
  const ticket = location.hash.slice(1);
  history.replaceState(null, '', location.pathname + location.search);
  if (!can.video || !navigator.mediaDevices) {
    say('This browser cannot share. It needs WebCodecs with H.264, as Chrome and Edge have.');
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
at('screen-button').hidden = !navigator.mediaDevices?.getDisplayMedia;
at('screen-button').addEventListener('click', () => begin(() => navigator.mediaDevices.getDisplayMedia({ video: { frameRate }, audio: true })));
at('camera-button').addEventListener('click', () => begin(() => navigator.mediaDevices.getUserMedia({ video: { frameRate, width: 1280, facingMode: 'environment' } })));
at('stop').addEventListener('click', () => share?.stop(''));
at('login').addEventListener('submit', (event) => {
  event.preventDefault();
  secret = at('key').value;
  enter('This is not the key.');
});
addEventListener('pagehide', () => share?.stop(''));
start();
