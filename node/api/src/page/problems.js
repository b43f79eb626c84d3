// The node's list of problems, at the top of the page. The page judges nothing itself.

import { began, duration, element, timeOfDay } from './node.js';

const SHOWN_MAX = 8;

/** A text in which `commands` are set as code. */
const withCode = (text) => text.split('`').map((part, index) => (index % 2 ? element('code', {}, part) : part));

export class Problems {
  constructor(list, dot) {
    Object.assign(this, { list, dot, told: null, ages: [], starts: [] });
  }

  /** Shows the problems that the node lists, the worst first. `dead` is the number of dead peers. */
  show(problems, dead) {
    this.dot.className = `dot ${problems[0]?.severity ?? 'up'}`;
    const shown = problems.slice(0, SHOWN_MAX);
    // Only the ages change each second. New elements would end a selection, and be read aloud again.
    const told = JSON.stringify([problems.length, dead, shown.map(({ kind, text, remedy }) => [kind, text, remedy])]);
    if (told !== this.told) {
      this.told = told;
      this.ages = shown.map(() => element('span', { class: 'soft', 'aria-live': 'off' }));
      const items = shown.map(({ kind, severity, text, remedy }, index) => element('li', { class: `notice ${severity}`, 'data-kind': kind },
        element('b', {}, ...withCode(text)), this.ages[index], element('span', { class: 'remedy' }, '→ ', ...withCode(remedy))));
      if (problems.length > SHOWN_MAX) {
        items.push(element('li', { class: 'notice' }, element('span', {}, ...withCode(`and ${problems.length - SHOWN_MAX} more, which \`banyan status\` lists`))));
      }
      const well = dead ? `This node has no problem, but ${dead === 1 ? '1 peer is' : `${dead} peers are`} dead.` : 'All is well.';
      if (!problems.length) items.push(element('li', { class: dead ? 'notice' : 'notice well' }, well));
      this.list.replaceChildren(...items);
    }
    shown.forEach(({ kind, severity, since_s: since }, index) => {
      this.starts[index] = began(since, this.starts[index]);
      this.ages[index].textContent = `${severity === 'harm' ? 'error' : 'warning'} · ${kind} · since ${timeOfDay(this.starts[index])} (${duration(since)})`;
    });
  }

  /** Says why the node cannot be read. What it listed before is no longer known. */
  fail(why) {
    this.dot.className = 'dot down';
    if (why === this.told) return;
    this.told = why;
    this.list.replaceChildren(element('li', { class: 'notice harm' }, element('b', {}, why)));
  }
}
