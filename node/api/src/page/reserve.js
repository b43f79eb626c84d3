// The jitter buffer of the player: how far behind the newest data it plays. Times are in seconds.
//
// Each arrival has a lag: the wall time minus the media time at which the buffer ended before it. A player that runs behind the
// wall clock by the largest recent lag just does not run dry, whether data comes steadily or in bursts. The reserve comes on top.

const RESERVE_MIN_S = 0.15;
const RESERVE_MAX_S = 3;
const STALL_STEP_S = 0.3;
/** The time in which the reserve loses half of what stalls have added. */
const HALF_LIFE_S = 120;
/**
 * A lag counts for this much time of flow. A silence adds at most `STEP_MAX_S` to that time, so a steady source soon makes up for
 * one delay, and of a source that delivers in bursts the longest of the last eight is remembered.
 */
const WINDOW_S = 2;
const STEP_MAX_S = 0.25;
/**
 * A stream begins with a burst of old data, back to its newest key frame, and its lags say nothing. The burst is over when the
 * media has not gained this much on the wall clock for this long.
 */
const OPENING_S = 0.4;

export class Reserve {
  constructor() {
    [this.added, this.addedAt] = [0, 0];
    this.restart();
  }

  /** Forgets the arrivals, for a stream with other times. The seconds that stalls have added stay. */
  restart() {
    [this.lags, this.gain, this.arrivedAt, this.flow] = [[], null, null, 0];
  }

  /** Whether the first lags have only just come. */
  isOpening() {
    return this.flow < 2 * OPENING_S;
  }

  seconds(now) {
    return RESERVE_MIN_S + this.added * 0.5 ** ((now - this.addedAt) / HALF_LIFE_S);
  }

  /** Notes that data has come for a buffer that ended at `before` (0 for a new one), and whether the player was waiting for it. */
  arrive(now, before, hasStalled) {
    const silence = now - (this.arrivedAt ?? now);
    const lag = now - before;
    this.arrivedAt = now;
    this.flow += Math.min(silence, STEP_MAX_S);
    if (this.lags.length === 0 && (!this.gain || lag < this.gain.lag - OPENING_S)) [this.gain, this.flow] = [{ at: now, lag }, 0];
    if (now - this.gain.at < OPENING_S || !before) return;
    // No reserve would bridge a longer silence, such as that of a source that restarts.
    if (hasStalled && silence < RESERVE_MAX_S && this.lags.length) {
      [this.added, this.addedAt] = [Math.min(2 * this.seconds(now) + STALL_STEP_S, RESERVE_MAX_S) - RESERVE_MIN_S, now];
    }
    this.lags = [...this.lags.filter(({ flow }) => this.flow - flow < WINDOW_S), { flow: this.flow, lag }];
  }

  /**
   * The media time that should be on the screen, if the buffer ends at `end`. `null` while only the opening burst has come: if the
   * source delivers in bursts, the player will need all of it.
   */
  position(now, end) {
    if (this.lags.length === 0) return null;
    return Math.min(now - Math.max(...this.lags.map(({ lag }) => lag)), end) - this.seconds(now);
  }
}
