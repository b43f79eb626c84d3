//! Configuring and starting a node.
//!
//! A *row* is one node's entry in the gossiped peer table. An *incarnation* is a number that grows with each start of a node.

use std::{
    collections::BTreeMap,
    num::NonZeroU64,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_files::library::{Library, port::Port};
use banyan_gossip::{
    Ed25519Keys, Label, LocalPeer, MeshName, RelayPolicy,
    row::{ADDRESS_BYTES_MAX, ADDRESSES_MAX},
};
use banyan_library::{Signer, catalog::AllowList, push::Accept};
use banyan_proto::{
    admission::{Keyring, MeshKey, Token},
    mesh::{self, Mesh},
    relay::TrackConfig,
};
use banyan_system::problems::Problems;
use banyan_transport::{
    host::{self, HostConfig, HostError, Limits, Multiaddr},
    keys,
};
use banyan_tree::Rules;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};

use super::node::Node;
use crate::{
    control::{Hello, PROTOCOL_VERSION},
    core::{self, AddressBookSaver, Heartbeat, Parts, SubsystemQueues, Subsystems, check_site, check_tags},
    event_log::EventLog,
    meters::Meters,
    seeds,
    state::data_dir::{DataDir, Identity},
    streams::session::Incoming,
    topics::{self, Hub, Stored},
    types::BuildError,
    verified::SharedKeys,
};

/// The capacity of the queue of user requests.
const REQUESTS_MAX: usize = 64;
/// Number of ports after [`host::DEFAULT_PORT`] to try if that port is taken and no listen address is configured.
const NEXT_PORTS: u16 = 31;

impl Node {
    /// Returns a builder with the default configuration.
    #[must_use]
    pub fn builder() -> Builder {
        Builder::default()
    }
}

/// The configuration of a node before it starts.
///
/// The defaults suit a LAN: the node listens on all interfaces, and finds the others by multicast DNS. It joins the nodes that
/// have the same [mesh name](Builder::mesh) and key, whether they run in other programs or as `banyan run`. Without a [data
/// directory](Builder::data_dir) it is a new peer at each start.
///
/// The mesh is private. A node without a key takes that of the user's other nodes on this machine, or generates one for them all.
/// Nodes on other machines need an [invitation](Builder::join) or the [key](Builder::key_file).
///
/// # Example
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use banyan_node::Node;
///
/// let folder = tempfile::tempdir()?;
/// let builder = Node::builder()
///     .mesh("lab".parse()?)
///     .label("kitchen".parse()?)
///     .capacity(4)
///     .data_dir(folder.path().join("state"))
///     .mdns(false)
///     .listen("/ip4/127.0.0.1/tcp/0");
///
/// let node = builder.clone().start().await?;
/// let id = node.peer_id();
/// node.shutdown().await;
///
/// // The data directory has kept the node's identity.
/// let node = builder.start().await?;
/// assert_eq!(node.peer_id(), id);
/// # node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Builder {
    pub(crate) mesh: MeshName,
    pub(crate) label: Option<Label>,
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) site: Option<String>,
    pub(crate) learns_sites: bool,
    probes: bool,
    pub(crate) uplink: Option<NonZeroU64>,
    pub(crate) heartbeat: Option<Heartbeat>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) listen: Vec<String>,
    pub(crate) advertise: Vec<String>,
    pub(crate) bootstrap: Vec<String>,
    pub(crate) mdns: bool,
    pub(crate) topics: topics::Settings,
    pub(crate) capacity: Option<u16>,
    pub(crate) relay: RelayPolicy,
    pub(crate) root_slots: u16,
    pub(crate) max_delay: Duration,
    pub(crate) max_depth: u8,
    pub(crate) max_links: u16,
    forget_after: Option<Duration>,
    pub(crate) keys: Option<Keyring>,
    pub(crate) key_file: Option<PathBuf>,
    pub(crate) is_open: bool,
    pub(crate) invitation: Option<Token>,
    pub(crate) library: Vec<PathBuf>,
    pub(crate) library_allow: AllowList,
    pub(crate) library_accept: Accept,
    pub(crate) library_on_arrival: Option<PathBuf>,
    pub(crate) library_inbox: Option<PathBuf>,
    pub(crate) rules: Rules,
}

impl Builder {
    /// The mesh to join. Nodes of other meshes are refused. Default: `default`.
    #[must_use]
    pub fn mesh(mut self, mesh: MeshName) -> Self {
        self.mesh = mesh;
        self
    }

    /// The node's human-readable name.
    #[must_use]
    pub fn label(mut self, label: Label) -> Self {
        self.label = Some(label);
        self
    }

    /// Tags that all nodes see in this node's row: at most 16.
    #[must_use]
    pub fn tags(mut self, tags: BTreeMap<String, String>) -> Self {
        self.tags = tags;
        self
    }

    /// The name of the node's site: a building, rack or zone, in at most 48 bytes without `/` and `~`. Tracks and packages
    /// enter each site once. Default: the node's subnet.
    #[must_use]
    pub fn site(mut self, name: impl Into<String>) -> Self {
        self.site = Some(name.into());
        self
    }

    /// Whether the node may find a bottleneck link inside its site, and then name a site of its own. Default: `true`.
    #[must_use]
    pub const fn learn_sites(mut self, learns: bool) -> Self {
        self.learns_sites = learns;
        self
    }

    /// The node's upload bandwidth, in bytes per second. Measurements do not override it. Default: measured while the link is
    /// idle.
    #[must_use]
    pub const fn uplink(mut self, bytes_per_s: NonZeroU64) -> Self {
        self.uplink = Some(bytes_per_s);
        self
    }

    /// Whether the node measures its link while it is idle, and answers the bandwidth probes of other nodes. Default: `true`.
    #[must_use]
    pub const fn probes(mut self, probes: bool) -> Self {
        self.probes = probes;
        self
    }

    /// A callback that the node's main loop calls at each `interval`, for a watchdog. It must not block.
    #[must_use]
    pub fn heartbeat(mut self, interval: Duration, beat: impl Fn() + Send + Sync + 'static) -> Self {
        self.heartbeat = Some(Heartbeat::new(interval, Arc::new(beat)));
        self
    }

    /// The folder for the identity and the incarnation. Without one, the identity lasts as long as the node.
    #[must_use]
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(path.into());
        self
    }

    /// A multiaddr to listen on; may be given several times. Default: TCP and QUIC on all interfaces, on port 22692 or,
    /// if that is taken, the next free port.
    #[must_use]
    pub fn listen(mut self, multiaddr: impl Into<String>) -> Self {
        self.listen.push(multiaddr.into());
        self
    }

    /// An address at which peers reach this node, such as the external address of a port mapping. The formats are those
    /// of [`Builder::bootstrap`]. May be given up to eight times. Default: the listen addresses, and the addresses at
    /// which peers see the node.
    #[must_use]
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.advertise.push(address.into());
        self
    }

    /// A node to join: a multiaddr (with or without `/p2p/…`), `host:port`, or `host` for port 22692; may be given several
    /// times.
    #[must_use]
    pub fn bootstrap(mut self, address: impl Into<String>) -> Self {
        self.bootstrap.push(address.into());
        self
    }

    /// Whether to look for nodes on the local network by multicast DNS. Default: yes.
    #[must_use]
    pub const fn mdns(mut self, enabled: bool) -> Self {
        self.mdns = enabled;
        self
    }

    /// Maximum number of children that this node feeds, over all tracks. Default: the mesh-wide ceiling.
    #[must_use]
    pub const fn capacity(mut self, slots: u16) -> Self {
        self.capacity = Some(slots);
        self
    }

    /// Whether this node relays tracks that it does not subscribe to, for peers that find no free slot, and links of peers
    /// that cannot dial each other. Default:
    /// [`RelayPolicy::WhenAsked`].
    #[must_use]
    pub const fn relay(mut self, policy: RelayPolicy) -> Self {
        self.relay = policy;
        self
    }

    /// Maximum number of direct children on a track that this node publishes. Default: 30.
    #[must_use]
    pub const fn root_slots(mut self, slots: u16) -> Self {
        self.root_slots = slots;
        self
    }

    /// The lag after which a reader of a live track with start points skips to the newest start point. Default: 2 s.
    ///
    /// On a track without start points, a child skips to the newest object if its link is too slow to keep the lag below
    /// `delay`.
    #[must_use]
    pub const fn max_delay(mut self, delay: Duration) -> Self {
        self.max_delay = delay;
        self
    }

    /// Maximum depth of a tree. The default and upper limit is 250.
    #[must_use]
    pub const fn max_depth(mut self, levels: u8) -> Self {
        self.max_depth = levels;
        self
    }

    /// Number of links kept to random peers, in addition to the links of trees. Default: 6; 0 disables them.
    #[must_use]
    pub const fn max_links(mut self, links: u16) -> Self {
        self.max_links = links;
        self
    }

    /// Makes the whole mesh forget each peer that this node has seen dead for `time`. Default: never.
    #[must_use]
    pub const fn forget_after(mut self, time: Option<Duration>) -> Self {
        self.forget_after = time;
        self
    }

    /// The mesh key, as [`Builder::keys`] with one key.
    #[must_use]
    pub fn key(self, key: MeshKey) -> Self {
        self.keys(Keyring::from(key))
    }

    /// The mesh keys. The first is the active key, and all are accepted.
    ///
    /// A node with a [data directory](Builder::data_dir) stores its keys there. The keys given here replace them only if
    /// they differ from those given at the last start, so they do not undo a key rotation.
    #[must_use]
    pub fn keys(mut self, keys: Keyring) -> Self {
        self.keys = Some(keys);
        self
    }

    /// A file with the [mesh keys](Builder::keys), one per line. If the node can write the file, it keeps it up to date.
    #[must_use]
    pub fn key_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.key_file = Some(path.into());
        self
    }

    /// Whether the node runs without a key, in a mesh that anyone can join. A key takes precedence, and a node that belongs
    /// to a private mesh refuses to become open. Default: no.
    #[must_use]
    pub const fn open(mut self, is_open: bool) -> Self {
        self.is_open = is_open;
        self
    }

    /// An invitation, from which the node takes its mesh name, its key and a bootstrap address. It may stay in the
    /// configuration of a node with a [data directory](Self::data_dir), which uses it only once. Any other node redeems it at
    /// each start.
    #[must_use]
    pub fn join(mut self, invitation: Token) -> Self {
        self.mesh = invitation.mesh.clone();
        self.invitation = Some(invitation);
        self
    }

    /// A folder to share, whose sub-folders are packages; may be given several times. Fetched packages are stored in the
    /// first folder.
    #[must_use]
    pub fn library(mut self, path: impl Into<PathBuf>) -> Self {
        self.library.push(path.into());
        self
    }

    /// The packages that other nodes may see and fetch. Default: all.
    #[must_use]
    pub fn library_allow(mut self, allow: AllowList) -> Self {
        self.library_allow = allow;
        self
    }

    /// The peers from which pushed packages are accepted. Default: none.
    #[must_use]
    pub fn library_accept(mut self, accept: Accept) -> Self {
        self.library_accept = accept;
        self
    }

    /// The program to run when a transfer has arrived.
    #[must_use]
    pub fn library_on_arrival(mut self, program: Option<PathBuf>) -> Self {
        self.library_on_arrival = program;
        self
    }

    /// The folder that receives transfers to this node.
    #[must_use]
    pub fn library_inbox(mut self, folder: Option<PathBuf>) -> Self {
        self.library_inbox = folder;
        self
    }

    /// The settings of topics.
    #[must_use]
    pub fn topics(mut self, settings: topics::Settings) -> Self {
        self.topics = settings;
        self
    }

    /// The access rules: who may publish and follow which track. Each node enforces its own rules, so give all nodes of a
    /// mesh the same ones. Default: everything is allowed.
    #[must_use]
    pub fn rules(mut self, rules: Rules) -> Self {
        self.rules = rules;
        self
    }

    /// Starts the node.
    ///
    /// # Errors
    /// [`BuildError`]: nothing is left running.
    pub async fn start(self) -> Result<Node, BuildError> {
        self.start_boxed().await
    }

    // A future is compiled in the crate that awaits it, with all that it spawns. The box keeps the node's tasks in this one.
    #[inline(never)]
    fn start_boxed(self) -> BoxFuture<'static, Result<Node, BuildError>> {
        Box::pin(self.start_tasks())
    }

    async fn start_tasks(self) -> Result<Node, BuildError> {
        let Addresses { mut bootstraps, listen, advertise } = self.addresses()?;
        let next_ports = if self.listen.is_empty() { NEXT_PORTS } else { 0 };
        let (data_dir, identity) = match &self.data_dir {
            Some(path) => DataDir::open(path).map(|(dir, identity)| (Some(dir), identity))?,
            None => {
                let failed = |source| BuildError::DataDir { path: "/dev/urandom".into(), source };
                (None, Identity::ephemeral().map_err(failed)?)
            }
        };
        let admission = self.admission(data_dir.as_ref(), &identity, &mut bootstraps).await?;
        if let Some(path) = &self.data_dir {
            bootstraps.extend(addresses(&keys::load_bootstraps(path)?, host::parse_address)?);
        }
        let stored = Stored::load(self.data_dir.as_deref())?;
        let keys = Ed25519Keys::from_seed(&identity.seed);
        let me = LocalPeer { peer: keys.peer_id(), incarnation: identity.incarnation };
        let hello = Hello {
            version: PROTOCOL_VERSION,
            mesh: self.mesh.clone(),
            incarnation: identity.incarnation,
            instance: fastrand::u64(..),
            observed: None,
            replaced: None,
            forgotten: 0,
        };
        let host_config = HostConfig {
            seed: identity.seed,
            mesh: self.mesh.clone(),
            listen,
            mdns: self.mdns,
            limits: Limits::default(),
            authenticator: admission.authenticator.clone(),
        };
        let (host, host_events) = host::start(host_config, next_ports).map_err(|error| match error {
            HostError::Listen { address, reason } => BuildError::Listen { address: address.to_string(), reason },
            other => BuildError::Listen { address: "any address".to_owned(), reason: other.to_string() },
        })?;
        let mut config = self.mesh_config(bootstraps.len());
        config.program_version = Some(env!("CARGO_PKG_VERSION"));
        let book_saver = data_dir.as_ref().map(|dir| {
            config.address_book = dir.address_book(&self.mesh);
            AddressBookSaver::new(config.address_book.clone(), dir.address_book_file(), Instant::now())
        });
        let shared = Arc::new(SharedKeys::new(Ed25519Keys::from_seed(&identity.seed)));
        let mut mesh = Mesh::new(me, config, shared, fastrand::Rng::new(), Instant::now());
        mesh.begin_trees_narrow();
        mesh.set_mesh_keys(Instant::now(), &admission.fingerprints());
        if let Some(rate) = self.uplink {
            mesh.set_uplink(Instant::now(), rate.get());
        }
        if self.probes {
            mesh.enable_probes(Instant::now());
        }
        if !self.learns_sites {
            mesh.keep_declared_site();
        }
        let (requests, from_users) = mpsc::channel(REQUESTS_MAX);
        let (bootstraps, watched) = watch::channel(bootstraps);
        banyan_system::spawn(seeds::run(watched, host.clone(), requests.downgrade()));
        let started = Instant::now();
        let events = Arc::new(EventLog::new(started));
        let incoming = Arc::<Incoming>::default();
        let problems = Problems::default();
        let signer = Signer::new(mesh.me(), self.mesh.clone(), Arc::new(Ed25519Keys::from_seed(&identity.seed)));
        let (port, library_requests) = Port::new(host.clone(), problems.clone());
        let (library, library_handle) = Library::start(
            signer,
            port,
            (&self.library, self.data_dir.as_deref()),
            self.library_allow,
            (self.library_accept, self.library_on_arrival, self.library_inbox),
        )
        .await
        .map_err(|(path, error)| BuildError::Library { path, reason: error.to_string() })?;
        if let Some(digest) = library.first_digest() {
            mesh.set_library(Instant::now(), Some(digest));
            mesh.set_records(Instant::now(), library.records_digest());
        }
        let (topics, topics_requests) =
            Hub::start(me, (stored, self.topics), mesh.config(), host.clone(), problems.clone());
        let meters = Arc::new(Meters::new(host.metrics()));
        let node = Node::new(
            mesh.me(),
            requests,
            Arc::downgrade(&events),
            Arc::clone(&incoming),
            (library, Arc::clone(&topics)),
            admission,
            Arc::clone(&meters),
        );
        banyan_system::spawn(core::run(Parts {
            mesh,
            host,
            host_events,
            requests: from_users,
            events,
            started,
            data_dir,
            bootstraps,
            bootstraps_named: self.bootstrap.len(),
            advertise,
            site: self.site,
            hello,
            track_config: TrackConfig { behind_max: self.max_delay, ..TrackConfig::default() },
            // These keys bypass the shared verification cache: seals are numerous, and each node verifies them itself.
            keys: Arc::new(keys),
            bulk_pace: library_handle.pace(),
            subsystems: Subsystems::new(library_handle, topics, incoming),
            subsystem_queues: SubsystemQueues { library: library_requests, topics: topics_requests },
            meters,
            problems,
            heartbeat: self.heartbeat,
            book_saver,
            forget_after: self.forget_after,
            undelivered: Arc::clone(&node.undelivered),
        }));
        node.start_watch();
        Ok(node)
    }

    /// Validates the configuration without starting a node: tags, site, addresses, the key file and the library's folders.
    ///
    /// # Errors
    /// The [`BuildError`] that [`Builder::start`] would return.
    pub fn check(&self) -> Result<(), BuildError> {
        self.addresses()?;
        self.check_key_file()?;
        let memory = banyan_files::library::SavedFolders::load(self.data_dir.as_deref());
        let folder = |path: &PathBuf| match path.read_dir() {
            Err(_) if memory.expects(path) => Ok(()),
            Ok(_) => Ok(()),
            Err(error) => Err(BuildError::Library { path: path.clone(), reason: error.to_string() }),
        };
        self.library.iter().try_for_each(folder)
    }

    fn addresses(&self) -> Result<Addresses, BuildError> {
        check_tags(&self.tags).map_err(|error| BuildError::Tags(error.to_string()))?;
        self.site.as_deref().map_or(Ok(()), check_site).map_err(|error| BuildError::Site(error.to_string()))?;
        let default = default_listen();
        let listen = if self.listen.is_empty() { &default[..] } else { &self.listen };
        let advertise = addresses(&self.advertise, host::parse_address)?;
        let unfit = |address: &Multiaddr, reason| BuildError::Address { address: address.to_string(), reason };
        if let Some(address) = advertise.get(ADDRESSES_MAX) {
            return Err(unfit(address, format!("at most {ADDRESSES_MAX} addresses can be advertised")));
        }
        if let Some(address) = advertise.iter().find(|address| address.to_string().len() > ADDRESS_BYTES_MAX) {
            return Err(unfit(address, format!("an advertised address has at most {ADDRESS_BYTES_MAX} bytes")));
        }
        Ok(Addresses {
            advertise,
            bootstraps: addresses(&self.bootstrap, host::parse_address)?,
            listen: addresses(listen, host::parse_listen_address)?,
        })
    }

    fn mesh_config(&self, bootstraps: usize) -> mesh::Config {
        let mut config = mesh::Config::new(self.mesh.clone());
        config.label = self.label.clone();
        config.tags = self.tags.clone();
        config.capacity = self.capacity;
        config.relay = self.relay;
        config.bootstraps = bootstraps;
        config.tree.root_slots = self.root_slots;
        config.tree.max_depth = self.max_depth;
        config.tree.detects_withholding = true;
        config.tree.rules = Arc::new(self.rules.clone());
        config.max_links = usize::from(self.max_links);
        config
    }
}

/// The parsed addresses of a [`Builder`].
struct Addresses {
    bootstraps: Vec<Multiaddr>,
    listen: Vec<Multiaddr>,
    advertise: Vec<Multiaddr>,
}

impl Default for Builder {
    fn default() -> Self {
        let mesh = mesh::Config::new(MeshName::new("default").expect("it follows the rules"));
        Self {
            label: None,
            tags: BTreeMap::new(),
            site: None,
            learns_sites: true,
            probes: true,
            uplink: None,
            heartbeat: None,
            data_dir: None,
            listen: Vec::new(),
            advertise: Vec::new(),
            bootstrap: Vec::new(),
            mdns: true,
            topics: topics::Settings::default(),
            capacity: None,
            relay: RelayPolicy::default(),
            root_slots: mesh.tree.root_slots,
            max_delay: TrackConfig::default().behind_max,
            max_depth: mesh.tree.max_depth,
            max_links: u16::try_from(mesh.max_links).expect("the default is small"),
            forget_after: None,
            mesh: mesh.mesh,
            keys: None,
            key_file: None,
            is_open: false,
            invitation: None,
            library: Vec::new(),
            library_allow: AllowList::default(),
            library_accept: Accept::default(),
            library_on_arrival: None,
            library_inbox: None,
            rules: Rules::default(),
        }
    }
}

/// The default listen addresses: the default port on all interfaces, TCP and QUIC.
fn default_listen() -> Vec<String> {
    let port = host::DEFAULT_PORT;
    let all = ["/ip4/0.0.0.0", "/ip6/::"].map(|ip| [format!("{ip}/tcp/{port}"), format!("{ip}/udp/{port}/quic-v1")]);
    all.into_iter().flatten().collect()
}

fn addresses(
    texts: &[String],
    parse: fn(&str) -> Result<Multiaddr, host::AddressError>,
) -> Result<Vec<Multiaddr>, BuildError> {
    let invalid =
        |error: host::AddressError| BuildError::Address { address: error.text, reason: error.reason.to_owned() };
    texts.iter().map(|text| parse(text).map_err(invalid)).collect()
}
