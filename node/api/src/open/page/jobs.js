// What is being done, with rate and time to go, and what has just ended.

import { bytes, duration, element, rate } from '/page/node.js';
import { List, explain, sentences, write } from './node.js';
import { recordingOf, spoken } from '/page/recorded.js';

const DONE_MS = 20000;
const SOURCES_MAX = 4;
const FETCHES = ['get', 'install', 'update'];

const DOING = { get: 'Getting', install: 'Installing', update: 'Updating', uninstall: 'Uninstalling', remove: 'Removing',
  verify: 'Checking', push: 'Pushing' };
const DONE = { get: 'is here', install: 'is installed', update: 'is up to date', uninstall: 'is no longer installed',
  remove: 'was removed', verify: 'is intact', push: 'was delivered' };
const PHASES = { manifest: 'fetching the file list', committing: 'moving it into place', unpacking: 'unpacks', removing: 'removes',
  checking: 'verifying', holding: 'waiting until the others have it too' };

export const isActive = ({ state }) => state === 'running' || state === 'waiting';
export const title = ({ name, version }) => (version && !recordingOf(name) ? `${name} ${version}` : spoken(name));
export const percent = ({ bytes: done, bytes_total: all }) => (all ? Math.min(100, Math.floor((100 * done) / all)) : 0);

/** A text in which numbers and their units stay together. */
const joined = (text) => text.replace(/(\d) (?=%|[kMGT]?B)/g, '$1\u00a0');

/** What is known of a job beside its numbers. */
function state(job) {
  if (job.state === 'waiting' && job.phase !== 'holding') return 'waiting for a machine that has it';
  return PHASES[job.phase] ?? '';
}

/** What has become of a job. */
function outcome(job) {
  if (job.state === 'done') return job.note ?? `${title(job)} ${DONE[job.kind]}`;
  return `${title(job)} ${job.state === 'cancelled' ? 'was cancelled' : 'failed'}`;
}

class Card {
  constructor(jobs) {
    const part = (name, kind) => element(name, { class: kind });
    this.jobs = jobs;
    this.name = part('h3', 'name');
    this.name.dir = 'auto';
    this.left = part('span', 'left');
    this.bar = element('progress', { max: '100' });
    this.facts = part('span', 'facts');
    this.from = part('p', 'from soft');
    this.error = element('p', { class: 'error' });
    this.button = element('button', { type: 'button' });
    this.button.addEventListener('click', () => jobs.act(this.job));
    this.discard = element('button', { type: 'button', title: 'Remove from the disk what was fetched' }, 'Discard');
    this.discard.addEventListener('click', () => jobs.discard(this.job));
    this.root = element('li', { class: 'job' }, element('div', { class: 'head' }, this.name, this.left), this.bar,
      element('div', { class: 'foot' }, element('div', {}, this.facts, this.from, this.error),
      element('div', { class: 'actions' }, this.discard, this.button)));
  }

  update(job) {
    this.job = job;
    const [active, named] = [isActive(job), title(job)];
    const moving = active && job.bytes_total > 0;
    write(this.name, active ? `${DOING[job.kind] ?? job.kind} ${named}` : outcome(job));
    write(this.left, active && job.eta_s !== null ? `${duration(Math.max(1, job.eta_s))} left` : '');
    this.bar.hidden = !active;
    if (moving) this.bar.value = percent(job);
    else this.bar.removeAttribute('value');
    this.bar.setAttribute('aria-label', `${DOING[job.kind] ?? job.kind} ${named}`);
    const facts = [moving && `${percent(job)} %`, moving && `${bytes(job.bytes)} of ${bytes(job.bytes_total)}`,
      this.jobs.active.length > 1 && job.rate > 0 && rate(job.rate), active && state(job)];
    write(this.facts, joined(facts.filter(Boolean).join(' · ')));
    const sending = active ? job.sources.filter((source) => source.rate > 0).sort((a, b) => b.rate - a.rate) : [];
    const from = sending.slice(0, SOURCES_MAX).map((source) => `${source.label ?? source.peer_id.slice(-8)} ${rate(source.rate)}`);
    if (sending.length > SOURCES_MAX) from.push(`${sending.length - SOURCES_MAX} more`);
    write(this.from, from.length ? joined(`${job.kind === 'push' ? 'To' : 'From'} ${from.join(', ')}`) : '');
    explain(this.error, job.state === 'failed' && job.error ? sentences(job.error) : '');
    write(this.button, active ? 'Cancel' : 'Close');
    this.button.setAttribute('aria-label', `${active ? 'Cancel' : 'Close'}: ${named}`);
    this.discard.hidden = job.state !== 'failed' || !FETCHES.includes(job.kind) || !job.sources.length;
    this.discard.setAttribute('aria-label', `Discard what was fetched: ${named}`);
    this.root.className = `job ${job.state}`;
  }
}

export class Jobs {
  /** `say` tells what has ended; `cancel` stops a job. */
  constructor(say, cancel) {
    Object.assign(this, { say, cancel, active: [], seen: new Set(), closed: new Set(), ended: new Map() });
    this.list = new List(document.getElementById('jobs'), (job) => job.id, () => new Card(this));
  }

  act(job) {
    if (isActive(job)) return this.cancel(job);
    this.closed.add(job.id);
    return this.show(this.all);
  }

  /** Removes what a download has left that failed. */
  discard(job) {
    this.closed.add(job.id);
    this.show(this.all);
    return this.cancel(job);
  }

  /** Whether anything has ended since the last time. */
  show(jobs) {
    this.all = jobs;
    this.active = jobs.filter(isActive);
    let ended = false;
    for (const job of jobs) {
      if (isActive(job)) this.seen.add(job.id);
      else if (this.seen.delete(job.id)) {
        this.ended.set(job.id, performance.now());
        this.say(job.error && job.state === 'failed' ? `${outcome(job)}. ${sentences(job.error)}` : outcome(job));
        ended = true;
      }
    }
    // What has ended while this page looked: a failure until it is closed, the rest for a while.
    const stays = (job) => this.ended.has(job.id) && !this.closed.has(job.id)
      && (job.state === 'failed' || performance.now() - this.ended.get(job.id) < DONE_MS);
    const shown = [...this.active, ...jobs.filter((job) => !isActive(job) && stays(job))];
    document.getElementById('now').hidden = shown.length === 0;
    const sum = this.active.reduce((all, job) => all + job.rate, 0);
    write(document.getElementById('now-title'), this.active.length ? 'Under way' : 'Just now');
    write(document.getElementById('now-rate'), sum > 0 ? rate(sum) : '');
    this.list.show(shown);
    return ended;
  }

  /** A job that this page has begun, which may end before it is looked at. */
  begun(job) {
    this.seen.add(job.id);
  }

  /** The job that is at a title. */
  at(name) {
    return this.active.find((job) => job.name === name);
  }
}
