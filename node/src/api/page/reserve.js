// The jitter buffer of the player: how far behind the newest data it plays. Times are in seconds.
//
// Each arrival has a lag: the wall time minus the media time at which the buffer ended before it. A player that runs behind the
// wall clock by the largest recent lag just does not run dry, whether data comes steadily or in bursts. The reserve comes on top.

const RESERVE_MIN_S = 0.15;
const RESERVE_MAX_S = 3;
const STALL_STEP_S = 0.3;
/** The time in which the reserve loses half of what stalls have added. */
const HALF_LIFE_S = 120;
const WINDOW_S = 2;
/** A stream begins with a burst of old data, back to its newest key frame. Lags in this time say nothing. */
const OPENING_S = 0.5;

export class Reserve {
  constructor() {
    [this.added, this.addedAt] = [0, 0];
    this.restart();
  }

  /** Forgets the arrivals, for a new start near the end of the data. The seconds that stalls have added stay. */
  restart() {
    [this.lags, this.openedAt] = [[], null];
  }

  isOpening(now) {
    return now - (this.openedAt ?? now) < OPENING_S;
  }

  seconds(now) {
    return RESERVE_MIN_S + this.added * 0.5 ** ((now - this.addedAt) / HALF_LIFE_S);
  }

  /** Notes that the end of the buffer has moved from `before` to `after`, and whether the player was waiting for that. */
  arrive(now, before, after, hasStalled) {
    this.openedAt ??= now;
    if (this.isOpening(now)) {
      this.lags = [{ at: now, lag: now - after }];
      return;
    }
    // No reserve would bridge a longer silence, such as that of a source that restarts.
    if (hasStalled && now - this.lags.at(-1).at < RESERVE_MAX_S) {
      [this.added, this.addedAt] = [Math.min(2 * this.seconds(now) + STALL_STEP_S, RESERVE_MAX_S) - RESERVE_MIN_S, now];
    }
    this.lags = [...this.lags.filter(({ at }) => now - at < WINDOW_S), { at: now, lag: now - before }];
  }

  /** The media time that should be on the screen, if the buffer ends at `end`. */
  position(now, end) {
    return Math.min(now - Math.max(...this.lags.map(({ lag }) => lag)), end) - this.seconds(now);
  }
}
