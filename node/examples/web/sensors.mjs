// Writes two values, then prints all temperatures of the mesh, through restarts of the node. It needs Node.js 26, and no package:
//
//   node sensors.mjs                                                            on the machine's socket
//   BANYAN_URL=http://localhost:7070 BANYAN_TOKEN=… node sensors.mjs            on an HTTP port

import { existsSync } from 'node:fs';
import http from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

const { BANYAN_URL, BANYAN_TOKEN, BANYAN_SOCKET, BANYAN_MESH, XDG_RUNTIME_DIR } = process.env;

/** The socket of the user's own node, or else that of the service. */
function findSocket() {
  const name = `${BANYAN_MESH || 'default'}.sock`;
  const runtime = [XDG_RUNTIME_DIR, `/run/user/${process.geteuid()}`].find((folder) => folder && existsSync(folder));
  const own = runtime ? `${runtime}/banyan/${name}` : `/tmp/banyan-${process.geteuid()}/${name}`;
  return existsSync(own) ? own : `/run/banyan/${name}`;
}

class Refusal extends Error {}

async function request(method, path, headers, body) {
  const socketPath = BANYAN_URL ? undefined : BANYAN_SOCKET || findSocket();
  if (BANYAN_TOKEN) headers = { ...headers, authorization: `Bearer ${BANYAN_TOKEN}` };
  const response = await new Promise((resolve, reject) => {
    // A stream has a heartbeat, so silence means that the node is gone.
    const sent = http.request(new URL(path, BANYAN_URL || 'http://banyan'), { method, headers, socketPath, timeout: 30_000 });
    sent.on('response', resolve).on('error', reject).on('timeout', () => sent.destroy()).end(body);
  });
  // The node is stopping or busy, or a proxy cannot reach it.
  if (response.statusCode >= 500) throw new Error(`status ${response.resume().statusCode}`);
  if (response.statusCode !== 200) throw new Refusal((await json(response)).data.message);
  return response;
}

/** The events of a track or of topics. After a broken connection it goes on behind the last whole one. */
async function* events(path) {
  for (let position = ''; ; await sleep(1000)) {
    try {
      const response = await request('GET', path, { accept: 'text/event-stream', 'last-event-id': position });
      let rest = '';
      for await (const chunk of response.setEncoding('utf8')) {
        const blocks = (rest + chunk).split('\n\n');
        rest = blocks.pop();
        for (const block of blocks) {
          const fields = Object.fromEntries(block.split('\n').map((line) => line.split(/: (.*)/s)));
          position = fields.id ?? position;
          if (fields.data) yield [fields.event, JSON.parse(fields.data).data];
        }
      }
    } catch (error) {
      if (error instanceof Refusal) throw error;
    }
  }
}

const messages = [
  { topic: 'sensors/kitchen/temperature', payload: '21.5', retain: true },
  { topic: 'sensors/cellar/temperature', payload: '12.0', retain: true },
];
await json(await request('POST', '/v1/topics', {}, JSON.stringify({ messages })));

for await (const [name, data] of events('/v1/topics?filter=sensors/+/temperature')) {
  if (name === 'message') console.log(`${data.topic} = ${data.payload}`);
  if (name === 'gap') console.error(`messages of ${data.writer.label} ${data.doubt ? 'may be' : 'are'} missing`);
}
