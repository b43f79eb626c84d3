// How far the members of a track are behind, and who holds it up.

import { element, shortId, trackPath, view } from './node.js';

const LISTED_MAX = 4;

/** A member's lag in objects and in time; empty if it is unknown. */
export function distance(member) {
  const { behind_objects: objects = null, behind_ms: ms } = member ?? {};
  if (objects === null) return '';
  if (objects === 0) return 'up to date';
  return `${objects} ${objects === 1 ? 'object' : 'objects'}, ${ms < 1000 ? `${ms} ms` : `${(ms / 1000).toFixed(1)} s`} behind`;
}

/** The same, after the reason if there is one. */
export const summary = (member) => [member?.reason, member?.reason && !member.behind_objects ? '' : distance(member)].filter(Boolean).join('; ');

/** Reads the lag beside the rest of the page: a frozen peer delays the answer, and must not delay the tree. */
export class Lags {
  constructor(list, tree) {
    Object.assign(this, { list, tree, track: null, reading: false });
  }

  async read(track) {
    if (track !== this.track) this.show(track, []);
    if (!track || this.reading) return;
    this.reading = true;
    const members = await view(trackPath(track, 'lag')).then((lag) => lag.members, () => []);
    this.reading = false;
    if (track === this.track) this.show(track, members);
  }

  show(track, members) {
    this.track = track;
    this.tree.showLag(new Map(members.map((member) => [member.peer_id, member])));
    const worst = members.toSorted((a, b) => b.holds_up - a.holds_up || b.behind_ms - a.behind_ms);
    const troubled = worst.filter((member) => member.reason);
    const line = (member) => element('li', { class: member.holds_up ? 'bad' : 'warn' },
      element('b', {}, member.label ?? shortId(member.peer_id)), `${member.holds_up ? ' holds up the track' : ''}: ${summary(member)}`);
    const lines = troubled.slice(0, LISTED_MAX).map(line);
    if (troubled.length > LISTED_MAX) lines.push(element('li', {}, `and ${troubled.length - LISTED_MAX} more`));
    const known = worst.filter((member) => member.behind_objects !== null);
    if (!troubled.length && known.length) {
      const last = known.find((member) => member.behind_objects);
      const all = known.length === members.length ? 'All members are' : `${known.length} of ${members.length} members report their lag, and are`;
      lines.push(element('li', {}, last ? `The slowest member is ${last.label ?? shortId(last.peer_id)}: ${distance(last)}` : `${all} up to date.`));
    }
    this.list.replaceChildren(...lines);
  }
}
