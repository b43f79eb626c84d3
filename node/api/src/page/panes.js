// Tables and the feed of events.

import { began, bytes, duration, element, bitRate, rate, shortId, timeOfDay } from './node.js';
import { siteMap, trunks } from './sites.js';

const EVENTS_MAX = 300;
/** These events make room first, so that a night of routine does not push out a failure. */
const ROUTINE = ['link_up', 'link_down', 'bootstrap_failed', 'library_job', 'library_changed', 'child_joined', 'child_left'];
const TITLES_MAX = 500;
const CLIENTS_MAX = 500;
/** Fewer peers than this fit their pane, and need no filter. */
const FILTERED_MIN = 10;

/** Keeps the rows of a table in step with items, touching only what has changed. */
class Table {
  constructor(body, key, cells) {
    Object.assign(this, { body, key, cells, rows: new Map() });
  }

  show(items) {
    const rows = new Map();
    for (const item of items) {
      const key = this.key(item);
      const cells = this.cells(item);
      const row = this.rows.get(key) ?? { root: element('tr'), told: [] };
      cells.forEach(([content, kind = ''], index) => {
        const text = typeof content === 'string' ? content : content.textContent;
        if (row.told[index] === `${kind}|${text}`) return;
        row.told[index] = `${kind}|${text}`;
        const cell = element('td', kind ? { class: kind } : {}, content);
        cell.title = text;
        if (row.root.children[index]) row.root.children[index].replaceWith(cell);
        else row.root.append(cell);
      });
      rows.set(key, row);
    }
    this.rows = rows;
    const wanted = [...rows.values()].map((row) => row.root);
    if (wanted.length !== this.body.children.length || wanted.some((row, index) => this.body.children[index] !== row)) {
      this.body.replaceChildren(...wanted);
    }
  }
}

const STATES = { alive: 'good', live: 'good', suspect: 'warn', waiting: 'dim', dead: 'bad', left: 'dim', ended: 'dim' };
const isGone = ({ state }) => state === 'dead' || state === 'left';
const count = (number, one, many) => `${number} ${number === 1 ? one : many}`;
/** A node's place in a tree. The reason for a search is among the events: here it would push the figures out of the pane. */
const place = ({ role, state }) => (role === state ? role : `${role}, ${state.split(':')[0]}`);

export class Panes {
  constructor(choose) {
    const at = (id) => document.getElementById(id);
    this.at = at;
    const button = (track) => {
      const made = element('button', { type: 'button', 'data-track': track }, track);
      made.addEventListener('click', () => choose(track));
      return made;
    };
    this.tracksTable = new Table(at('tracks'), (track) => track.track,
      ({ track, state, members, here, rates }) => [
        [button(track)], this.away.has(track) ? ['offline', 'dim'] : [state, STATES[state] ?? ''], [`${members}`, 'n'],
        [here ? place(here) : '–', here ? '' : 'dim'],
        [rates ? bitRate(rates.bytes) : '', 'n'], [rates ? bitRate(rates.sent_bytes) : '', 'n'],
        [here?.needs_bytes_per_s ? bitRate(here.needs_bytes_per_s) : '', 'n'],
        [here ? `${here.missing}` : '', here?.missing ? 'n' : 'n dim'],
        [`${this.viewers[track] ?? ''}`, 'n of-video'],
      ]);
    this.peersTable = new Table(at('peers'), (peer) => peer.peer_id,
      (peer) => [
        [this.nameOf(peer.peer_id), peer.label ? '' : 'mono'], [peer.state, STATES[peer.state] ?? ''],
        [isGone(peer) ? '' : `${peer.capacity - peer.slots_free}/${peer.capacity}`, 'n'],
        [peer.rtt_ms === null ? '' : `${peer.rtt_ms.toFixed(1)} ms`, 'n'],
        [this.lastSeen.has(peer.peer_id) ? timeOfDay(this.lastSeen.get(peer.peer_id)) : '', 'of-gone'],
        [peer.addresses[0] ?? '', 'mono dim'], [this.siteOf.get(peer.peer_id) ?? '', 'of-sites'],
      ]);
    this.sitesTable = new Table(at('sites'), (site) => site.name,
      (site) => [[site.name, site.name === this.here ? 'good' : ''], [site.source, 'dim'], [`${site.members.length}`, 'n']]);
    this.trunksTable = new Table(at('trunks'), (trunk) => trunk.key,
      ({ from, to, copies, load, narrow }) => [
        [`${from} → ${to}`], [`${copies}`, 'n'], narrow ? ['too slow', 'n bad'] : [load ? bitRate(load) : '', 'n'],
      ]);
    this.camerasTable = new Table(at('cameras'), ([track]) => track,
      ([track, sends]) => [[button(track)], sends ? ['sending', 'n good'] : ['offline', 'n dim']]);
    this.recordersTable = new Table(at('recorders'), (recorder) => recorder.track,
      ({ track, file, trouble, written_bytes: written }) => [
        [track], file && !trouble ? ['recording', 'good'] : [trouble ? 'stalled' : 'waiting for the track', 'dim'], [bytes(written), 'n'],
      ]);
    this.viewers = {};
    this.away = new Set();
    this.siteOf = new Map();
    this.topicsTable = new Table(at('topics'), ([name]) => name, ([name, value, kind = '']) => [[name, 'dim'], [value, `n ${kind}`]]);
    this.clientsTable = new Table(at('clients'), (client) => client.id, (client) =>
      [[client.id], [client.user ?? '', 'dim'], [client.address ?? 'offline', client.connected ? 'mono' : 'dim'], [`${client.queued}`, 'n']]);
    this.titlesTable = new Table(at('titles'), (title) => `${title.name} ${title.version}`,
      (title) => [[title.name], [title.version], [bytes(title.bytes), 'n'], [`${title.peers}`, 'n'], [title.here ?? '', 'good']]);
    this.filter = at('peers-filter');
    this.filter.addEventListener('input', () => this.peersView && this.peers(this.peersView));
    this.names = new Map();
    this.lastSeen = new Map();
    // The problems that the feed has: the listed ones, and the number of the next one to end.
    this.noted = new Set();
    this.nextEnded = 0;
  }

  nameOf(id) {
    return this.names.get(id) ?? shortId(id);
  }

  status(status) {
    const label = status.label ?? shortId(status.peer_id);
    this.names.set(status.peer_id, label);
    this.at('name').textContent = label;
    document.title = `${status.problems.length ? `(${status.problems.length}) ` : ''}${label} – Banyan`;
    const started = began(status.uptime_s, this.started);
    if (status.uptime_s < this.uptime) this.nextEnded = 0;
    [this.started, this.uptime] = [started, status.uptime_s];
    const facts = { mesh: status.mesh, key: status.key === 'open' ? 'none, the mesh is open' : status.key, peers: status.peers, links: status.links,
      slots: `${status.capacity - status.slots_free}/${status.capacity} used`, up: duration(status.uptime_s),
      version: status.version };
    if (this.here) facts.site = this.here;
    if (status.uplink_bytes_per_s) facts.uplink = bitRate(status.uplink_bytes_per_s);
    this.viewers = Object.assign(Object.create(null), status.viewers);
    const viewers = Object.values(this.viewers).reduce((sum, some) => sum + some, 0);
    if (viewers) facts.viewers = viewers;
    document.body.classList.toggle('watched', viewers > 0);
    this.cameras(Object.entries(status.cameras ?? {}));
    this.recorders(status.recorders ?? []);
    this.at('facts').replaceChildren(...Object.entries(facts).map(([name, value]) =>
      element('div', {}, element('dt', {}, name), element('dd', {}, `${value}`))));
  }

  cameras(cameras) {
    document.querySelector('.cameras').hidden = cameras.length === 0;
    this.at('cameras-sum').textContent = `${cameras.filter(([, sends]) => sends).length} of ${cameras.length} sending`;
    this.camerasTable.show(cameras);
    this.away = new Set(cameras.filter(([, sends]) => !sends).map(([track]) => track));
  }

  recorders(recorders) {
    document.querySelector('.recorders').hidden = recorders.length === 0;
    this.recordersTable.show(recorders);
  }

  sites(sites) {
    this.siteOf = siteMap(sites);
    this.here = this.siteOf.size ? sites.here : null;
    document.body.classList.toggle('several-sites', this.siteOf.size > 0);
    this.at('sites-sum').textContent = `${sites.sites.length}`;
    this.sitesTable.show(sites.sites);
    const links = trunks(sites);
    this.trunksTable.show(links);
    this.at('trunks').parentElement.hidden = links.length === 0;
  }

  tracks(tracks, rates) {
    this.at('tracks-sum').textContent = tracks.length ? `${tracks.length}` : '';
    this.at('tracks-none').hidden = tracks.length > 0;
    this.at('tracks-table').hidden = tracks.length === 0;
    this.at('on').hidden = !tracks.some(({ state }) => state === 'live');
    document.querySelector('.rates').hidden = !tracks.some(({ here }) => here);
    this.tracksTable.show(tracks.map((track) => ({ ...track, rates: rates.get(track.track) })));
  }

  peers(peers) {
    this.peersView = peers;
    const gone = peers.filter((peer) => isGone(peer) && peer.since_s !== null);
    this.lastSeen = new Map(gone.map(({ peer_id: id, since_s: since }) => [id, began(since, this.lastSeen.get(id))]));
    document.body.classList.toggle('has-gone', gone.length > 0);
    const counts = new Map([[this.at('name').textContent, 1]]);
    for (const { label } of peers) counts.set(label, (counts.get(label) ?? 0) + 1);
    for (const { peer_id: id, label } of peers) {
      this.names.set(id, label && counts.get(label) > 1 ? `${label} (${shortId(id)})` : label ?? shortId(id));
    }
    const states = new Map();
    for (const { state } of peers) states.set(state, (states.get(state) ?? 0) + 1);
    this.at('peers-sum').textContent = [...states].map(([state, number]) => `${number} ${state}`).join(' · ') || 'none yet';
    const wanted = this.filter.value.trim().toLowerCase();
    const site = (peer) => this.siteOf.get(peer.peer_id) ?? '';
    const text = (peer) => [peer.label, peer.peer_id, peer.state, site(peer), ...peer.addresses].join(' ').toLowerCase();
    const rank = { dead: 0, suspect: 1, alive: 2, left: 3 };
    const compare = new Intl.Collator('en', { numeric: true }).compare;
    const shown = peers.filter((peer) => text(peer).includes(wanted)).sort((a, b) =>
      (rank[a.state] ?? 4) - (rank[b.state] ?? 4) || compare(site(a), site(b)) || compare(this.nameOf(a.peer_id), this.nameOf(b.peer_id)));
    this.peersTable.show(shown);
    this.at('peers').closest('.scroll').hidden = peers.length === 0;
    this.filter.hidden = peers.length < FILTERED_MIN && !wanted;
  }

  topics(view) {
    // The nodes keep streams to each other, and ask each other about viewers, also where no program uses topics.
    const uses = ['written', 'received', 'listeners', 'mqtt_clients', 'stored_values'];
    document.querySelector('.topics').hidden = !uses.some((name) => view[name]);
    this.topicsTable.show([
      ['Messages', `${view.written} written, ${view.received} received`],
      ['Gaps', `${view.gaps}, with ${count(view.missed, 'message', 'messages')}`],
      ['Listeners', `${view.listeners}, ${bytes(view.queued_bytes)} waiting`],
      ['MQTT clients', `${view.mqtt_clients}`],
      ['Other nodes', `${count(view.writers, 'writer', 'writers')}, ${count(view.readers, 'reader', 'readers')}`],
      ['Retained messages', `${view.stored_values} stored, ${view.cached_values} cached`],
      ['Requests', `${view.asked} sent, ${view.answered} answered`],
    ]);
  }

  clients(clients) {
    this.at('clients-table').hidden = !clients.length;
    this.clientsTable.show(clients.slice(0, CLIENTS_MAX));
  }

  library(library, jobs) {
    document.querySelector('.library').hidden = false;
    const titles = library.titles.flatMap(({ name, versions }) => versions.map((version) =>
      ({ ...version, name, peers: version.peers.length })));
    this.at('library-sum').textContent = count(titles.length, 'package', 'packages');
    this.titlesTable.show(titles.slice(0, TITLES_MAX));
    const now = jobs.filter((job) => ['running', 'waiting'].includes(job.state));
    this.at('jobs').replaceChildren(...now.map((job) => element('li', {},
      element('span', {}, `${job.kind} ${job.name}`),
      element('span', { class: 'dim' }, job.state === 'running' ? `${job.phase}, ${rate(job.rate)}` : job.state),
      element('progress', { max: `${job.bytes_total || 1}`, value: `${job.bytes}`, 'aria-label': `${job.kind} ${job.name}` }))));
  }

  event({ event, ...facts }) {
    if (event === 'peer_joined' && facts.label && !this.names.has(facts.peer_id)) this.names.set(facts.peer_id, facts.label);
    const [text, kind] = this.sentence(event, facts);
    this.note(text, ROUTINE.includes(event) ? 'routine' : kind, Math.min(this.started + facts.at_ms, Date.now()));
  }

  /** Adds the start of each problem to the feed, and its end. */
  history({ problems, ended = [] }) {
    const key = ({ kind, severity, subject }) => `${kind} ${severity} ${subject}`;
    const start = ({ severity, text, since_s: since }) =>
      this.note(`${severity === 'harm' ? 'error' : 'warning'}: ${text}`, severity === 'harm' ? 'bad' : 'warn', began(since));
    for (const problem of ended.filter(({ number }) => number >= this.nextEnded)) {
      if (!this.noted.delete(key(problem))) start(problem);
      this.note(`resolved after ${duration(problem.lasted_s)}: ${problem.text}`, 'good', began(problem.since_s - problem.lasted_s));
      this.nextEnded = problem.number + 1;
    }
    for (const problem of problems) if (!this.noted.has(key(problem))) start(problem);
    this.noted = new Set(problems.map(key));
  }

  /** Adds a line to the feed, which is sorted by time. */
  note(text, kind = '', ms = Date.now()) {
    const list = this.at('events');
    let older = list.firstElementChild;
    while (older && Number(older.dataset.ms) > ms) older = older.nextElementSibling;
    list.insertBefore(element('li', { class: kind, 'data-ms': ms }, element('time', {}, timeOfDay(ms)), element('span', {}, text)), older);
    if (list.children.length > EVENTS_MAX) {
      let least = list.lastElementChild;
      while (least && least.className !== 'routine') least = least.previousElementSibling;
      (least ?? list.lastElementChild).remove();
    }
    this.at('events-sum').textContent = `since ${list.lastElementChild.firstChild.textContent}`;
  }

  sentence(event, facts) {
    const peer = facts.peer_id && this.nameOf(facts.peer_id);
    const ms = (value) => `${value >= 10 ? Math.round(value) : value.toFixed(1)} ms`;
    const told = {
      peer_joined: () => [`${facts.label ?? peer} joined`, 'good'],
      peer_suspected: () => [`${peer} is not responding`, 'warn'],
      peer_refuted: () => [`${peer} is responding again`, ''],
      peer_lost: () => [`${peer} is gone`, 'bad'],
      peer_left: () => [`${peer} left`, ''],
      misbehaved: () => [`${peer} violated the protocol: ${facts.reason}`, 'bad'],
      link_up: () => [`link to ${peer} is up`, ''],
      link_down: () => [`link to ${peer} is down: ${facts.reason}`, ''],
      parent_changed: () => [`${facts.track}: parent changed to ${this.nameOf(facts.to)} at depth ${facts.depth} (${facts.reason})`, 'good'],
      parent_lost: () => [`${facts.track}: lost parent ${peer}: ${facts.reason}`, ''],
      peer_lied: () => [`${facts.track}: dropped parent ${peer}, which forwarded objects that the origin did not sign`, 'bad'],
      repaired: () => [`${facts.track}: repaired, objects flow again after ${ms(facts.gap_ms)} (${facts.reason})`, 'good'],
      stuck: () => [`${facts.track}: no parent: ${facts.reason}`, ''],
      child_shed: () => [`${facts.track}: child ${peer} was redirected to ${facts.to.map((to) => this.nameOf(to)).join(' or ') || 'others'}: ${facts.reason}`, ''],
      uplink_full: () => [`the uplink is full at ${bitRate(facts.bytes_per_s)}: ${facts.moved} children were redirected to other parents`, ''],
      slow_child: () => [`${facts.track}: the link of ${peer} is too slow to relay to others`, 'bad'],
      too_much: () => [`${facts.track}: the mesh cannot deliver ${bitRate(facts.bytes_per_s)} to every subscriber; it could deliver ${bitRate(facts.fits_bytes_per_s)}`, 'bad'],
      child_joined: () => [`${facts.track}: child ${peer} joined`, ''],
      child_left: () => [`${facts.track}: child ${peer} is gone: ${facts.reason}`, ''],
      origin_changed: () => [`${facts.track}: published by ${this.nameOf(facts.origin)}`, ''],
      gap: () => [`${facts.track}: ${facts.to - facts.from} objects are missing, from ${facts.from}`, 'bad'],
      bootstrap_failed: () => [`cannot reach ${facts.address}: ${facts.reason}`, ''],
      library_job: () => [`${facts.kind} ${facts.name}: ${facts.state}, ${facts.phase}`, ''],
      user: () => [`${facts.name}${facts.payload ? `: ${facts.payload}` : ''}`, ''],
      library_changed: () => [`the mesh offers ${count(facts.packages, 'package', 'packages')}`, ''],
      missed: () => [`${facts.events} events were missed here, or are no longer kept`, 'warn'],
    };
    return (told[event] ?? (() => [event, '']))();
  }
}
