//! Package updates: chooses the newest version that has the same author as the local copy.

use std::{cmp::Ordering, sync::Arc};

use banyan_gossip::{PeerId, sort};
use banyan_library::{
    Subject,
    author::{Current, Provenance},
    catalog::{
        Holding,
        merged::{ListedTitle, ListedVersion},
    },
};
use banyan_proto::views::library::JobView;
use futures::future::join_all;

use crate::library::{
    error::LibraryError,
    jobs::Kind,
    packages::{Found, compare_versions, short_id},
    receiver::Receiver,
};

/// Maximum number of versions that an update considers, newest first.
const CANDIDATES_MAX: usize = 16;

impl Receiver {
    pub(crate) async fn update(self: &Arc<Self>, name: &str) -> Result<JobView, LibraryError> {
        let mut transfers = self.look_for_newer(name).await;
        let newer = transfers.take_updates();
        if !newer.is_empty() {
            return self.catch_up(Kind::Update, newer);
        }
        if let Some(job) = self.jobs.catching_up_on(name) {
            return Ok(job.view());
        }
        let mut titles = self.packages.titles();
        titles.retain(|(_, title)| title.name == name);
        // Several places may hold a transfer of that name.
        let is_confirmed = titles
            .iter()
            .flat_map(|(_, title)| &title.versions)
            .all(|version| version.here <= Some(Holding::Partial) || transfers.outdated.contains(&version.package));
        // The name means something that was sent only if no author shares a package of that name.
        let is_meant = |(sender, title): &(Option<_>, ListedTitle)| {
            sender.is_none() || title.versions.iter().any(|it| it.here.is_some())
        };
        let (is_sent, mut versions) = titles
            .into_iter()
            .find(is_meant)
            .map(|(sender, title)| (sender.is_some(), title.versions))
            .unwrap_or_default();
        versions.retain(|version| version.here.is_some() || !transfers.outdated.contains(&version.package));
        sort::by(&mut versions, |a, b| compare_versions(&b.version, &a.version).then(b.here.cmp(&a.here)));
        let found = |version: &ListedVersion| Found { name: name.to_owned(), version: version.clone() };
        let is_in_place = |version: &&ListedVersion| version.here > Some(Holding::Partial);
        let Some(here) = versions.iter().find(is_in_place) else {
            let fetching = versions.iter().find(|version| version.here.is_some());
            let cure = if transfers.take_lacking(name).is_some() { "; `banyan library get` fetches it" } else { "" };
            let fetching =
                fetching.ok_or_else(|| LibraryError::NotFound(format!("nothing of {name} is here to update{cure}")))?;
            return self.get_found(Kind::Update, &found(fetching), false);
        };
        // The version of a transfer names its sender, and has no order.
        let order = |version: &ListedVersion| {
            if is_sent { Ordering::Equal } else { compare_versions(&version.version, &here.version) }
        };
        let others = versions.iter().filter(|version| !is_in_place(version) && order(version) != Ordering::Less);
        let others: Vec<&ListedVersion> = others.take(CANDIDATES_MAX).collect();
        let (root, folder, local) = self.packages.find_local(here.package)?;
        let mut current = Current {
            provenance: Provenance { authors: local.authors().to_vec(), holders: here.peers.clone() },
            sources: root.sources(&folder, here.package),
        };
        let members = self.packages.members();
        current.sources.retain(|peer| members.contains(peer));
        if current.provenance.authors.is_empty() && local.fetched && !others.is_empty() {
            current.provenance.authors = self.ask_authors(here.package, &here.peers).await.0;
        }
        let provenances = join_all(others.iter().map(|other| self.provenance(other, &current))).await;
        let accepted = others.iter().zip(&provenances).filter(|(other, from)| current.accepts(from, order(other)));
        let mut accepted: Vec<(&&ListedVersion, &Provenance)> = accepted.collect();
        let Some(newest) = accepted.first().map(|(version, _)| version.version.clone()) else {
            let refused = others.iter().find(|other| !other.peers.is_empty());
            let refused = refused.map(|other| self.why_not_taken(name, other, order(other)));
            let damage = local.damage().map(|damage| format!("{damage}; `banyan library get` repairs it"));
            let subject = Subject::of_title(name, &here.version);
            let job = self.jobs.begin(Kind::Update, here.package, subject, None)?;
            job.set_bytes(here.bytes, here.bytes);
            let finding = if !is_sent {
                format!("{name} {} is here already", here.version)
            } else if is_confirmed {
                format!("{name} is the newest transfer that the reachable peers have")
            } else {
                format!(
                    "cannot tell whether {name} is the newest: no reachable peer has this or a later transfer for \
                     this node"
                )
            };
            job.note([finding].into_iter().chain(refused).chain(damage));
            job.end(Ok(()));
            return Ok(job.view());
        };
        accepted.retain(|(version, _)| compare_versions(&version.version, &newest).is_eq());
        // If several packages have the same version, prefer those that an author still holds,
        // since those are the most recent.
        let is_firsthand = |from: &Provenance| from.authors.iter().any(|author| from.holders.contains(&author.peer));
        if accepted.iter().any(|(_, from)| is_firsthand(from)) {
            accepted.retain(|(_, from)| is_firsthand(from));
        }
        match &accepted[..] {
            [(version, _)] => self.get_found(Kind::Update, &found(version), false),
            several => {
                let choices = several.iter().map(|(version, _)| short_id(version.package)).collect();
                Err(LibraryError::Ambiguous { selector: name.to_owned(), choices })
            }
        }
    }

    /// The holders of `version`, and the authors that they report. Holders that wrote the `current` version are asked first.
    async fn provenance(self: &Arc<Self>, version: &ListedVersion, current: &Current) -> Provenance {
        let mut asked: Vec<PeerId> = version.peers.iter().chain(&version.partial).copied().collect();
        sort::by_key(&mut asked, |peer| !current.provenance.authors.iter().any(|author| author.peer == *peer));
        Provenance { authors: self.ask_authors(version.package, &asked).await.0, holders: version.peers.clone() }
    }

    fn why_not_taken(&self, name: &str, other: &ListedVersion, order: Ordering) -> String {
        let who = other.peers.first().map(|peer| self.packages.name_of(peer)).unwrap_or_default();
        let get = format!("`banyan library get {}`", short_id(other.package));
        match order {
            Ordering::Equal => {
                format!("{who} has other files under the same version: raise version= there, or fetch them by {get}")
            }
            _ => format!(
                "{who} has {name} {}, which is not known to be by the same author: fetch it by {get}",
                other.version
            ),
        }
    }
}
