// Draws a tree by level, and a long chain in rows; nodes glide to their new places when it changes.

import { summary } from './lag.js';
import { element, bitRate, shortId } from './node.js';
import { entering, siteMap } from './sites.js';

const GLIDE_MS = 160; // time constant
const MOVED_MS = 5000;
const GONE_MS = 600;
const ROWS_MAX = 6;
const PAD = { top: 26, bottom: 26, left: 44, right: 22 };
// With several sites: the room for their headings, between their boxes, and inside them.
const SITE = { head: 48, gap: 12, inset: 14 };
// A tree with more levels than this is deep: it gets all the height that it needs.
const LEVELS_FITTING = 8;
// A deep tree with at most this many nodes for each level is folded into rows.
const CHAIN_WIDTH_MAX = 6;
const ROW_HEIGHT = 48;
const PATH_NAMES_MAX = 12;

export const nameOf = (node) => node.label ?? shortId(node.peer_id);

/** The height that a tree needs: a band for each level, and more where many leaves stand in rows or sites have headings. */
function heightOf(nodes, sites) {
  const levels = Math.max(0, ...nodes.map((node) => node.depth ?? 0)) + (nodes.some((node) => !node.attached) ? 1 : 0);
  const band = levels > LEVELS_FITTING ? 64 : nodes.length > 24 ? 120 : 64;
  return { height: 76 + levels * band + (sites.sites.length > 1 ? 50 : 0), deep: levels > LEVELS_FITTING };
}

/**
 * The layout of a deep and narrow tree, or `null` for any other. It runs like a snake: to the right in one row, and to the left
 * in the next. Side branches come before the longest one, so that each stays close to its parent.
 */
function folded(nodes, origin, width) {
  const kids = new Map(nodes.map((node) => [node.peer_id, []]));
  for (const node of nodes) if (node.attached && node.peer_id !== origin) kids.get(node.parent)?.push(node.peer_id);
  if (!kids.has(origin)) return null;
  const walk = (id, depth) => {
    const branches = kids.get(id).toSorted().map((kid) => walk(kid, depth + 1)).sort((a, b) => a.length - b.length);
    return [{ id, depth }, ...branches.flat()];
  };
  const order = walk(origin, 0);
  const depth = Math.max(...order.map((one) => one.depth));
  if (depth <= LEVELS_FITTING || order.length > CHAIN_WIDTH_MAX * depth) return null;
  const inner = width - PAD.left - PAD.right;
  const letters = Math.min(Math.max(...nodes.map((node) => nameOf(node).length)), 18);
  const columns = Math.max(2, Math.floor(inner / Math.max(6.6 * letters + 14, 64)));
  const [places, names] = [new Map(), []];
  const put = (id, index, more) => {
    const [row, step] = [Math.floor(index / columns), index % columns];
    const x = PAD.left + ((row % 2 ? columns - 1 - step : step) + 0.5) * (inner / columns);
    places.set(id, { x, y: PAD.top + 6 + row * ROW_HEIGHT, ...more });
    return step === 0 && { y: places.get(id).y, arrow: row % 2 ? '←' : '→' };
  };
  order.forEach(({ id, depth: level }, index) => {
    const row = put(id, index, { leaf: kids.get(id).length === 0 });
    if (row) names.push({ y: row.y, text: `${row.arrow} ${level}` });
  });
  const loose = nodes.filter((node) => !places.has(node.peer_id));
  const below = names.length * columns;
  loose.forEach((node, index) => {
    const row = put(node.peer_id, below + index, { leaf: true, loose: true });
    if (row) names.push({ y: row.y, text: 'none', loose: true });
  });
  const height = names.at(-1).y + PAD.bottom;
  return { places, radius: 6, names, boxes: [], labelled: new Set(places.keys()), height, step: inner / columns };
}

/** The line from a parent to its child. In a folded tree, where nodes are `step` apart, it passes below those in between. */
function edgePath(parent, child, step) {
  const point = (x, y) => `${x.toFixed(1)} ${y.toFixed(1)}`;
  const passes = step && Math.abs(child.ty - parent.ty) < 1 && Math.abs(child.tx - parent.tx) > 1.5 * step;
  const middle = (child.y + parent.y) / 2 + (passes ? 26 : 0);
  return `M${point(parent.x, parent.y)}C${point(parent.x, middle)} ${point(child.x, middle)} ${point(child.x, child.y)}`;
}

/**
 * Where everyone goes: by depth from top to bottom, children below their parent. Leaves of one parent stand
 * in as many rows as it takes for all to fit. The view may be behind: whoever is not reached from the origin,
 * and whoever seems to be in a loop, stands in a level of its own. `siteOf` maps peers to sites; each site gets
 * a box, that of the origin in the middle.
 */
export function layout(nodes, origin, width, height, siteOf = new Map()) {
  const byId = new Map(nodes.map((node) => [node.peer_id, node]));
  const kids = new Map(nodes.map((node) => [node.peer_id, []]));
  for (const node of nodes) if (node.attached && node.parent && byId.has(node.parent)) kids.get(node.parent).push(node);
  const collator = new Intl.Collator('en', { numeric: true });
  for (const list of kids.values()) list.sort((a, b) => collator.compare(nameOf(a), nameOf(b)));
  // In the order of a walk from the origin; a peer is met once.
  const level = new Map();
  const order = [];
  if (byId.has(origin)) {
    level.set(origin, 0);
    order.push(origin);
    for (let at = 0; at < order.length; at += 1) {
      for (const kid of kids.get(order[at])) {
        if (level.has(kid.peer_id)) continue;
        level.set(kid.peer_id, level.get(order[at]) + 1);
        order.push(kid.peer_id);
      }
    }
  }
  const site = (id) => siteOf.get(id) ?? '';
  const fed = (id) => kids.get(id).filter((kid) => level.get(kid.peer_id) === level.get(id) + 1);
  const below = (id) => fed(id).filter((kid) => site(kid.peer_id) === site(id));
  // Where the tree enters each site.
  const entries = new Map();
  for (const id of order) {
    if (id === origin || site(byId.get(id).parent) !== site(id)) entries.set(site(id), [...entries.get(site(id)) ?? [], id]);
  }
  const sites = [...entries.keys()].slice(1).sort(collator.compare);
  if (order.length) sites.splice(Math.floor(sites.length / 2), 0, site(origin));
  const boxed = sites.length > 1;
  const [top, inset] = boxed ? [PAD.top + SITE.head, SITE.inset] : [PAD.top, 0];
  const loose = nodes.filter((node) => !level.has(node.peer_id));
  const inner = width - PAD.left - PAD.right;
  const room = boxed ? Math.max(inner - sites.length * (2 * inset + SITE.gap) + SITE.gap, inner / 4) : inner;

  let [rows, unit, widths] = [1, 0, new Map()];
  const used = (name) => entries.get(name).reduce((sum, id) => sum + widths.get(id), 0);
  // A small site needs room for its heading.
  const span = (name) => Math.max(used(name), boxed ? Math.max(...sites.map(used)) / 2 : 1);
  for (rows = 1; rows <= ROWS_MAX; rows += 1) {
    widths = new Map();
    for (const id of order.toReversed()) {
      const all = below(id);
      const leaves = all.filter((kid) => fed(kid.peer_id).length === 0).length;
      const relays = all.filter((kid) => fed(kid.peer_id).length > 0);
      widths.set(id, Math.max(1, Math.ceil(leaves / rows) + relays.reduce((sum, kid) => sum + widths.get(kid.peer_id), 0)));
    }
    unit = room / Math.max(sites.reduce((sum, name) => sum + span(name), 0), 1);
    if (unit >= 13 || rows === ROWS_MAX) break;
  }
  const depth = order.reduce((most, id) => Math.max(most, level.get(id)), 0);
  const levels = depth + (loose.length ? 1 : 0);
  const gap = (height - top - PAD.bottom - inset / 2) / Math.max(levels, 1);
  const rowGap = Math.min(13, (gap * 0.55) / rows);
  const places = new Map();
  const place = (id, left) => {
    const y = top + level.get(id) * gap;
    const all = below(id);
    const relays = all.filter((kid) => fed(kid.peer_id).length > 0);
    const leaves = all.filter((kid) => fed(kid.peer_id).length === 0);
    let at = left;
    const half = Math.ceil(relays.length / 2);
    const xs = [];
    const next = (kid) => {
      xs.push(place(kid.peer_id, at));
      at += widths.get(kid.peer_id) * unit;
    };
    relays.slice(0, half).forEach(next);
    const columns = Math.ceil(leaves.length / rows);
    leaves.forEach((kid, index) => {
      const [column, row] = [index % columns, Math.floor(index / columns)];
      // A short last row stands in the middle.
      const inRow = Math.min(columns, leaves.length - row * columns);
      const x = at + (column + 0.5 + (columns - inRow) / 2) * unit;
      places.set(kid.peer_id, { x, y: y + gap + row * rowGap, leaf: true });
      if (row === 0) xs.push(x);
    });
    at += columns * unit;
    relays.slice(half).forEach(next);
    const x = xs.length ? (Math.min(...xs) + Math.max(...xs)) / 2 : left + unit / 2;
    places.set(id, { x, y, leaf: fed(id).length === 0 });
    return x;
  };
  const boxes = [];
  let left = PAD.left;
  for (const name of sites) {
    let at = left + inset + ((span(name) - used(name)) * unit) / 2;
    for (const id of entries.get(name)) {
      place(id, at);
      at += widths.get(id) * unit;
    }
    const wide = span(name) * unit + 2 * inset;
    if (boxed) boxes.push({ name, x: left, width: wide });
    left += wide + SITE.gap;
  }
  const perRow = Math.max(1, Math.floor(inner / 26));
  loose.forEach((node, index) => {
    const inRow = Math.min(loose.length, perRow);
    const x = PAD.left + ((index % perRow) + 0.5) * (inner / inRow);
    places.set(node.peer_id, { x, y: top + (order.length ? depth + 1 : 0) * gap + Math.floor(index / perRow) * rowGap, leaf: true, loose: true });
  });
  const radius = unit >= 26 ? 7 : unit >= 18 ? 5.5 : unit >= 12 ? 4.5 : Math.max(2.4, unit * 0.38);
  const names = [];
  for (let at = 0; at <= depth && order.length; at += 1) names.push({ y: top + at * gap, text: at === 0 ? 'origin' : `${at}` });
  if (loose.length) names.push({ y: top + (order.length ? depth + 1 : 0) * gap, text: 'none', loose: true });
  return { places, radius, names, boxes, labelled: labelled(places, byId, rows > 1), depth, loose: loose.length };
}

/** Whose names fit: of each line of peers all or, where leaves are too many or stand in rows, its relays, or none. */
function labelled(places, byId, inRows) {
  const lines = new Map();
  for (const [id, at] of places) {
    const key = Math.round(at.y);
    if (!lines.has(key)) lines.set(key, []);
    lines.get(key).push({ id, ...at });
  }
  const fits = (line) => line.every((one, index) => index === 0
    || one.x - line[index - 1].x > 3.3 * (nameOf(byId.get(one.id)).length + nameOf(byId.get(line[index - 1].id)).length) + 8);
  const shown = new Set();
  const ys = [...lines.keys()].sort((a, b) => a - b);
  ys.forEach((y, index) => {
    const line = lines.get(y).sort((a, b) => a.x - b.x);
    const crowded = index + 1 < ys.length && ys[index + 1] - y < 20;
    const relays = line.filter((one) => !one.leaf);
    const fitting = !crowded && !inRows && fits(line) ? line : fits(relays) && relays.length && !crowded ? relays : [];
    for (const { id } of fitting) shown.add(id);
  });
  return shown;
}

const svg = (name, attributes = {}) => {
  const made = document.createElementNS('http://www.w3.org/2000/svg', name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return made;
};

// Only what differs is written: every write costs the browser a look at the style.
const set = (element, name, value) => {
  if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
};
const write = (element, text) => {
  if (element.textContent !== text) element.textContent = text;
};

export class Tree {
  constructor(canvas, picked) {
    this.canvas = canvas;
    this.details = picked;
    this.items = new Map();
    this.onPath = new Set();
    this.boxes = svg('g');
    this.siteOf = new Map();
    this.lag = new Map();
    this.levels = svg('g');
    this.edges = svg('g');
    this.nodes = svg('g');
    canvas.append(this.boxes, this.levels, this.edges, this.nodes);
    this.still = matchMedia('(prefers-reduced-motion: reduce)');
    this.moving = false;
    this.view = null;
    // Not at once, because a new width may change the height.
    new ResizeObserver(() => requestAnimationFrame(() => this.view && this.settle(true))).observe(canvas);
    canvas.addEventListener('keydown', (event) => this.onKey(event));
    canvas.addEventListener('click', (event) => this.pick(event.target.closest('.node')?.dataset.peer ?? null));
  }

  /** Shows a view; answers who has moved: `[{ node, from, to }]`. */
  show(view, self, sites) {
    const fresh = this.view?.track !== view.track;
    if (fresh) this.clear();
    this.view = view;
    this.self = self;
    this.sites = sites;
    this.siteOf = siteMap(sites);
    const moves = [];
    const names = new Map(view.nodes.map((node) => [node.peer_id, node]));
    for (const node of view.nodes) {
      const item = this.items.get(node.peer_id) ?? this.add(node);
      if (!fresh && item.node.parent !== node.parent && node.parent && item.known) {
        moves.push({ node, from: item.node.parent && this.items.get(item.node.parent)?.node, to: names.get(node.parent) });
        this.flash(item);
      }
      item.known = true;
      item.node = node;
    }
    for (const [id, item] of this.items) if (!names.has(id)) this.drop(id, item);
    this.settle(fresh);
    return moves;
  }

  /** Marks the members that are behind; `lag` maps peers to their lag. */
  showLag(lag) {
    this.lag = lag;
    if (this.view) this.pick(this.chosen);
  }

  clear() {
    for (const item of this.items.values()) {
      item.group.remove();
      item.edge.remove();
    }
    this.items.clear();
    this.chosen = null;
    this.view = null;
    this.levels.replaceChildren();
    this.boxes.replaceChildren();
    this.describe();
  }

  add(node) {
    const group = svg('g', { 'data-peer': node.peer_id });
    const [circle, halo, text] = [svg('circle'), svg('circle', { class: 'halo' }), svg('text')];
    group.append(halo, circle, text, svg('title'));
    const edge = svg('path', { class: 'edge' });
    this.nodes.append(group);
    this.edges.append(edge);
    const item = { node, group, circle, halo, text, edge, x: null };
    this.items.set(node.peer_id, item);
    return item;
  }

  drop(id, item) {
    this.items.delete(id);
    item.edge.remove();
    item.group.classList.add('gone');
    setTimeout(() => item.group.remove(), GONE_MS);
    if (this.chosen === id) this.pick(null);
  }

  flash(item) {
    clearTimeout(item.timer);
    item.moved = true;
    item.timer = setTimeout(() => {
      item.moved = false;
      this.dress(item);
    }, MOVED_MS);
  }

  /** Finds everyone's place and lets them glide there. */
  settle(at_once = false) {
    const { clientWidth: width } = this.canvas;
    if (!width) return;
    const chain = folded(this.view.nodes, this.view.origin, width);
    const wanted = chain ? { height: chain.height, deep: true } : heightOf(this.view.nodes, this.sites);
    this.canvas.classList.toggle('deep', wanted.deep);
    this.canvas.style.height = `${wanted.height}px`;
    const { clientHeight: height } = this.canvas;
    this.canvas.setAttribute('viewBox', `0 0 ${width} ${height}`);
    this.plan = chain ?? layout(this.view.nodes, this.view.origin, width, height, this.siteOf);
    this.boxes.replaceChildren(...this.plan.boxes.map((box) => this.box(box, height)));
    this.levels.replaceChildren(...this.plan.names.flatMap(({ y, text, loose }) => {
      const name = svg('text', { class: loose ? 'level-name loose' : 'level-name', x: 8, y: y + 3 });
      name.textContent = text;
      if (chain) return [name];
      return [svg('line', { class: 'level', x1: PAD.left, x2: width - (this.plan.boxes.length ? PAD.right : 8), y1: y, y2: y }), name];
    }));
    this.onPath = this.path;
    for (const [id, item] of this.items) {
      const place = this.plan.places.get(id);
      [item.tx, item.ty, item.leaf, item.loose] = [place.x, place.y, place.leaf, Boolean(place.loose)];
      if (item.x === null) {
        const parent = this.items.get(item.node.parent);
        const from = parent && parent.x !== null && !at_once ? parent : { x: place.x, y: place.y };
        [item.x, item.y] = [from.x, from.y];
      }
      if (at_once || this.still.matches) [item.x, item.y] = [item.tx, item.ty];
      this.dress(item);
    }
    this.describe();
    if (!this.moving) {
      this.moving = true;
      this.then = performance.now();
      requestAnimationFrame((now) => this.frame(now));
    }
  }

  /** The box of a site, headed by its name and by what enters it. */
  box({ name, x, width }, height) {
    const { text, narrow } = entering(this.sites, name);
    const group = svg('g', { class: narrow ? 'site narrow' : 'site', 'data-site': name });
    const line = (words, kind, y, letter) => {
      const made = svg('text', { class: kind, x: x + 10, y });
      const fit = Math.max(Math.floor((width - 16) / letter), 2);
      made.textContent = words.length > fit ? `${words.slice(0, fit - 1)}…` : words;
      return made;
    };
    const title = svg('title');
    title.textContent = `${name} ${text}`;
    group.append(svg('rect', { x, y: 8, width, height: height - 12, rx: 8 }), title,
      line(name || 'no site', 'site-name', 26, 7.2), line(text || (name === this.siteOf.get(this.view.origin) ? 'published here' : ''), 'site-link', 41, 6));
    return group;
  }

  dress(item) {
    const { node, group } = item;
    const big = node.role === 'origin' ? 3 : item.leaf ? 0 : 1.2;
    set(item.circle, 'r', this.plan.radius + big);
    set(item.halo, 'r', this.plan.radius + big + 3);
    const classes = ['node', node.attached ? node.role : 'loose'];
    if (node.peer_id === this.self) classes.push('self');
    if (item.moved) classes.push('moved');
    const lag = this.lag.get(node.peer_id);
    if (lag?.reason) classes.push(lag.holds_up ? 'holds' : 'behind');
    if (this.chosen === node.peer_id) classes.push('picked');
    set(group, 'class', classes.join(' '));
    set(group, 'data-parent', node.parent ?? '');
    const above = this.plan.step || (!item.leaf && node.role !== 'origin');
    const shown = this.plan.labelled.has(node.peer_id) || this.chosen === node.peer_id || lag?.holds_up;
    const name = nameOf(node);
    write(item.text, shown ? (name.length > 18 ? `${name.slice(0, 17)}…` : name) : '');
    set(item.text, 'y', above || node.role === 'origin' ? -(this.plan.radius + big + 5) : this.plan.radius + big + 13);
    write(group.lastChild, `${name} · ${node.role}${node.depth === null ? '' : ` · depth ${node.depth}`} · ${node.children}/${node.capacity}${this.lagOf(node)}`);
    const path = this.onPath.has(node.peer_id) ? ' path' : '';
    const far = this.siteOf.get(node.peer_id) !== this.siteOf.get(node.parent) ? ' far' : '';
    set(item.edge, 'class', `edge${far}${node.attached ? '' : ' loose'}${item.moved ? ' moved' : ''}${path}`);
  }

  lagOf(node) {
    const text = summary(this.lag.get(node.peer_id));
    return text && ` · ${text}`;
  }

  frame(now) {
    const share = 1 - Math.exp(-Math.min(now - this.then, 100) / GLIDE_MS);
    this.then = now;
    let moving = false;
    for (const item of this.items.values()) {
      const [dx, dy] = [item.tx - item.x, item.ty - item.y];
      const far = Math.abs(dx) + Math.abs(dy) > 0.3;
      [item.x, item.y] = far ? [item.x + dx * share, item.y + dy * share] : [item.tx, item.ty];
      item.stirred = far || !item.drawn || item.drawn !== `${item.tx} ${item.ty}`;
      item.drawn = far ? '' : `${item.tx} ${item.ty}`;
      if (item.stirred) item.group.setAttribute('transform', `translate(${item.x.toFixed(1)} ${item.y.toFixed(1)})`);
      moving ||= far;
    }
    for (const item of this.items.values()) {
      const parent = this.items.get(item.node.parent);
      if (!parent || item.loose) {
        item.edge.setAttribute('d', '');
      } else if (item.stirred || parent.stirred || item.drawnTo !== item.node.parent) {
        item.edge.setAttribute('d', edgePath(parent, item, this.plan.step));
        item.drawnTo = item.node.parent;
      }
    }
    this.moving = moving;
    if (moving) requestAnimationFrame((then) => this.frame(then));
  }

  /** From the chosen peer up to the origin. */
  get path() {
    const path = new Set();
    for (let id = this.chosen; id && !path.has(id) && this.items.has(id); id = this.items.get(id).node.parent) path.add(id);
    return path;
  }

  pick(id) {
    this.chosen = id;
    this.onPath = this.path;
    if (this.plan) for (const item of this.items.values()) this.dress(item);
    this.describe();
  }

  describe() {
    const item = this.items.get(this.chosen);
    if (!item) {
      this.details.textContent = this.view ? 'Select a node with the mouse or the arrow keys to see its path.' : '';
      return;
    }
    const { node } = item;
    const path = [...this.path].reverse().map((id) => nameOf(this.items.get(id).node));
    if (path.length > PATH_NAMES_MAX) path.splice(2, path.length - PATH_NAMES_MAX + 1, `(${path.length - PATH_NAMES_MAX + 1} more)`);
    const depth = node.attached ? `depth ${node.depth}` : 'not attached';
    const uplink = node.uplink_bytes_per_s ? ` · uplink ${bitRate(node.uplink_bytes_per_s)}` : '';
    const site = this.siteOf.has(node.peer_id) ? ` · in ${this.siteOf.get(node.peer_id)}` : '';
    const told = ` · ${node.role}${node.peer_id === this.self ? ', this node' : ''} · ${depth}${site} · ${node.children}/${node.capacity} slots used by this track${uplink}${this.lagOf(node)} · `;
    this.details.replaceChildren(element('b', {}, nameOf(node)), told, element('span', {}, path.join(' → ')), ' · ',
      element('code', {}, node.peer_id));
  }

  onKey(event) {
    if (!this.view || event.ctrlKey || event.metaKey || event.altKey) return;
    const shown = [...this.items.values()];
    const current = this.items.get(this.chosen);
    const kin = (parent) => shown.filter((item) => item.node.parent === parent).sort((a, b) => a.ty - b.ty || a.tx - b.tx);
    const beside = (step) => {
      const all = kin(current.node.parent);
      return all[(all.indexOf(current) + step + all.length) % all.length];
    };
    const first = this.items.get(this.view.origin) ?? shown[0];
    const targets = {
      Home: () => first,
      Escape: () => null,
      ArrowUp: () => (current ? this.items.get(current.node.parent) ?? current : first),
      ArrowDown: () => (current ? kin(current.node.peer_id)[0] ?? current : first),
      ArrowLeft: () => (current ? beside(-1) : first),
      ArrowRight: () => (current ? beside(1) : first),
    };
    if (!(event.key in targets)) return;
    event.preventDefault();
    this.pick(targets[event.key]()?.node.peer_id ?? null);
  }
}
