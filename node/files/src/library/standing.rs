//! The commands about standing transfers: lists who has each, says whether this node has one, and withdraws one.
//!
//! A *standing transfer* is a replicated record which says that some files belong on all matching nodes, also on those that
//! come later. A *duty* is what such a record asks of one node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use banyan_gossip::{PeerId, sort};
use banyan_library::{
    Audience, Availability, Body, DutyState, Known, Location, Query, Report, SignedRecord, Task, Withdrawal,
};
use banyan_proto::views::transfers::{HolderView, TransferView, TransfersView};
use futures::{StreamExt, stream};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Library, error::LibraryError};

/// Number of nodes that are asked at a time. Each needs a link.
const ASKED_MAX: usize = 64;
/// Timeout for one node's reports, and for those of all nodes.
const TIMEOUT: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(8));

/// What the nodes have said of their duties.
struct Survey {
    /// With this node.
    known: Known,
    /// The reports of the nodes that have answered, by version.
    reports: BTreeMap<PeerId, BTreeMap<u64, Report>>,
}

impl Library {
    /// The standing transfers, with the nodes that lack each. With a `name`: only those of that name, also if they are
    /// withdrawn, with all their nodes.
    ///
    /// # Errors
    /// No transfer has that name, or the node has stopped.
    pub async fn transfers(&self, name: Option<&str>) -> Result<TransfersView, LibraryError> {
        self.check_running()?;
        self.sender.wait_for_peers().await;
        self.records.catch_up().await;
        Ok(self.survey_transfers(name).await?.0)
    }

    /// Ends the standing transfers called `name`. If it `deletes`, each receiver deletes their files.
    ///
    /// # Errors
    /// No transfer has that name, several folders have one, or no other node has confirmed the withdrawal.
    pub async fn withdraw(&self, name: &str, deletes: bool) -> Result<TransfersView, LibraryError> {
        self.check_running()?;
        self.sender.wait_for_peers().await;
        self.records.catch_up().await;
        let named = self.named(Some(name))?;
        let mut locations: BTreeMap<String, &Location> =
            named.iter().filter_map(|record| record.location()).map(|it| (it.path(), it)).collect();
        if locations.len() > 1 {
            // `./NAME` means the one at the top of the library.
            let choices = locations.into_keys().map(|path| if path.contains('/') { path } else { format!("./{path}") });
            return Err(LibraryError::Ambiguous { selector: name.to_owned(), choices: choices.collect() });
        }
        let Some((path, location)) = locations.pop_first() else { return Err(not_found(name)) };
        let sender_label = self.cx.port.current_rows().await?.own.label;
        let withdrawal = Withdrawal { location: location.clone(), deletes, sender_label };
        self.records.publish(vec![Body::Withdrawn(withdrawal)]).await?;
        // Each node that answers has fetched the record first.
        match self.survey_transfers(Some(name)).await? {
            (view, true) => Ok(view),
            (_, false) => Err(LibraryError::TimedOut(format!(
                "no other node has confirmed the withdrawal of {path}; it takes effect once this node meets one"
            ))),
        }
    }

    /// Why this node does not have the standing transfer called `name`. `None` if it has the current revision.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn lacks_transfer(&self, name: &str) -> Result<Option<String>, LibraryError> {
        self.check_running()?;
        self.records.catch_up().await;
        if !self.records.is_current() {
            return Ok(Some("the node has not compared its standing transfers with a peer yet".to_owned()));
        }
        if let Some(reason) = self.lacks_as_scanned(name).await? {
            return Ok(Some(reason));
        }
        // A file may have been deleted a moment ago.
        self.receiver.audit_sent(name.trim_end_matches('/').rsplit('/').next().unwrap_or(name)).await;
        self.lacks_as_scanned(name).await
    }

    async fn lacks_as_scanned(&self, name: &str) -> Result<Option<String>, LibraryError> {
        let mut reports = self.receiver.reports().await?;
        reports.retain(|(duty, _)| {
            duty.task != Task::Outranked && duty.record.standing().is_some_and(|it| it.location.is_called(name))
        });
        // A transfer from a sender that the node does not accept must not hold up the node's jobs.
        if reports.iter().any(|(duty, _)| duty.task == Task::Hold) {
            reports.retain(|(duty, _)| duty.task == Task::Hold);
        }
        if reports.is_empty() {
            let named = self.named(Some(name)).unwrap_or_default();
            return Ok(Some(match named.iter().find_map(|record| record.standing()) {
                Some(standing) => format!("{name} is for {}, and not for this node", standing.to.join(",")),
                None if named.is_empty() => not_found(name).to_string(),
                None => format!("{name} has been withdrawn"),
            }));
        }
        Ok(reports.into_iter().find_map(|(_, report)| match (report.state, report.reason) {
            (DutyState::Done | DutyState::Replaced, _) => None,
            (_, Some(reason)) => Some(format!("this node lacks {name}: {reason}")),
            (_, None) => Some(format!("this node is still fetching {name}")),
        }))
    }

    /// The records in effect that are called `name`, or all. A withdrawal counts only if no later transfer has its location.
    fn named(&self, name: Option<&str>) -> Result<Vec<Arc<SignedRecord>>, LibraryError> {
        let (mut records, mut locations) = (self.records.state().table.current(), BTreeSet::new());
        records.retain(|record| {
            let Some(location) = record.location() else { return false };
            let is_latest = locations.insert(location.id());
            (is_latest || record.standing().is_some()) && name.is_none_or(|name| location.is_called(name))
        });
        match name {
            Some(name) if records.is_empty() => Err(not_found(name)),
            _ => Ok(records),
        }
    }

    /// See [`Self::transfers`]. Also returns whether any other node has answered.
    async fn survey_transfers(&self, name: Option<&str>) -> Result<(TransfersView, bool), LibraryError> {
        let mut records = self.named(name)?;
        if records.is_empty() {
            return Ok((TransfersView { transfers: Vec::new() }, false));
        }
        let survey = self.survey().await?;
        // Nodes that do not accept the latest sender still follow an earlier one.
        let followed: BTreeSet<u64> = survey.reports.values().flat_map(BTreeMap::keys).copied().collect();
        let listed: BTreeSet<u64> = records.iter().map(|record| record.version).collect();
        for record in self.records.state().table.iter() {
            if record.standing().is_some_and(|it| name.is_none_or(|name| it.location.is_called(name)))
                && followed.contains(&record.version)
                && !listed.contains(&record.version)
            {
                records.push(Arc::clone(record));
            }
        }
        let mut transfers: Vec<TransferView> = records.iter().filter_map(|record| survey.view(record)).collect();
        if name.is_none() {
            transfers.iter_mut().for_each(|transfer| transfer.nodes.retain(|node| node.state != "has"));
            let is_open = |node: &HolderView| ["deleting", "failed", "refused"].contains(&&*node.state);
            transfers.retain(|transfer| transfer.state == "standing" || transfer.nodes.iter().any(is_open));
        }
        sort::by_cached_key(&mut transfers, |transfer| (transfer.path.clone(), transfer.to.clone()));
        Ok((TransfersView { transfers }, survey.reports.len() > 1))
    }

    /// Asks all live nodes for their reports.
    async fn survey(&self) -> Result<Survey, LibraryError> {
        let mut known = self.sender.known_nodes().await?;
        let rows = self.cx.port.current_rows().await?;
        let keepers: Vec<PeerId> =
            rows.rows.into_iter().filter(|row| row.records.is_some()).map(|row| row.peer).collect();
        let by_version = |reports: Vec<Report>| reports.into_iter().map(|report| (report.version, report)).collect();

        let own = self.receiver.reports().await?.into_iter().map(|(_, report)| report).collect();
        let mut reports = BTreeMap::from([(self.cx.me, by_version(own))]);
        let query = Query::Reports(self.records.state().table.digest());
        let ask = |peer| async move { (peer, timeout(TIMEOUT.0, self.exchange.ask(peer, query)).await) };
        let mut answers = stream::iter(keepers).map(ask).buffer_unordered(ASKED_MAX);
        let deadline = Instant::now() + TIMEOUT.1;
        while let Ok(Some((peer, answer))) = timeout_at(deadline, answers.next()).await {
            reports.extend(answer.ok().flatten().map(|answer| (peer, by_version(answer))));
        }

        known.insert(self.cx.me, self.sender.own_entry().await?);
        Ok(Survey { known, reports })
    }
}

/// Makes `library` forget the transfers and receivers of the mesh that its node has just left. The files stay.
pub async fn leave_transfers(library: &Library) {
    library.records.clear().await;
}

impl Survey {
    /// The view of a standing transfer or a withdrawal, with all its nodes.
    fn view(&self, record: &SignedRecord) -> Option<TransferView> {
        let (standing, withdrawal) = match &record.body {
            Body::Standing(standing) => (Some(standing), None),
            Body::Withdrawn(withdrawal) => (None, Some(withdrawal)),
            Body::Missed(_) | Body::Receiver(_) => return None,
        };
        let deletes = withdrawal.is_some_and(|it| it.deletes);
        // Any node with a library may hold the files of a withdrawn transfer.
        let to = standing.map_or_else(|| vec!["all".to_owned()], |it| it.to.clone());
        let audience = Audience::new(&to);
        let mut nodes = Vec::new();
        for (peer, names, presence) in audience.select(&self.known) {
            let reports = self.reports.get(&peer);
            let report = reports.and_then(|reports| reports.get(&record.version));
            let (state, reason) = match (report, presence) {
                (Some(report), _) => (word(report.state, standing.is_some()), report.reason.clone()),
                (None, _) if withdrawal.is_some() && !deletes => continue,
                // It is the sender, or it follows a later record.
                (None, _) if reports.is_some() => continue,
                (None, Availability::Gone) => ("offline", None),
                (None, Availability::NoLibrary) if !audience.includes(&peer, names) => continue,
                (None, Availability::NoLibrary) => ("failed", Some("it has no library".to_owned())),
                (None, Availability::Able) => ("unknown", Some("it does not answer".to_owned())),
            };
            let bytes = report.map(|report| report.bytes).filter(|_| state == "fetching");
            nodes.push(HolderView {
                peer_id: peer.to_string(),
                label: names.label.clone(),
                state: state.to_owned(),
                reason,
                bytes,
            });
        }
        sort::by_cached_key(&mut nodes, |node| node.label.clone());
        Some(TransferView {
            path: record.location()?.path(),
            state: if standing.is_some() { "standing" } else { "withdrawn" }.to_owned(),
            to: if standing.is_some() { to } else { Vec::new() },
            sender: record.signer.to_string(),
            sender_label: standing.map(|it| &it.sender_label).or(withdrawal.map(|it| &it.sender_label))?.clone(),
            package: standing.map(|it| it.package.to_string()),
            bytes: standing.map(|it| it.bytes),
            deletes,
            meant: nodes.len(),
            have: nodes.iter().filter(|node| node.state == "has").count(),
            nodes,
        })
    }
}

/// The word for `state` in a [`HolderView`].
const fn word(state: DutyState, is_standing: bool) -> &'static str {
    match state {
        DutyState::Done if is_standing => "has",
        DutyState::Done => "deleted",
        DutyState::Working if is_standing => "fetching",
        DutyState::Working => "deleting",
        DutyState::Waiting => "lacks",
        DutyState::Replaced => "replaced",
        DutyState::Refused => "refused",
        DutyState::Failed => "failed",
    }
}

fn not_found(name: &str) -> LibraryError {
    LibraryError::NoTransfer(name.chars().take(256).collect())
}
