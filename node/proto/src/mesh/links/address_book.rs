//! The address book: peers that a node dials at its start and whenever it is alone. It is kept on disk, so that a mesh
//! forms again after all its bootstrap nodes have gone.
//!
//! Live peers are preferred. Dead or departed peers stay while there is room, because after a power cut all peers are dead.

use std::collections::BTreeMap;

use banyan_gossip::{MeshName, PeerId, row::ADDRESSES_MAX, table::PeerTable};

/// Maximum number of peers in an address book.
pub const CONTACTS_MAX: usize = 32;
/// Number of addresses kept for a peer in addition to those in its row (gossiped peer-table entry). There is room for the address
/// at which this node reached the peer (a forwarded port, for example), and for a former address.
const EXTRA_ADDRESSES_MAX: usize = 2;
/// Longest address that is kept, in bytes.
const ADDRESS_BYTES_MAX: usize = 128;
/// The format tag that begins the saved book; the name of the mesh follows.
const KIND: &str = "banyan-peers-v1";

/// The peers and addresses that a node remembers over restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressBook {
    contacts: BTreeMap<PeerId, Vec<String>>,
}

impl AddressBook {
    /// Parses the output of [`AddressBook::to_text`] for the same mesh. Damaged lines are skipped, so that a bad file never
    /// prevents a start.
    #[must_use]
    pub fn parse(text: &str, mesh: &MeshName) -> Self {
        let mut lines = text.lines();
        if lines.next().and_then(|line| line.split_once(' ')) != Some((KIND, mesh.as_str())) {
            return Self::default();
        }
        Self { contacts: lines.filter_map(parse_contact).take(CONTACTS_MAX).collect() }
    }

    /// Formats the book as text: a header, then one line for each peer with its id and its addresses.
    #[must_use]
    pub fn to_text(&self, mesh: &MeshName) -> String {
        let mut text = format!("{KIND} {mesh}\n");
        for (peer, addresses) in &self.contacts {
            text += &format!("{peer} {}\n", addresses.join(" "));
        }
        text
    }

    /// The peers with their addresses.
    pub fn contacts(&self) -> impl Iterator<Item = (PeerId, &[String])> {
        self.contacts.iter().map(|(peer, addresses)| (*peer, &addresses[..]))
    }

    /// Updates the book and returns whether it changed. `reached` gives the address at which a peer was dialled; `sought` says
    /// whether a dead or departed peer is still redialled.
    pub(in crate::mesh) fn refresh(
        &mut self,
        me: PeerId,
        peers: &PeerTable,
        rng: &mut fastrand::Rng,
        reached: impl Fn(&PeerId) -> Option<String>,
        sought: impl Fn(&PeerId) -> bool,
    ) -> bool {
        let before = std::mem::take(&mut self.contacts);
        let known = before.keys().filter_map(|peer| peers.live(peer));
        // Consider all peers of a small mesh, and a random sample of a large one.
        let small = peers.live_len() <= 2 * CONTACTS_MAX;
        let all = peers.iter_live().take(if small { usize::MAX } else { 0 });
        let drawn: Vec<_> =
            (0..if small { 0 } else { 2 * CONTACTS_MAX }).filter_map(|_| peers.sample_live(rng)).collect();
        for row in known.chain(all).chain(drawn) {
            if self.contacts.len() >= CONTACTS_MAX {
                break;
            }
            if row.peer == me || row.addresses.is_empty() {
                continue;
            }
            let old = before.get(&row.peer).into_iter().flatten().cloned();
            let mut addresses = row.addresses.clone();
            for address in reached(&row.peer).into_iter().chain(old) {
                let room = addresses.len() < row.addresses.len() + EXTRA_ADDRESSES_MAX;
                if room && address.len() <= ADDRESS_BYTES_MAX && !addresses.contains(&address) {
                    addresses.push(address);
                }
            }
            self.contacts.insert(row.peer, addresses);
        }
        for (peer, addresses) in &before {
            if self.contacts.len() < CONTACTS_MAX && sought(peer) {
                self.contacts.entry(*peer).or_insert_with(|| addresses.clone());
            }
        }
        self.contacts != before
    }
}

/// Parses a peer and its addresses. Malformed and surplus addresses are skipped.
fn parse_contact(line: &str) -> Option<(PeerId, Vec<String>)> {
    let mut words = line.split_whitespace();
    let peer = words.next()?.parse().ok()?;
    let addresses = words.filter(|address| address.starts_with('/') && address.len() <= ADDRESS_BYTES_MAX);
    Some((peer, addresses.take(ADDRESSES_MAX + EXTRA_ADDRESSES_MAX).map(str::to_owned).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mesh(name: &str) -> MeshName {
        MeshName::new(name).expect("a name")
    }

    fn book(count: u8) -> AddressBook {
        let contact = |nth: u8| (PeerId::from_key_bytes([nth; 32]), vec![format!("/ip4/10.0.0.{nth}/tcp/1")]);
        AddressBook { contacts: (0..count).map(contact).collect() }
    }

    #[test]
    fn a_book_is_read_as_it_was_written_for_the_same_mesh_only() {
        let written = book(5).to_text(&mesh("lab"));
        assert_eq!(AddressBook::parse(&written, &mesh("lab")), book(5));
        assert_eq!(AddressBook::parse(&written, &mesh("la")), AddressBook::default());
    }

    #[test]
    fn what_can_be_read_of_a_damaged_book_is_taken_within_the_bounds() {
        let whole = book(40).to_text(&mesh("lab"));
        assert_eq!(AddressBook::parse(&whole, &mesh("lab")).contacts.len(), CONTACTS_MAX);
        for text in ["", "\0\0\0", "banyan-peers-v1", "banyan-peers-v1 lab", "banyan-peers-v9 lab\nx /ip4"] {
            assert_eq!(AddressBook::parse(text, &mesh("lab")), AddressBook::default(), "{text:?}");
        }
        let cut = &whole[..200];
        assert!((1..5).contains(&AddressBook::parse(cut, &mesh("lab")).contacts.len()));
        let long = whole.replace("/ip4", &format!(" /{}", "x".repeat(200)));
        assert!(AddressBook::parse(&long, &mesh("lab")).contacts().all(|(_, addresses)| addresses.is_empty()));
    }
}
