// plugs.js COUNT USER PASSWORD HOST…: switches as Home Assistant discovers them, each with a will and the addresses of all servers.
// A line "NUMBER on|off|cut|boot" on the input presses a plug's button, cuts its power, or starts it at the first server.
const mqtt = require('mqtt');
const [count, username, password, ...hosts] = process.argv.slice(2);

class Plug {
  constructor(number) {
    this.name = `plug${number}`;
    this.state = 'OFF';
    this.boot();
  }

  boot() {
    const { name } = this, kept = { qos: 1, retain: true };
    this.cut();
    this.client = mqtt.connect({
      servers: hosts.map((host) => ({ host, port: 1883 })), clientId: name, username, password, keepalive: 4, connectTimeout: 1500, reconnectPeriod: 500,
      will: { topic: `${name}/up`, payload: 'offline', ...kept },
    });
    const config = { name, unique_id: name, state_topic: `${name}/state`, command_topic: `${name}/set`, availability_topic: `${name}/up` };
    this.client.publish(`homeassistant/switch/${name}/config`, JSON.stringify(config), kept);
    this.client.subscribe(`${name}/set`);
    this.client.on('connect', () => this.client.publish(`${name}/up`, 'online', kept).publish(`${name}/state`, this.state, kept));
    this.client.on('message', (_, payload) => this.set(`${payload}`)).on('error', () => {});
  }

  set(state) {
    this.state = state;
    this.client?.publish(`${this.name}/state`, state, { qos: 1, retain: true });
  }

  on() { this.set('ON'); }

  off() { this.set('OFF'); }

  cut() {
    this.client?.end(true);
    this.client = undefined;
  }
}

const plugs = Array.from({ length: count }, (_, number) => new Plug(number));
require('readline').createInterface({ input: process.stdin }).on('line', (line) => {
  const [number, action] = line.split(' ');
  plugs[number][action]();
});
