//! Lets a machine that was off *catch up*: finds the newest sending of a name that any peer has, and fetches it from there.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_library::{
    attributes::Attributes,
    catalog::{Holding, merged::ListedVersion},
    manifest::PackageId,
    unstable::{Heading, Mirror, Question, Sender, Subject, Wishes},
};
use banyan_proto::views::library::JobView;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::timeout;

use super::site::{held_for, sender_of};
use crate::library::{Kind, LibraryError, Shared, lock, root::now_ms};

/// Maximum number of sendings of one name that are compared: those that most peers have.
const SENDINGS_MAX: usize = 16;
/// Number of peers that are asked about each.
const ASKED_MAX: usize = 3;
/// The time that they have for it.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A sending that a peer has.
#[derive(Debug)]
pub(in crate::library) struct Candidate {
    heading: Heading,
    version: ListedVersion,
    serial: u32,
    /// They have a time.
    wishes: Wishes,
    /// Whether this node has an older sending in its place.
    pub(in crate::library) is_update: bool,
}

/// What peers have under a name.
#[derive(Debug, Default)]
pub(in crate::library) struct Sendings {
    /// The newest of the sendings that this node should have.
    pub(in crate::library) newest: Option<Candidate>,
    /// Those that are known to be no newer than what is here.
    pub(in crate::library) outdated: BTreeSet<PackageId>,
}

impl Candidate {
    fn is_newer_than(&self, mirror: &Mirror) -> bool {
        let terms = mirror.receipt.attributes.as_ref().and_then(Attributes::terms);
        // A time that has not come yet says nothing: the clock was set back.
        terms.is_none_or(|terms| terms.serial != self.serial)
            && (self.wishes.begun_ms > Some(mirror.begun_ms) || mirror.begun_ms > now_ms())
    }
}

impl Shared {
    /// Asks the peers about their sendings called `name`. The result is empty if an author shares a package of that name.
    pub(in crate::library) async fn look_for_newer(self: &Arc<Self>, name: &str) -> Sendings {
        let mut sendings = Sendings::default();
        let titles = lock(&self.state).titles();
        let (mut elsewhere, mut is_here) = (Vec::new(), false);
        for (sender, title) in titles.into_iter().filter(|(_, title)| title.name == name) {
            let Some(sender) = sender else { return sendings };
            for version in title.versions {
                if version.here > Some(Holding::Partial) {
                    is_here = true;
                } else if !version.peers.is_empty() {
                    elsewhere
                        .push((Heading { name: name.to_owned(), sender: sender.clone(), is_dry_run: false }, version));
                }
            }
        }
        elsewhere.sort_by_key(|(_, version)| std::cmp::Reverse(version.peers.len()));
        let asked = elsewhere.into_iter().take(SENDINGS_MAX).map(|(heading, version)| self.candidate(heading, version));
        for mut candidate in join_all(asked).await.into_iter().flatten() {
            let Ok(roots) = self.writable_roots() else { break };
            let (name, into) = (name.to_owned(), candidate.wishes.into.clone());
            match self.blocking(move || Ok(held_for(&roots, &name, into.as_deref()))).await.ok().flatten() {
                Some((_, mirror)) if !candidate.is_newer_than(&mirror) => {
                    sendings.outdated.insert(candidate.version.package);
                    continue;
                }
                Some((_, mirror)) if self.may_update(&candidate, &mirror).await => candidate.is_update = true,
                None if !is_here && self.is_accepted(&candidate).await => {}
                Some(_) | None => continue,
            }
            if sendings.newest.as_ref().is_none_or(|newest| newest.wishes.begun_ms < candidate.wishes.begun_ms) {
                sendings.newest = Some(candidate);
            }
        }
        sendings
    }

    /// Begins the job that fetches `newer`.
    pub(in crate::library) fn catch_up(
        self: &Arc<Self>,
        kind: Kind,
        newer: Candidate,
    ) -> Result<JobView, LibraryError> {
        let subject = Subject::Sending(newer.heading);
        let job = lock(&self.state).jobs.begin(kind, newer.version.package, subject, &self.port, None)?;
        job.wishes.get_or_init(|| newer.wishes);
        self.run_fetch(&job, false);
        Ok(job.view())
    }

    /// The sending `version` with its wishes. `None` if its holders do not tell its age, as version 0.3.0 does not.
    async fn candidate(self: &Arc<Self>, heading: Heading, version: ListedVersion) -> Option<Candidate> {
        let mut peers = version.peers.clone();
        fastrand::shuffle(&mut peers);
        let question = Question::Wishes(version.package);
        let ask = |peer: PeerId| timeout(TIMEOUT, self.ask::<(u32, Wishes)>(peer, question));
        let mut answers: FuturesUnordered<_> = peers.into_iter().take(ASKED_MAX).map(ask).collect();
        while let Some(answer) = answers.next().await {
            if let Ok(Some((serial, told @ Wishes { age_ms: Some(_), .. }))) = answer {
                let told = told.heard(now_ms());
                // A peer passes on neither what the sender has allowed, nor another name than the user has asked for.
                let wishes = Wishes { name: heading.name.clone(), adopt: false, overwrite: false, ..told };
                return Some(Candidate { heading, version, serial, wishes, is_update: false });
            }
        }
        None
    }

    /// Whether the sender of `candidate` could have sent it here itself, or has sent what `mirror` holds.
    async fn may_update(self: &Arc<Self>, candidate: &Candidate, mirror: &Mirror) -> bool {
        sender_of(mirror).as_ref() == Some(&candidate.heading.sender) || self.is_accepted(candidate).await
    }

    /// Whether this library would take `candidate` from its sender.
    async fn is_accepted(self: &Arc<Self>, candidate: &Candidate) -> bool {
        let sender = &candidate.heading.sender;
        let (authors, _) = self.ask_authors(candidate.version.package, &candidate.version.peers).await;
        authors.iter().any(|author| Sender::of_peer(author.peer) == *sender && self.accept.permits(&author.peer))
    }
}
