// What is on, each with a small silent picture. Few play at a time, in turns: a browser has six connections to a node, and
// what is not looked at costs the mesh nothing.

import { PREFIX, element, watchPath } from './node.js';
import { Watch } from './watch.js';

const PLAYING_MAX = 2;
const TURN_MS = 5000;
const LOOK_MS = 1000;

/** A track in small: without sound, buttons or words. */
class Preview extends Watch {
  constructor(screen) {
    super({ root: element('div'), title: element('span'), sum: element('span'), screen });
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

  /** Ends it, and leaves the last picture. */
  freeze() {
    const picture = this.screen.querySelector('video, img');
    const [width, height] = [picture?.videoWidth || picture?.naturalWidth, picture?.videoHeight || picture?.naturalHeight];
    let still = this.screen.querySelector('canvas, pre');
    if (width) {
      still = element('canvas', { width: Math.min(width, 640), height: Math.round(Math.min(width, 640) * height / width) });
      still.getContext('2d').drawImage(picture, 0, 0, still.width, still.height);
    }
    this.close();
    if (still) this.screen.replaceChildren(still);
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
    const screen = element('div', { class: 'small', 'aria-hidden': 'true' });
    const item = element('li', {}, element('a', { href: PREFIX + watchPath(name) }, screen, element('span', { dir: 'auto' }, name)));
    const card = { name, item, preview: new Preview(screen), since: 0, plays: false };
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
      const hadTurn = waiting.length > 0 && performance.now() - card.since > TURN_MS;
      if (!card.plays || (isSeen(card) && !hadTurn)) continue;
      card.preview.freeze();
      card.plays = false;
    }
    const free = PLAYING_MAX - cards.filter(({ plays }) => plays).length;
    for (const card of waiting.slice(0, free)) this.play(card);
  }

  async play(card) {
    [card.plays, card.since] = [true, performance.now()];
    const { since } = card;
    await card.preview.open(card.name);
    // It has ended by itself, and may have another turn.
    if (card.since === since) card.plays = false;
  }
}
