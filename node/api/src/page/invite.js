// The address of a track's page and its QR code, for a class to see.

import { PREFIX, element, view, watchPath } from './node.js';

const COPY = 'Copy the address';
const COPIED_MS = 2000;

const isLocal = /^(localhost|127\.[\d.]+|\[::1\])$/.test(location.hostname);
/** Not `null` if an invitation has led to this one track. Unless the port is anonymous, it is the invitation's code. */
export const only = new URLSearchParams(location.search).get('only');

/** Fills `place` for a page at `origin`. Without an origin no other device can watch. */
export function showInvitation(place, track, origin, query) {
  if (!origin) {
    place.replaceChildren(element('p', {}, 'Other devices cannot watch yet. Start a node with ', element('code', {}, 'banyan run --http 0.0.0.0:7070'),
      ' and set its ', element('code', {}, 'http-password'), '.'));
    return;
  }
  const address = origin + watchPath(track) + query;
  const code = element('img', { src: `${PREFIX}/page/qr.svg?${encodeURIComponent(address)}`, alt: 'The address as a QR code' });
  const parts = [origin, watchPath(track), query].filter(Boolean).map((text) => element('span', {}, text));
  const link = element('a', { href: address, target: '_blank' }, ...parts);
  const button = element('button', { type: 'button', 'aria-live': 'polite' }, COPY);
  button.addEventListener('click', async () => {
    button.textContent = await copy(link) ? 'Copied' : 'Press Ctrl+C';
    setTimeout(() => { button.textContent = COPY; }, COPIED_MS);
  });
  place.replaceChildren(code, element('p', {}, link), button);
}

/** Puts a link's address on the clipboard, or else leaves it selected. Pages without HTTPS have only the older way. */
async function copy(link) {
  try {
    await navigator.clipboard.writeText(link.href);
    return true;
  } catch {
    getSelection().selectAllChildren(link);
    return document.execCommand('copy');
  }
}

/** Fills `place` with this page's own address; or, if that works only on this machine, with one that the node names. */
export async function invite(place, track) {
  const query = only === null ? '' : `?only${only && `=${encodeURIComponent(only)}`}`;
  const named = () => view(`/live/${encodeURIComponent(track)}.seats${query}`).then(({ address }) => address, () => null);
  showInvitation(place, track, isLocal ? await named() : location.origin + PREFIX, query);
}
