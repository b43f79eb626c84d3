//! The two sides of the comparison: simulated nodes, and a real mosquitto on a Unix socket.

use std::{
    collections::BTreeMap,
    fs,
    io::{Read, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Instant,
};

use banyan_mqtt::{Access, Acl, ConnectionId};
use banyan_testkit::{LIMIT, eventually, signal};
use banyan_topics::Config;
use mqtt_proto::v5::{self, Packet};

use crate::{
    kit::{connect, packets, publish},
    mesh::{Mesh, S},
};

/// Debian keeps the program outside the path of ordinary users.
const PROGRAMS: [&str; 2] = ["mosquitto", "/usr/sbin/mosquitto"];

pub(super) trait Broker {
    /// Opens a connection for `client`. An older one is left to the broker.
    fn open(&mut self, client: usize, node: usize);
    fn send(&mut self, client: usize, packet: &Packet);
    fn close(&mut self, client: usize);
    fn reload(&mut self, acl: &str);
    /// Restarts `node`, to which `clients` are connected.
    fn restart(&mut self, node: usize, clients: &[usize]);
    /// Cuts the power of `nodes`, to which `clients` are connected, and starts all but `off` again.
    fn kill(&mut self, nodes: &[usize], clients: &[usize], off: Option<usize>);
    /// Starts a node that is off.
    fn switch_on(&mut self, node: usize);
    /// Waits until the broker has acted on all that was sent, and returns what the clients have got.
    fn receive(&mut self) -> Vec<(usize, Packet)>;
}

pub(super) struct Nodes {
    pub(super) mesh: Mesh,
    links: BTreeMap<usize, (usize, ConnectionId)>,
}

impl Nodes {
    pub(super) fn start(seed: u64, count: usize, acl: &str) -> Self {
        let mut nodes = Self { mesh: Mesh::new(seed, count, Config::default()), links: BTreeMap::new() };
        nodes.reload(acl);
        nodes
    }
}

impl Broker for Nodes {
    fn open(&mut self, client: usize, node: usize) {
        let id = self.mesh.with(node, |own, now| {
            let id = own.server.accept(now, true);
            own.connections.insert(id, Vec::new());
            id
        });
        self.links.insert(client, (node, id.expect("the node runs")));
    }

    fn send(&mut self, client: usize, packet: &Packet) {
        let (node, id) = self.links[&client];
        self.mesh.with(node, |own, now| {
            own.server.handle_bytes(&mut own.topics, now, id, packet.encode().expect("it is small").as_ref());
            own.due.insert(id);
        });
    }

    fn close(&mut self, client: usize) {
        let (node, id) = self.links.remove(&client).expect("it is connected");
        self.mesh.with(node, |own, now| {
            own.connections.remove(&id);
            own.server.handle_closed(&mut own.topics, now, id);
        });
    }

    fn reload(&mut self, acl: &str) {
        let access = Access { acl: Some(Acl::parse(acl).expect("it is valid")), ..Access::default() };
        for node in 0..self.mesh.nodes.len() {
            self.mesh.with(node, |own, now| own.server.set_access(&mut own.topics, now, access.clone()));
        }
        self.mesh.access = access;
    }

    fn restart(&mut self, node: usize, clients: &[usize]) {
        self.links.retain(|client, _| !clients.contains(client));
        self.mesh.leave(node);
        self.mesh.start(node);
        self.mesh.run(S);
    }

    fn kill(&mut self, nodes: &[usize], clients: &[usize], off: Option<usize>) {
        // Like mosquitto's autosave, the copies of sessions lag behind.
        self.mesh.run(2 * S);
        self.links.retain(|client, _| !clients.contains(client));
        nodes.iter().for_each(|node| self.mesh.kill(*node));
        let outage = self.mesh.rng.u64(..8 * S);
        self.mesh.run(outage);
        nodes.iter().filter(|node| Some(**node) != off).for_each(|node| self.mesh.start(*node));
        self.mesh.run(12 * S);
    }

    fn switch_on(&mut self, node: usize) {
        self.mesh.start(node);
        self.mesh.run(12 * S);
    }

    fn receive(&mut self) -> Vec<(usize, Packet)> {
        self.mesh.run(S * 3 / 4);
        // A client may wait for its session, or for a node that is off.
        for _ in 0..10 {
            let nodes = self.mesh.nodes.iter().filter_map(|node| node.running.as_ref());
            if nodes.map(|own| own.server.clients()).sum::<usize>() < self.links.len() {
                self.mesh.run(S);
            }
        }
        let mut got = Vec::new();
        for (client, (node, id)) in &self.links {
            let own = self.mesh.nodes[*node].running.as_mut().expect("the node runs");
            // A client that is thrown out shows as a difference.
            let bytes = own.connections.get_mut(id).map(std::mem::take).or_else(|| own.closed.remove(id));
            let bytes = bytes.unwrap_or_default();
            got.extend(packets(&bytes).into_iter().map(|packet| (*client, packet)));
        }
        got
    }
}

pub(super) struct Mosquitto {
    process: Child,
    folder: PathBuf,
    links: BTreeMap<usize, UnixStream>,
    /// Connections that are being taken over.
    replaced: Vec<UnixStream>,
    reloads: usize,
}

impl Mosquitto {
    fn program() -> Option<&'static str> {
        PROGRAMS.into_iter().find(|program| Command::new(program).arg("-h").output().is_ok())
    }

    pub(super) fn is_installed() -> bool {
        Self::program().is_some()
    }

    pub(super) fn start(seed: u64, acl: &str) -> Self {
        let folder = std::env::temp_dir().join(format!("banyan-differential-{}-{seed}", std::process::id()));
        fs::create_dir(&folder).expect("it is made");
        let settings = "user root\nlistener 0 socket\nallow_anonymous true\nacl_file acl\n";
        fs::write(folder.join("conf"), settings).expect("it is written");
        fs::write(folder.join("acl"), acl).expect("it is written");
        let mut command = Command::new(Self::program().expect("it is installed"));
        let process = command.args(["-c", "conf"]).current_dir(&folder).stderr(Stdio::null()).spawn().expect("it runs");
        Self { process, folder, links: BTreeMap::new(), replaced: Vec::new(), reloads: 0 }
    }

    fn dial(&self) -> UnixStream {
        let stream = eventually("mosquitto listens", || UnixStream::connect(self.folder.join("socket")).ok());
        stream.set_read_timeout(Some(LIMIT)).expect("it is open");
        stream
    }
}

fn write(stream: &mut UnixStream, packet: &Packet) {
    stream.write_all(packet.encode().expect("it is small").as_ref()).expect("it is open");
}

/// Reads a packet. None has more than 127 bytes, so its length is one byte.
fn read(stream: &mut UnixStream) -> Packet {
    let mut bytes = vec![0; 2];
    stream.read_exact(&mut bytes).expect("mosquitto answers");
    bytes.resize(2 + usize::from(bytes[1]), 0);
    stream.read_exact(&mut bytes[2..]).expect("mosquitto answers");
    packets(&bytes).remove(0)
}

impl Broker for Mosquitto {
    fn open(&mut self, client: usize, _: usize) {
        let stream = self.dial();
        self.replaced.extend(self.links.insert(client, stream));
    }

    fn send(&mut self, client: usize, packet: &Packet) {
        write(self.links.get_mut(&client).expect("it is connected"), packet);
    }

    fn close(&mut self, client: usize) {
        let mut stream = self.links.remove(&client).expect("it is connected");
        // When mosquitto closes its end, it has dealt with the will.
        let _ = stream.shutdown(Shutdown::Write);
        let _ = stream.read_to_end(&mut Vec::new());
    }

    fn reload(&mut self, acl: &str) {
        // A right that only the new file has shows when that is in force.
        self.reloads += 1;
        let topic = format!("$probe/{}", self.reloads);
        fs::write(self.folder.join("acl"), format!("topic write {topic}\n{acl}")).expect("it is written");
        let mut probe = self.dial();
        write(&mut probe, &connect("probe", 0).into());
        read(&mut probe);
        signal(self.process.id(), "HUP");
        let deadline = Instant::now() + LIMIT;
        loop {
            write(&mut probe, &publish(&topic, "", 1, 1).into());
            if !matches!(
                read(&mut probe),
                Packet::Puback(v5::Puback { reason_code: v5::PubackReasonCode::NotAuthorized, .. })
            ) {
                return;
            }
            assert!(Instant::now() < deadline, "mosquitto does not reload");
        }
    }

    fn restart(&mut self, _: usize, clients: &[usize]) {
        for client in clients {
            self.close(*client);
        }
    }

    fn kill(&mut self, _: &[usize], clients: &[usize], _: Option<usize>) {
        self.restart(0, clients);
    }

    fn switch_on(&mut self, _: usize) {}

    fn receive(&mut self) -> Vec<(usize, Packet)> {
        let mut got = Vec::new();
        // After the first round of pings mosquitto has read everything, and after the second it has sent what follows from that.
        for _ in 0..2 {
            for (client, stream) in &mut self.links {
                write(stream, &Packet::Pingreq);
                let answers = std::iter::repeat_with(|| read(stream)).take_while(|packet| *packet != Packet::Pingresp);
                got.extend(answers.map(|packet| (*client, packet)));
            }
        }
        self.replaced.clear();
        got
    }
}

impl Drop for Mosquitto {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = fs::remove_dir_all(&self.folder);
    }
}
