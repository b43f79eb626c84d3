//! The files `members` and `forgotten`: what a node knew of its mesh before it stopped. Both are JSON.

use std::net::IpAddr;

use banyan_gossip::{MeshName, PeerId};
use banyan_proto::{mesh::Verdict, views::Peer};
use banyan_system::state_file::StateFile;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{data_dir::DataDir, saver::Saver};

/// Maximum size of either file, in bytes. The largest valid one has about 1.2 MiB.
const BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The content of `members`. Times are Unix times in milliseconds.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SavedMembers {
    /// When this was written; 0 if there was no file.
    pub(crate) saved_ms: u64,
    /// Whether the node was still running then. At a start, that means that it has crashed.
    pub(crate) is_running: bool,
    /// When the node was started after its last crashes.
    pub(crate) crashes_ms: Vec<u64>,
    /// The bootstrap addresses of which one has led to a member.
    pub(crate) joined_through: Vec<String>,
    /// The node's addresses when it last had a link to another machine, beginning with the one in use.
    pub(crate) ips: Vec<IpAddr>,
    /// Live peers, with their labels.
    pub(crate) live: Vec<(PeerId, Option<String>)>,
    /// Peers that were live before an earlier start, and were not seen since.
    pub(crate) unseen: Vec<(PeerId, Option<String>)>,
    pub(crate) gone: Vec<SavedGone>,
    /// The fingerprints of the mesh keys that these peers accept.
    pub(crate) keys: Vec<(PeerId, Vec<u32>)>,
}

/// A peer that has died or left.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedGone {
    pub(crate) since_ms: u64,
    pub(crate) has_left: bool,
    /// Whether it was lost together with a large part of the mesh.
    pub(crate) is_cut_off: bool,
    pub(crate) view: Peer,
}

#[derive(Serialize, Deserialize)]
struct OfMesh<T> {
    mesh: MeshName,
    content: T,
}

/// Reads `members`, and starts its writer.
pub(crate) fn open_members(dir: Option<&DataDir>, mesh: &MeshName) -> (SavedMembers, Saver) {
    open(dir, mesh, "members", "the list of members")
}

/// The mesh of `members`, if that names a peer. The file stays as it is, even if it is damaged.
pub(crate) fn mesh_with_members(dir: &DataDir) -> Option<MeshName> {
    let bytes = StateFile::new(dir.path().join("members"), BYTES_MAX).read_in_place().ok().flatten();
    let saved = serde_json::from_slice::<OfMesh<SavedMembers>>(&bytes?).ok()?;
    let SavedMembers { live, unseen, gone, .. } = saved.content;
    (live.len() + unseen.len() + gone.len() > 0).then_some(saved.mesh)
}

/// Reads `forgotten`, and starts its writer.
pub(crate) fn open_forgotten(dir: Option<&DataDir>, mesh: &MeshName) -> (Vec<Verdict>, Saver) {
    open(dir, mesh, "forgotten", "the list of forgotten members")
}

/// The text of either file.
pub(crate) fn to_text(mesh: &MeshName, content: impl Serialize) -> String {
    serde_json::to_string(&OfMesh { mesh: mesh.clone(), content }).expect("it has no map with other keys than text")
}

/// The file of another mesh counts as empty, and is not damaged.
fn open<T: DeserializeOwned + Default>(
    dir: Option<&DataDir>,
    mesh: &MeshName,
    name: &str,
    what: &'static str,
) -> (T, Saver) {
    let Some(dir) = dir else { return Default::default() };
    let file = StateFile::new(dir.path().join(name), BYTES_MAX);
    let content = match file.read(|bytes| serde_json::from_slice::<OfMesh<T>>(bytes)) {
        Ok(Some(saved)) if saved.mesh == *mesh => saved.content,
        Ok(_) | Err(_) => T::default(),
    };
    (content, Saver::start(file, String::new(), what))
}
