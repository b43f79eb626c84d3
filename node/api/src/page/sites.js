// Sites and the links between them. With a single site the page shows none of this.

import { bitRate } from './node.js';

/** The site of each peer; empty unless there are several sites. */
export const siteMap = ({ sites }) =>
  new Map(sites.length > 1 ? sites.flatMap(({ name, members }) => members.map(({ peer_id: id }) => [id, name])) : []);

/** The links between sites, each summed over its tracks, with the report if it is too slow. */
export function trunks({ links, narrow }) {
  const all = new Map();
  const between = (from, to) => {
    const key = JSON.stringify([from, to]);
    if (!all.has(key)) all.set(key, { key, from, to, tracks: 0, copies: 0, load: 0 });
    return all.get(key);
  };
  for (const { from, to, copies, bytes_per_s: load } of links) {
    const trunk = between(from, to);
    Object.assign(trunk, { tracks: trunk.tracks + 1, copies: trunk.copies + copies, load: trunk.load + (load ?? 0) });
  }
  for (const link of narrow) between(link.from, link.to).narrow = link;
  return [...all.values()];
}

/** What enters a site, in words, and whether a link to it is too slow. */
export function entering(sites, name) {
  const into = trunks(sites).filter(({ to }) => to === name);
  const narrow = into.find((trunk) => trunk.narrow)?.narrow;
  if (narrow) return { text: `too slow: ${bitRate(narrow.carries_bytes_per_s)} of ${bitRate(narrow.needs_bytes_per_s)}`, narrow: true };
  const [copies, load] = ['copies', 'load'].map((what) => into.reduce((sum, trunk) => sum + trunk[what], 0));
  const text = `${copies === 1 ? '1 copy enters' : `${copies} copies enter`}${load ? ` · ${bitRate(load)}` : ''}`;
  return { text: copies ? text : '', narrow: false };
}
