//! What a sender writes into the *transfer records*, a signed table that all nodes replicate: standing transfers (which hold
//! also for nodes that come later), who has missed an ordinary transfer, and who has received any.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use banyan_gossip::PeerId;
use banyan_library::{Body, Description, KnownReceiver, Location, MissedTransfer, Names, Permits, StandingTransfer};
use serde::{Deserialize, Serialize};

use super::{Order, Sender};
use crate::library::{
    error::LibraryError,
    packages::{Content, Snapshot, now_s},
};

/// The record of a receiver is renewed after this time. Each renewal goes to all nodes.
const RENEWED_AFTER_S: u64 = 24 * 3600;
/// Maximum number of nodes that the record of a missed transfer names as lacking it, and as having it.
const NAMED_MAX: (usize, usize) = (2048, 16);

/// What the record of a standing transfer says beside its content.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Declaration {
    /// The choices of the audience, sorted.
    to: Vec<String>,
    sender_label: Option<String>,
    is_source_in_place: bool,
    /// Whether the command did not ask for a standing transfer, but updates one.
    pub(super) is_implied: bool,
}

impl Sender {
    /// Makes `order` a standing transfer if it asks for that, or if one to the same location and nodes is in effect.
    /// Otherwise a forgotten flag would leave new nodes asking for a revision that nobody has.
    pub(super) async fn declare(&self, order: &mut Order) -> Result<(), LibraryError> {
        let location = Location { into: order.options.into.clone(), name: order.listing.name.clone() };
        let to: Vec<String> = order.to.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect();
        let is_update = self.records.state().table.standing_for(&location, &to).is_some();
        (order.declaration, order.options.version, order.options.record) = (None, 0, Vec::new());
        // A transfer that is kept on offer lists its source repeatedly. It has no fixed content, and so cannot be standing.
        let is_implied = !order.standing;
        order.standing |= is_update && order.keep_offering.is_none();
        if order.dry_run || order.keep_offering.is_some() || !order.standing {
            return Ok(());
        }
        let sender_label = self.cx.port.current_rows().await?.own.label;
        // A source further inside its destination is left alone too, should this node match later.
        let is_source_in_place =
            self.receiver.source_in_place(&order.listing, location.into.as_deref()).await != Ok(None);
        self.check_source(&order.listing.source, &location)?;
        // A node that comes later may have a folder of that name, and nobody is there to confirm `--adopt`. Its files are kept.
        order.options.adopt |= !order.options.overwrite && !order.options.exact;
        order.declaration = Some(Declaration { to, sender_label, is_source_in_place, is_implied });
        order.options.version = self.records.next_version();
        Ok(())
    }

    /// Fails if `source` is this node's copy of the standing transfer at `location`. The node undoes changes there, so the
    /// command would send the old content again, and report success.
    fn check_source(&self, source: &Path, location: &Location) -> Result<(), LibraryError> {
        let current = self.records.state().table.current();
        for root in self.packages.roots() {
            let top = source.strip_prefix(&root.path).ok().and_then(Path::to_str);
            if let Some(Content::Received(received, _)) =
                top.and_then(|top| Some(root.packages().get(top)?.content.clone()))
                && current.iter().any(|it| {
                    it.bytes() == received.options.record && it.location().is_some_and(|at| at.name == location.name)
                })
            {
                return Err(LibraryError::KeptByTransfer(source.display().to_string()));
            }
        }
        Ok(())
    }

    /// Puts the signed record of a standing transfer into the options of `snapshot`. Each receiver stores it with the files.
    pub(super) fn sign(&self, snapshot: &mut Snapshot, declaration: &Declaration) -> Result<(), LibraryError> {
        let Declaration { to, sender_label, is_source_in_place, .. } = declaration.clone();
        let standing = StandingTransfer {
            location: location_of(snapshot),
            to,
            package: snapshot.manifest.id(),
            bytes: snapshot.manifest.bytes(),
            description: description_of(snapshot).id(),
            permits: Permits::new(snapshot.terms, &snapshot.options),
            sender_label,
            is_source_in_place,
        };
        let record = self.records.sign(snapshot.options.version, Body::Standing(standing))?;
        if !self.records.state().table.has_room_for(record.bytes().len()) {
            return Err(LibraryError::Busy("the mesh has too many standing transfers; withdraw some".to_owned()));
        }
        snapshot.options.record = record.bytes().to_vec();
        Ok(())
    }

    /// Records that the nodes `missed_by` were offline while `holders` got `snapshot`.
    pub(super) async fn note_missed(
        self: &Arc<Self>,
        snapshot: Arc<Snapshot>,
        mut missed_by: Vec<PeerId>,
        mut holders: Vec<PeerId>,
    ) {
        fastrand::shuffle(&mut holders);
        missed_by.truncate(NAMED_MAX.0);
        holders.truncate(NAMED_MAX.1);
        let named = holders.clone();
        let describe = move || {
            Ok(MissedTransfer {
                location: location_of(&snapshot).id(),
                missed_by,
                holders: named,
                description: description_of(&snapshot).id(),
                // Drop the destructive permits: nobody watches what happens on a node that returns weeks later.
                permits: Permits::new(snapshot.terms, &snapshot.options).cautious(),
            })
        };
        if let Ok(missed) = self.cx.blocking(describe).await {
            // A failure is logged.
            let _ = self.records.publish(vec![Body::Missed(missed)]).await;
            self.records.hand_over(&holders).await;
        }
    }

    /// Records that `receivers` have received something, unless the mesh knows that already.
    pub(super) async fn remember_receivers(self: &Arc<Self>, receivers: Vec<(PeerId, Names)>) {
        let (state, noted_s) = (self.records.state(), now_s());
        let known: BTreeMap<PeerId, &KnownReceiver> =
            state.table.receivers(noted_s).into_iter().map(|receiver| (receiver.peer, receiver)).collect();
        let (peers, mut news): (Vec<PeerId>, _) = (receivers.iter().map(|(peer, _)| *peer).collect(), Vec::new());
        for (peer, names) in receivers {
            let names = Names { has_taken: false, lacks_library: false, ..names };
            let is_known = |it: &&KnownReceiver| it.names == names && noted_s.abs_diff(it.noted_s) < RENEWED_AFTER_S;
            if !known.get(&peer).is_some_and(is_known) {
                news.push(Body::Receiver(KnownReceiver { peer, names, noted_s }));
            }
        }
        if !news.is_empty() {
            // A failure is logged.
            let _ = self.records.publish(news).await;
            self.records.hand_over(&peers).await;
        }
    }
}

fn location_of(snapshot: &Snapshot) -> Location {
    Location { into: snapshot.options.into.clone(), name: snapshot.options.name.clone() }
}

fn description_of(snapshot: &Snapshot) -> Description {
    Description::new(
        snapshot.manifest.id(),
        snapshot.transfer_name.name.clone(),
        &snapshot.attributes,
        snapshot.options.clone(),
    )
}
