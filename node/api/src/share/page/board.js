// What the teacher reads: the state, how many watch, whether the lesson is recorded, and the invitation.

import { showInvitation } from '../page/invite.js';

export const at = (id) => document.getElementById(id);
export const show = (id) => ['login', 'choice', 'running'].forEach((part) => { at(part).hidden = part !== id; });

function write(id, words, level = '') {
  if (at(id).textContent !== words) at(id).textContent = words;
  at(id).className = level;
}

/** Shows the state; `level` is `well`, `doubt` or `harm`. The title repeats it, because the tab is hidden during a lesson. */
export function say(words, level = '') {
  write('state', words, `notice ${level}`);
  const title = level ? words : 'Share';
  if (document.title !== title) document.title = title;
}

/** Shows what the node knows of viewers and recorders; nothing for `null`. A node that `isOffline` cannot count viewers. */
export function showTurnout(turnout, isOffline) {
  write('viewers', turnout && !isOffline ? `${turnout.unknown ? 'At least ' : ''}${turnout.viewers} watching` : '');
  if (!turnout) write('recorded', '');
  else if (turnout.recording && turnout.missing_s) write('recorded', `● Recorded, but ${turnout.missing_s} s are missing`, 'harm');
  else if (turnout.recording) write('recorded', '● Recorded', 'on');
  else if (turnout.failing) write('recorded', 'Recording fails', 'harm');
  else write('recorded', turnout.unknown ? 'No recording known' : 'Not recorded');
}

/** The QR code of one lesson, and the choice among the node's addresses. */
export class Invitation {
  constructor(track) {
    Object.assign(this, { track, shown: null, code: null });
    at('invitation').replaceChildren();
    at('others').hidden = true;
    at('once').hidden = true;
    at('address').onchange = () => this.draw();
  }

  /** `code` opens the lesson without the port's password; `null` if the port has none. */
  update(addresses, code) {
    if (`${addresses} ${code}` === this.shown) return;
    [this.shown, this.code] = [`${addresses} ${code}`, code];
    at('once').hidden = !code;
    // An address by which this browser has reached the node from another machine is proven.
    const proven = addresses.find((address) => new URL(address).hostname === location.hostname);
    const chosen = [at('address').value, proven].find((address) => addresses.includes(address)) ?? addresses[0];
    at('address').replaceChildren(...addresses.map((address) => new Option(new URL(address).host, address, false, address === chosen)));
    at('others').hidden = addresses.length < 2;
    this.draw();
  }

  /** The origin that the class is shown; empty if there is none. */
  address() {
    return at('address').value;
  }

  draw() {
    showInvitation(at('invitation'), this.track, this.address(), this.code ? `?only=${this.code}` : '?only');
  }
}
