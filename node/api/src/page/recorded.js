// What the name of a recording says, in words for people.

/** The track, the title and the beginning of a recording, by its name; `null` for another package. */
export function recordingOf(name) {
  const [, track, day, time, title] = name.match(/^([A-Za-z0-9-]+)_(\d{4}-\d\d-\d\d)_(\d\d-\d\d-\d\d)Z(?:-\d+)?(?: (.+))?$/s) ?? [];
  const begun = new Date(`${day}T${time?.replaceAll('-', ':')}Z`);
  return track && !Number.isNaN(begun.getTime()) ? { track, title, begun } : null;
}

const formats = {
  day: new Intl.DateTimeFormat([], { dateStyle: 'full' }),
  clock: new Intl.DateTimeFormat([], { timeStyle: 'short' }),
};
/** The day and the time of day of a recording, in the viewer's time zone. */
export const dayOf = ({ begun }) => formats.day.format(begun);
export const clockOf = ({ begun }) => formats.clock.format(begun);

/** A package's name for people. */
export function spoken(name) {
  const recording = recordingOf(name);
  return recording ? `${recording.title ?? recording.track}, ${dayOf(recording)}, ${clockOf(recording)}` : name;
}

/** A length as `45 min 12 s`. */
export function length(seconds) {
  const parts = [[Math.floor(seconds / 3600), 'h'], [Math.floor(seconds / 60) % 60, 'min'], [seconds % 60, 's']];
  return parts.filter(([count]) => count).map((pair) => pair.join(' ')).join(' ') || '0 s';
}
