//! The candidate targets of a transfer: the nodes that are online, earlier receivers, and what each can store.
//!
//! The *audience* is the selection that `--to` makes. A *row* is a node's entry in the gossiped peer table.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::{Audience, Availability, Known, Names, Platform, Query};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{POLL_INTERVAL, Sender};
use crate::library::{error::LibraryError, packages::now_s, port::Rows};

/// A node that has just started gets this long to discover a targeted node.
const DISCOVERY_TIME: Duration = Duration::from_secs(2);
/// Timeout for a node to tell its platform.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

impl Sender {
    /// The other nodes: those of the peer table, and the receivers that the transfer records name, unless they are forgotten.
    pub(crate) async fn known_nodes(&self) -> Result<Known, LibraryError> {
        let Rows { rows: live, without_library, forgotten, .. } = self.cx.port.current_rows().await?;
        let peers = self.cx.port.peers().await.ok_or(LibraryError::Unavailable)?;
        let state = self.records.state();
        let mut known: Known = state
            .table
            .receivers(now_s())
            .into_iter()
            .map(|it| (it.peer, (Names { has_taken: true, ..it.names.clone() }, Availability::Gone)))
            .collect();
        for view in peers {
            if let Ok(peer) = view.peer_id.parse() {
                let (names, _) = known.entry(peer).or_insert((Names::default(), Availability::Gone));
                (names.label, names.tags) = (view.label, view.tags);
            }
        }
        let mut label_counts: BTreeMap<Option<String>, usize> = BTreeMap::new();
        live.iter().for_each(|row| *label_counts.entry(row.label.clone()).or_default() += 1);
        for row in live {
            let (names, availability) = known.entry(row.peer).or_insert((Names::default(), Availability::Gone));
            names.has_twin |= label_counts.get(&row.label).is_some_and(|count| *count > 1);
            (names.label, names.site) = (row.label, row.site);
            *availability = if row.library.is_some() { Availability::Able } else { Availability::NoLibrary };
        }
        for peer in without_library {
            if let Some((names, _)) = known.get_mut(&peer) {
                names.lacks_library = true;
            }
        }
        known.remove(&self.cx.me);
        let forgotten = BTreeSet::from_iter(forgotten);
        known.retain(|peer, (_, availability)| *availability != Availability::Gone || !forgotten.contains(peer));
        Ok(known)
    }

    /// The [other nodes](Self::known_nodes), and this one if `audience` selects it. `all` selects it only in a transfer
    /// that `is_standing`, and only if it would follow that transfer's record.
    pub(super) async fn candidates(&self, audience: &Audience, is_standing: bool) -> Result<Known, LibraryError> {
        let (me, mut known) = (self.cx.me, self.known_nodes().await?);
        let (names, availability) = self.own_entry().await?;
        let follows = is_standing && availability == Availability::Able && self.receiver.accepts(&me);
        known.insert(me, (names, availability));
        if !(audience.names(&me, &known) || (follows && audience.is_everybody())) {
            known.remove(&me);
        }
        Ok(known)
    }

    /// This node as others know it.
    pub(crate) async fn own_entry(&self) -> Result<(Names, Availability), LibraryError> {
        let own = self.cx.port.current_rows().await?.own;
        let lacks_library = !self.packages.has_folders();
        Ok((Names { lacks_library, ..own }, if lacks_library { Availability::NoLibrary } else { Availability::Able }))
    }

    /// Lets a node that has just started wait briefly for a peer with a library.
    pub(crate) async fn wait_for_peers(&self) {
        // The caller finds out by itself whether there is such a peer.
        let _ = self.wait_for_targets(&Audience::new(&["all".to_owned()]), false).await;
    }

    /// Fails if `audience` selects no node. Waits briefly for another one that can take something.
    pub(super) async fn wait_for_targets(&self, audience: &Audience, is_standing: bool) -> Result<(), LibraryError> {
        loop {
            let known = self.candidates(audience, is_standing).await?;
            let meant: Vec<(PeerId, Availability)> = audience.select(&known).map(|(peer, _, it)| (peer, it)).collect();
            let is_new = self.started.elapsed() < DISCOVERY_TIME;
            if meant.is_empty() && !is_new {
                let which = match audience.is_everybody() {
                    true => "no other node is known".to_owned(),
                    false => format!("no node is known as {}", audience.unmatched(&known).join(" or ")),
                };
                return Err(LibraryError::NoTarget(which));
            }
            if !is_new
                || meant.iter().any(|(peer, availability)| *peer != self.cx.me && *availability == Availability::Able)
            {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Those of `peers` that cannot hold links. A peer that does not answer in time is not among them.
    pub(super) async fn without_links(self: &Arc<Self>, peers: Vec<PeerId>) -> Vec<PeerId> {
        let is_without = |peer| async move { (!self.platform_of(peer).await?.holds_links).then_some(peer) };
        let asked = join_all(peers.into_iter().map(|peer| timeout(QUERY_TIMEOUT, is_without(peer)))).await;
        asked.into_iter().filter_map(|answer| answer.ok().flatten()).collect()
    }

    /// The platform of `peer`. `None` if it has no library or is gone.
    async fn platform_of(self: &Arc<Self>, peer: PeerId) -> Option<Platform> {
        loop {
            if let Some(platform) = self.exchange.ask(peer, Query::Platform).await {
                return Some(platform);
            }
            if !self.cx.port.rows(None).await?.rows.iter().any(|row| row.peer == peer && row.library.is_some()) {
                return None;
            }
            // The query may have been lost with a stream.
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if the records may lack receivers, so that a transfer cannot tell whether all its targets have it.
    pub(super) async fn check_receivers(self: &Arc<Self>) -> Result<(), LibraryError> {
        let sender = Arc::clone(self);
        self.cx
            .blocking(move || match sender.records.loss() {
                Some(loss) => Err(LibraryError::ReceiversForgotten(format!(
                    "offline receivers may have been forgotten, since {loss}"
                ))),
                None => Ok(()),
            })
            .await
    }

    /// The nodes that are offline, with their labels: those that `choices` select, or all if there are no choices.
    pub(crate) async fn offline_nodes(
        &self,
        choices: &[String],
    ) -> Result<Vec<(PeerId, Option<String>)>, LibraryError> {
        self.records.catch_up().await;
        let mut gone = self.known_nodes().await?;
        gone.retain(|_, (_, availability)| *availability == Availability::Gone);
        if choices.is_empty() {
            return Ok(gone.into_iter().map(|(peer, (names, _))| (peer, names.label)).collect());
        }
        let audience = Audience::new(choices);
        let unmatched = audience.unmatched(&gone);
        if !unmatched.is_empty() {
            return Err(LibraryError::NoTarget(format!("no offline node is known as {}", unmatched.join(" or "))));
        }
        Ok(audience.select(&gone).map(|(peer, names, _)| (peer, names.label.clone())).collect())
    }
}
