// One lesson, from Share to Stop. It outlives its sessions, so nobody has to choose the screen again, and the invitation stays,
// when the network or the node has been away.

import { Invitation, at, say, showTurnout } from './board.js';
import { Encoder, FRAME_MS, SAMPLE_RATE } from './encoder.js';
import { prove } from './proof.js';
import { Uplink, ask } from './uplink.js';

const AGAIN_MS = 1000;
const LOOK_MS = 2000;
/** The interval at which a running session is proven again. */
const PROOF_MS = 10000;
/** After this long without a new picture, from the source or at the node, the page no longer says that it shares. */
const STALL_MS = 3000;
/** A page that waited longer for its node, or at all for its name, would go on air when nobody expects it. */
const AWAY_MS = 120000;
export const TAKEN = 'Somebody else shares under this name. Choose another name, or try again later.';
export const REOPEN = location.protocol === 'https:' ? 'Reload this page.' : 'Run `banyan share` again.';
/** What ends a share for good, by the node's error code. After other errors the page begins a new session. */
export const REFUSALS = {
  already_published: TAKEN,
  conflict: TAKEN,
  taken_over: TAKEN,
  denied: `This page is no longer authorised. ${REOPEN}`,
  forbidden: 'This node may not share under this name.',
};

export class Share {
  /** `place` is what the node has said of the track; the first of `streams` has the video; `stopped` gets the last words. */
  constructor(secret, place, title, streams, hasSound, stopped) {
    Object.assign(this, { secret, place, streams, stopped, track: place.track, retryAt: 0, lookAt: 0, awaySince: null, isOver: false });
    Object.assign(this, { encoder: null, uplink: null, isProven: false, decodes: false, turnout: null, isMuted: false, lesson: { title } });
    // `watchedAt` is the address that the page showed when it last had viewers.
    Object.assign(this, { hadNetwork: false, watchedAt: '', hasMoved: false });
    this.show(streams[0]);
    const sounds = streams.filter((stream) => hasSound && stream.getAudioTracks().length);
    // If mixing fails, the encoder sends silence.
    if (sounds.length) this.mix().catch(() => {});
    at('mute').hidden = sounds.length === 0;
    this.mute(false);
    this.hide(false);
    this.invitation = new Invitation(this.track);
    showTurnout(null);
    say('Waiting for the first picture…');
    this.ticker = new Worker('share/ticker.js');
    this.ticker.onmessage = () => this.tick();
    this.ticker.postMessage(FRAME_MS);
  }

  /** Takes the pictures from `stream`. */
  show(stream) {
    const [source] = stream.getVideoTracks();
    this.source = source;
    at('preview').srcObject = new MediaStream([source]);
    at('preview').play().catch(() => {});
    source.addEventListener('ended', () => source === this.source && this.stop(''));
  }

  /** Goes on with another screen or window. Its sound is heard if the lesson has any. */
  change(stream) {
    const left = this.isOver ? stream : this.streams[0];
    left.getTracks().forEach((track) => track.stop());
    if (this.isOver) return;
    this.streams[0] = stream;
    this.show(stream);
    this.mute(this.isMuted);
    if (this.tap) this.connect(stream);
  }

  hide(isHidden) {
    this.isHidden = isHidden;
    at('preview').classList.toggle('dark', isHidden);
    at('hide').setAttribute('aria-pressed', isHidden);
    at('hide').textContent = isHidden ? 'Show' : 'Hide';
  }

  connect(stream) {
    if (stream.getAudioTracks().length === 0) return;
    const input = this.audio.createMediaStreamSource(stream);
    input.connect(this.tap);
    // Some browsers collect an input that nothing refers to.
    this.inputs.push(input);
  }

  async mix() {
    this.audio = new AudioContext({ sampleRate: SAMPLE_RATE });
    await this.audio.audioWorklet.addModule('share/tap.js');
    const tap = new AudioWorkletNode(this.audio, 'tap', { channelCount: 2, channelCountMode: 'explicit' });
    tap.port.onmessage = ({ data }) => this.encoder?.takeSound(data);
    [this.tap, this.inputs] = [tap, []];
    this.streams.forEach((stream) => this.connect(stream));
    // The tap writes silence. Some browsers run only the nodes that lead to an output.
    tap.connect(this.audio.destination);
  }

  mute(isMuted) {
    this.isMuted = isMuted;
    for (const track of this.streams.flatMap((stream) => stream.getAudioTracks())) track.enabled = !isMuted;
    at('mute').setAttribute('aria-pressed', isMuted);
    at('mute').textContent = isMuted ? 'Unmute' : 'Mute';
  }

  tick() {
    if (this.isOver || performance.now() < this.retryAt) return;
    // The wall clock also runs while the lid is closed.
    if (Date.now() - (this.awaySince ?? Date.now()) > AWAY_MS) {
      this.stop('Sharing was interrupted for two minutes, and has stopped.');
      return;
    }
    try {
      if (at('preview').videoWidth) {
        if (!this.uplink) this.beginSession();
        this.encoder.tick(this.isHidden);
      }
    } catch (error) {
      this.fail(error);
      return;
    }
    if (!this.isProven) return;
    say(...this.state());
    if (performance.now() >= this.lookAt) this.look();
  }

  beginSession() {
    const uplink = new Uplink(this.secret, this.track, this.lesson, (error) => this.fail(error));
    this.uplink = uplink;
    this.encoder = new Encoder(at('preview'), Boolean(this.audio), uplink, (error) => this.fail(error));
    this.keepProving(uplink);
  }

  /** A first proof that fails ends the share. A later one only warns: the next key frame may be good again. */
  async keepProving(uplink) {
    for (;;) {
      const decodes = await prove(uplink);
      if (uplink.isClosed) return;
      if (!decodes && !this.isProven) {
        this.stop('This browser makes video that viewers cannot play, so nothing is shared. Try another browser.');
        return;
      }
      [this.isProven, this.decodes, this.awaySince] = [true, decodes, null];
      await new Promise((done) => setTimeout(done, decodes ? PROOF_MS : AGAIN_MS));
    }
  }

  /** The words and the level of the state of a proven session. */
  state() {
    const { encoder, uplink, place } = this;
    const now = performance.now();
    if (uplink.backlog() > STALL_MS) return ['No picture reaches the node. Trying again…', 'harm'];
    if (now - encoder.encodedAt > STALL_MS) return ['The browser gives no picture at the moment.', 'harm'];
    if (!this.decodes) return ['Viewers cannot play this picture. Stop, and share again.', 'harm'];
    if (this.isOffline()) return ['The network is gone, so the class sees nothing. Sharing resumes when it is back.', 'harm'];
    if (this.turnout?.stalled && !this.turnout.viewers) return ['The picture reaches none of the viewers. Check the network.', 'harm'];
    if (this.hasMoved) return ['The network has changed, and nobody is watching. Show the class the new address.', 'doubt'];
    if (this.isHidden) return ['The class sees black. The lesson goes on.', 'doubt'];
    // Screens and tabs send nothing while they do not change. A window does, unless it is minimised.
    if (this.source.getSettings().displaySurface === 'window' && now - encoder.movedAt > STALL_MS) return ['The class sees a still picture. Is the shared window minimised?', 'doubt'];
    const isLocal = place.addresses.length === 0 && !this.turnout?.viewers;
    if (isLocal && !place.has_port) return ['The node has your picture, but nobody can watch yet.', 'doubt'];
    const isSlow = encoder.share < 0.5 || uplink.backlog() > AGAIN_MS;
    const notes = [isLocal && 'Only this machine can watch.', !this.audio && 'There is no sound.', this.isMuted && 'The sound is muted.', isSlow && 'The network is slow.'];
    return [['You are sharing.', ...notes].filter(Boolean).join(' '), isSlow || isLocal ? 'doubt' : 'well'];
  }

  /** Whether the node has lost its network during the lesson. One that never had any shares with its own machine. */
  isOffline() {
    return this.hadNetwork && !this.place.has_network;
  }

  /** Asks the node who watches and records, and for its addresses, which change when a laptop joins another network. */
  async look() {
    const { uplink } = this;
    this.lookAt = Infinity;
    const answers = [ask(this.secret, uplink.path), ask(this.secret, `sharing?track=${encodeURIComponent(this.track)}`)];
    const [turnout, place] = await Promise.all(answers).catch(() => [null, this.place]);
    this.lookAt = performance.now() + LOOK_MS;
    if (uplink.isClosed) return;
    this.hadNetwork ||= this.place.has_network;
    [this.turnout, this.place] = [turnout, place];
    showTurnout(turnout, this.isOffline());
    // The address stays on the page while the network is gone, because it will most likely work again.
    if (!turnout || this.isOffline()) return;
    this.lesson.invitation = turnout.invitation;
    this.invitation.update(place.addresses, place.wants_invitation ? turnout.invitation : null);
    if (turnout.viewers) this.watchedAt = this.invitation.address();
    this.hasMoved = Boolean(this.watchedAt) && place.addresses.length > 0 && !place.addresses.includes(this.watchedAt);
  }

  fail(error) {
    if (this.isOver) return;
    this.awaySince ??= this.uplink?.answeredAt ?? Date.now();
    this.endSession(true);
    this.retryAt = performance.now() + AGAIN_MS;
    if (REFUSALS[error.refusal]) this.stop(REFUSALS[error.refusal]);
    else say(`Interrupted: the class sees nothing. Trying again… (${error.message})`, 'harm');
  }

  endSession(isLost) {
    this.encoder?.close();
    this.uplink?.close(isLost);
    [this.encoder, this.uplink, this.isProven] = [null, null, false];
    showTurnout(null);
  }

  stop(words) {
    if (this.isOver) return;
    this.isOver = true;
    this.endSession(words !== '');
    this.ticker.terminate();
    this.audio?.close();
    this.streams.flatMap((stream) => stream.getTracks()).forEach((track) => track.stop());
    at('preview').srcObject = null;
    this.stopped(words);
  }
}
