// Talks to the node that served this page.

/** The path that a proxy has put before the node's routes; mostly none. */
export const PREFIX = new URL('..', import.meta.url).pathname.slice(0, -1);

/** The view of a route; throws what the node says is wrong. */
export async function view(path) {
  const response = await fetch(PREFIX + path, { headers: { accept: 'application/json' }, signal: AbortSignal.timeout(10000) });
  const { data } = await response.json();
  if (!response.ok) throw Object.assign(new Error(data.message), data);
  return data;
}

/** The path of a track's route. */
export const trackPath = (track, action) => `/v1/tracks/${encodeURIComponent(track)}/${action}`;

/** The path of a track as players get it: mp4, ts or m3u8. */
export const livePath = (track, form) => `${PREFIX}/live/${encodeURIComponent(track)}.${form}`;

/** The path of a track's page. Browsers would remove a `.` between slashes. */
export const watchPath = (track) => `/watch/${track.split('/').includes('.') ? encodeURIComponent(track) : track}`;

const KINDS = ['peer_joined', 'peer_suspected', 'peer_refuted', 'peer_lost', 'peer_left', 'misbehaved', 'link_up', 'link_down',
  'parent_changed', 'parent_lost', 'peer_lied', 'repaired', 'stuck', 'child_shed', 'uplink_full', 'slow_child', 'too_much',
  'child_joined', 'child_left', 'origin_changed', 'gap',
  'bootstrap_failed', 'library_job', 'library_changed', 'user', 'missed'];

/**
 * Calls `take` with the events that the node has kept, and then with every new one. The browser connects anew by itself.
 * `opened` is called before the events of each connection, which may be to a node that has restarted.
 */
export function follow(take, opened, since = 'all') {
  const source = new EventSource(`${PREFIX}/v1/events?since=${since}`);
  source.addEventListener('open', opened);
  for (const kind of KINDS) {
    source.addEventListener(kind, (message) => {
      since = message.lastEventId;
      take(JSON.parse(message.data).data);
    });
  }
  // A page that is kept for the back button must not hold a connection.
  addEventListener('pagehide', () => {
    source.close();
    addEventListener('pageshow', () => follow(take, opened, since), { once: true });
  }, { once: true });
}

export const shortId = (id) => (id.length > 8 ? id.slice(-8) : id);

export function bytes(count) {
  const units = ['B', 'kB', 'MB', 'GB', 'TB'];
  let unit = 0;
  for (; count >= 999.5 && unit < units.length - 1; unit += 1) count /= 1000;
  return `${unit === 0 || count >= 100 ? Math.round(count) : count.toPrecision(count >= 10 ? 3 : 2)} ${units[unit]}`;
}

export const rate = (count) => `${bytes(count)}/s`;

/** Formats bytes per second as a bit rate, as the command line does. */
export function bitRate(count) {
  const units = ['bit/s', 'kbit/s', 'Mbit/s', 'Gbit/s', 'Tbit/s'];
  let [bits, unit] = [count * 8, 0];
  for (; bits >= 999.5 && unit < units.length - 1; unit += 1) bits /= 1000;
  return `${bits.toFixed(unit > 0 && bits < 9.95 ? 1 : 0)} ${units[unit]}`;
}

export function duration(seconds) {
  if (seconds < 60) return `${Math.round(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h ${Math.floor(seconds / 60) % 60} min`;
  return `${Math.floor(seconds / 86400)} d ${Math.floor(seconds / 3600) % 24} h`;
}

/** A local time of day, with the date if that is not today. */
export function timeOfDay(ms) {
  const then = new Date(ms);
  const time = then.toLocaleTimeString([], { hourCycle: 'h23' });
  return then.toDateString() === new Date().toDateString() ? time : `${then.toLocaleDateString([], { month: 'short', day: 'numeric' })} ${time}`;
}

/** When something began that is `seconds` old. Ages are whole seconds, so the `known` time stays unless it is clearly wrong. */
export function began(seconds, known) {
  const ms = Date.now() - seconds * 1000;
  return Math.abs(ms - known) < 3000 ? known : ms;
}

/** An element with text or children; text never becomes markup. */
export function element(name, attributes = {}, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.append(...children);
  return made;
}
