// The folders of this machine that are shared, and the first one, into which everything is fetched.

import { element } from '/page/node.js';
import { List, explain, home, sentences, tell, write } from './node.js';

const ROOTS = '/v1/library/roots';
const at = (id) => document.getElementById(id);

/** A path as people write or paste it: with ~, in quotes, or as an address of a file. */
export function path(text) {
  let found = text.trim().replace(/^(["'])(.*)\1$/, '$2');
  if (found.startsWith('file://')) {
    try {
      found = decodeURIComponent(new URL(found).pathname);
    } catch {
      // The node says what is wrong with it.
    }
  }
  return home() ? found.replace(/^~(?=\/|$)/, home()) : found;
}

/** A folder in a shared one that is not shared itself, until it is a package. */
class Offer {
  constructor(name, folder, folders) {
    const share = element('button', { type: 'button', 'aria-label': `Share ${name}` }, 'Share');
    share.addEventListener('click', () => folders.change('/v1/library/make', { path: `${folder.root.dataset.path}/${name}` }));
    this.root = element('li', {}, element('span', { dir: 'auto' }, name), share);
  }

  update() {}
}

class Folder {
  constructor(folders) {
    this.path = element('code', { class: 'where' });
    this.facts = element('span', { class: 'soft' });
    this.problems = element('ul', { class: 'problems' });
    this.unshared = element('ul', { class: 'unshared' });
    const stop = element('button', { type: 'button' }, 'Stop sharing');
    stop.addEventListener('click', () => folders.change(ROOTS, { path: this.root.dataset.path }, 'DELETE'));
    this.stop = stop;
    this.root = element('li', { class: 'folder' }, element('div', {}, this.path, ' ', this.facts, this.problems, this.unshared), stop);
    this.offers = new List(this.unshared, (name) => name, (name) => new Offer(name, this, folders));
  }

  update({ path: place, packages, scanning, read_only: readOnly, problems, unshared = [] }) {
    this.root.dataset.path = place;
    write(this.path, place);
    this.stop.setAttribute('aria-label', `Stop sharing ${place}`);
    const facts = [`${packages} ${packages === 1 ? 'package' : 'packages'}`, scanning && 'is being read', readOnly && `nothing is put here: ${readOnly}`];
    write(this.facts, facts.filter(Boolean).join(' · '));
    if (this.problems.children.length !== problems.length || problems.some((text, index) => this.problems.children[index].textContent !== text)) {
      this.problems.replaceChildren(...problems.map((text) => element('li', {}, text)));
    }
    this.offers.show(unshared);
  }
}

export class Folders {
  constructor(changed) {
    this.changed = changed;
    this.list = new List(at('folders'), (root) => root.path, () => new Folder(this));
    const submit = (name, more) => at(`${name}-form`).addEventListener('submit', async (event) => {
      event.preventDefault();
      const done = await this.change(ROOTS, { path: path(at(`${name}-path`).value), ...more }, 'POST', `${name}-error`);
      if (done) at(`${name}-path`).value = '';
    });
    submit('first', { create: true });
    submit('share', {});
  }

  async change(route, body, method = 'POST', told = 'share-error') {
    explain(at(told), '');
    try {
      await tell(route, body, method);
      this.changed();
      return true;
    } catch (error) {
      explain(at(told), sentences(error));
      return false;
    }
  }

  show({ roots }) {
    if (roots.length === 0) {
      this.first();
      return;
    }
    at('first').hidden = true;
    at('search').hidden = false;
    at('there').hidden = false;
    at('share').hidden = false;
    this.list.show(roots);
  }

  /** No folder is shared yet, so that nothing can be fetched, and nothing is known of what others have. */
  first() {
    if (!at('first').hidden) return;
    at('first').hidden = false;
    at('search').hidden = true;
    at('there').hidden = true;
    at('share').hidden = true;
    at('first-path').value = home() && `${home()}/Banyan`;
    at('first-path').focus();
  }
}
