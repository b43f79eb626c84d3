// The pages for viewers: a list of what is on, or one track, as large as the screen.

import { PREFIX, element, livePath, view } from './node.js';
import { Previews } from './previews.js';
import { Watch } from './watch.js';

const LIST_MS = 3000;
const AGAIN_MS = 2000;

const at = (id) => document.getElementById(id);
const pause = (ms) => new Promise((done) => setTimeout(done, ms));
const track = decodeURIComponent(location.pathname.slice(PREFIX.length).replace(/^\/watch\/?/, ''));

async function list() {
  at('list').hidden = false;
  const previews = new Previews(at('tracks'));
  for (;;) {
    try {
      const { tracks } = await view('/v1/tracks');
      const on = tracks.filter(({ state }) => state === 'live').map((one) => one.track);
      previews.show(on);
      at('none').hidden = on.length > 0;
    } catch {
      // The next look may succeed.
    }
    await pause(LIST_MS);
  }
}

/** Says only what matters to viewers. */
class Viewer extends Watch {
  count(length) {
    super.count(length);
    this.sum.textContent = this.leftOut;
    const video = this.screen.querySelector('video');
    at('sound').hidden = !video?.muted;
  }

  notice() {
    if (this.isQuietFor(AGAIN_MS)) this.sum.textContent = 'No picture at the moment';
  }
}

/** Where a browser has no media source it mostly plays HLS by itself. */
function playByItself(screen) {
  const video = element('video', { src: livePath(track, 'm3u8'), controls: '', autoplay: '', playsinline: '' });
  video.muted = true;
  video.addEventListener('error', () => setTimeout(() => video.load(), AGAIN_MS));
  screen.replaceChildren(video);
}

async function play() {
  const screen = at('screen');
  document.title = track;
  at('player').hidden = false;
  at('player-title').textContent = track;
  at('sound').addEventListener('click', () => {
    screen.querySelector('video').muted = false;
    at('sound').hidden = true;
  });
  at('full').addEventListener('click', () => {
    const video = screen.querySelector('video');
    if (document.fullscreenElement) document.exitFullscreen();
    else if (screen.requestFullscreen) screen.requestFullscreen();
    else video?.webkitEnterFullscreen?.();
  });
  if (!('MediaSource' in window)) {
    at('sound').hidden = false;
    playByItself(screen);
    return;
  }
  const viewer = new Viewer({ root: at('player'), title: at('player-title'), sum: at('player-sum'), screen });
  for (;;) {
    await viewer.open(track);
    await pause(AGAIN_MS);
  }
}

if (track) play();
else list();
