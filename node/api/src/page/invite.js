// The address of a track's page and its QR code, for a class to see.

import { PREFIX, element, view, watchPath } from './node.js';

const isLocal = /^(localhost|127\.[\d.]+|\[::1\])$/.test(location.hostname);
/** Not `null` if an invitation has led to this one track. On a port with a password it is the invitation's secret. */
export const only = new URLSearchParams(location.search).get('only');

/** Fills `place` for a page at `origin`. Without an origin no other device can watch. */
export function showInvitation(place, track, origin, query) {
  if (!origin) {
    place.replaceChildren(element('p', {}, 'Other devices cannot watch yet. Start a node with ', element('code', {}, 'banyan run --http 0.0.0.0:7070')));
    return;
  }
  const address = origin + watchPath(track) + query;
  const code = element('img', { src: `${PREFIX}/page/qr.svg?${encodeURIComponent(address)}`, alt: 'The address as a QR code' });
  place.replaceChildren(code, element('p', {}, element('a', { href: address, target: '_blank' }, address)));
}

/** Fills `place` with this page's own address; or, if that works only on this machine, with one that the node names. */
export async function invite(place, track) {
  const named = () => view(`/live/${encodeURIComponent(track)}.seats`).then(({ address }) => address, () => null);
  const query = only === null ? '' : `?only${only && `=${encodeURIComponent(only)}`}`;
  showInvitation(place, track, isLocal ? await named() : location.origin + PREFIX, query);
}
