// Plays what a browser reads by itself but takes through no media source: Matroska, Ogg and WAV.

import { PREFIX, element, trackPath, view } from './node.js';

const LOOK_MS = 500;

/** The number of a track's current publication; nothing while there is none, or the node does not answer. */
async function epochOf(track) {
  const { tracks } = await view('/v1/tracks').catch(() => ({ tracks: [] }));
  return tracks.find((one) => one.track === track && one.state === 'live')?.epoch;
}

/** A video or sound that the browser fetches from the track's address. */
export class DirectPlayer {
  constructor(screen, track) {
    this.track = track;
    const src = `${PREFIX}${trackPath(track, 'subscribe')}?framing=bytes&passive=true&from=newest`;
    this.video = element('video', { controls: '', playsinline: '', src });
    this.video.muted = true; // or the browser would not start it by itself
    // `autoplay` would wait for more than a live stream has. If this is refused, the viewer has the button.
    this.video.addEventListener('loadeddata', () => this.video.play().catch(() => {}));
    screen.replaceChildren(this.video);
  }

  /** Plays until the track ends or `signal` aborts, and calls `moved` while it goes on. */
  async play(name, signal, moved) {
    const { video } = this;
    let [epoch, time, played] = [await epochOf(this.track), 0, false];
    while (!signal.aborted) {
      await new Promise((done) => setTimeout(done, LOOK_MS));
      played ||= video.played.length > 0;
      if (video.error && !played) throw new Error(`the browser could not load or play this ${name}`);
      if (video.currentTime !== time || (played && video.paused && !video.ended && !video.error)) {
        time = video.currentTime;
        moved();
        continue;
      }
      // A source that restarts sends a new header, at which browsers stop.
      const now = await epochOf(this.track);
      if (now && (now !== epoch || video.error || video.ended)) {
        [epoch, time, played] = [now, 0, false];
        video.load();
      } else if (video.ended || video.error) return;
    }
  }

  close() {
    this.video.removeAttribute('src');
    this.video.load();
  }
}
