// What is on, each with a small silent picture. Few play at a time, in turns: a browser has six connections to a node, and
// what is not looked at costs the mesh nothing.

import { PREFIX, element, watchPath } from './node.js';
import { Watch } from './watch.js';

const PLAYING_MAX = 2;
/** A turn lasts this long from its first picture. A slow device or network may need longer than that to show one. */
const TURN_MS = 5000;
const PICTURE_WAIT_MS = 15000;
const LOOK_MS = 1000;

/** A track in small: without sound, buttons or words. */
class Preview extends Watch {
  /** The last picture of a turn lies in `frame`, over the screen, until the next turn has a picture. */
  constructor(frame) {
    super({ root: element('div'), title: element('span'), sum: element('span'), screen: element('div') });
    this.frame = frame;
    frame.append(this.screen);
  }

  media() {
    const player = super.media();
    player.video.controls = false;
    return player;
  }

  direct(...how) {
    const playing = super.direct(...how);
    this.player.video.controls = false;
    return playing;
  }

  text() {
    const take = super.text();
    this.screen.firstChild.removeAttribute('tabindex');
    return take;
  }

  /** The video or image on the screen with its width and height, if it has a picture. */
  picture() {
    const picture = this.screen.querySelector('video, img');
    const [width, height] = [picture?.videoWidth || picture?.naturalWidth, picture?.videoHeight || picture?.naturalHeight];
    return width ? { picture, width, height } : null;
  }

  /** Removes the picture of the last turn, if this turn shows something. Returns whether it does. */
  uncover() {
    const hasSomething = Boolean(this.picture() ?? this.screen.querySelector('pre, p')) || (this.player?.video.currentTime ?? 0) > 0;
    if (hasSomething) this.frame.querySelector('canvas')?.remove();
    return hasSomething;
  }

  /** Ends it, and leaves the last picture. */
  freeze() {
    const [{ picture, width, height }, text] = [this.picture() ?? {}, this.screen.querySelector('pre')];
    if (picture) {
      const still = element('canvas', { width: Math.min(width, 640), height: Math.round(Math.min(width, 640) * height / width) });
      still.getContext('2d').drawImage(picture, 0, 0, still.width, still.height);
      this.frame.replaceChildren(this.screen, still);
    }
    this.close();
    if (text) this.screen.replaceChildren(text);
  }
}

/** The cards of a list. Those in sight play in turns. */
export class Previews {
  constructor(list) {
    [this.list, this.cards] = [list, new Map()];
    this.sight = new IntersectionObserver((seen) => {
      for (const { target, isIntersecting } of seen) target.inSight = isIntersecting;
      this.turn();
    });
    this.calm = matchMedia('(prefers-reduced-motion: reduce)').matches || navigator.connection?.saveData;
    if (!this.calm) setInterval(() => this.turn(), LOOK_MS);
  }

  /** Shows these tracks, in this order. */
  show(names) {
    for (const [name, { item, preview }] of this.cards) {
      if (names.includes(name)) continue;
      preview.close();
      this.sight.unobserve(item);
      item.remove();
      this.cards.delete(name);
    }
    names.forEach((name, place) => {
      const { item } = this.cards.get(name) ?? this.add(name);
      if (this.list.children[place] !== item) this.list.insertBefore(item, this.list.children[place] ?? null);
    });
  }

  add(name) {
    const frame = element('div', { class: 'small', 'aria-hidden': 'true' });
    const item = element('li', {}, element('a', { href: PREFIX + watchPath(name) }, frame, element('span', { dir: 'auto' }, name)));
    const card = { name, item, preview: new Preview(frame), since: 0, shownAt: null, plays: false };
    this.cards.set(name, card);
    this.sight.observe(item);
    return card;
  }

  turn() {
    if (this.calm) return;
    const cards = [...this.cards.values()];
    const isSeen = ({ item }) => item.inSight && !document.hidden;
    const waiting = cards.filter((card) => !card.plays && isSeen(card)).sort((a, b) => a.since - b.since);
    for (const card of cards) {
      if (card.plays && card.preview.uncover()) card.shownAt ??= performance.now();
      const end = card.shownAt === null ? card.since + PICTURE_WAIT_MS : card.shownAt + TURN_MS;
      const hadTurn = waiting.length > 0 && performance.now() > end;
      if (!card.plays || (isSeen(card) && !hadTurn)) continue;
      card.preview.freeze();
      card.plays = false;
    }
    const free = PLAYING_MAX - cards.filter(({ plays }) => plays).length;
    for (const card of waiting.slice(0, free)) this.play(card);
  }

  async play(card) {
    [card.plays, card.since, card.shownAt] = [true, performance.now(), null];
    const { since } = card;
    await card.preview.open(card.name);
    // It has ended by itself, and may have another turn.
    if (card.since === since) card.plays = false;
  }
}
