//! Partner selection for bandwidth probes: the eligible peers, and the ones to dial if the linked peers do not suffice.

use std::cmp::Reverse;

use banyan_gossip::{PeerId, Row, sort};

use crate::mesh::uplink::Context;

/// The other nodes of this site that accept probes. A train to another site would measure the link between the sites, and one
/// to a node on this machine the processor.
pub(super) fn possible<'a>(cx: &Context<'a>) -> Vec<&'a Row> {
    let Some(own) = cx.table.live(&cx.me).and_then(host_of) else { return Vec::new() };
    let is_possible =
        |row: &&Row| row.accepts_probes && host_of(row).is_some_and(|host| host != own) && !cx.paths.is_far(&row.peer);
    cx.table.iter_live().filter(is_possible).collect()
}

/// Splits `rows` into linked and other peers. Each list has the fastest first, and equal ones in random order.
pub(super) fn by_link<'a>(cx: &mut Context<'_>, mut rows: Vec<&'a Row>) -> (Vec<&'a Row>, Vec<&'a Row>) {
    cx.rng.shuffle(&mut rows);
    // Rates are compared by their binary logarithm. Otherwise all nodes of an equal mesh would dial the same peer.
    sort::by_cached_key(&mut rows, |row| Reverse(cx.table.known_uplink(&row.peer).and_then(u64::checked_ilog2)));
    rows.into_iter().partition(|row| cx.links.link(&row.peer).is_some())
}

/// The host in the first address of `row`; `None` if that is a loopback address.
fn host_of(row: &Row) -> Option<&str> {
    let host = row.addresses.first()?.split('/').nth(2)?;
    if host.starts_with("127.") || host == "::1" { None } else { Some(host) }
}

/// The ids of `rows`.
pub(super) fn ids(rows: &[&Row]) -> Vec<PeerId> {
    rows.iter().map(|row| row.peer).collect()
}
