//! Package updates: asks peers for the authors of packages, and chooses the newest version that has the same author as the
//! local copy.

use std::{cmp::Ordering, sync::Arc, time::Duration};

use banyan_gossip::{PeerId, unstable::sort};
use banyan_library::{
    author::{self, AUTHORS_MAX, Author, Current, Provenance},
    catalog::{
        Holding,
        merged::{ListedTitle, ListedVersion},
    },
    manifest::PackageId,
    transaction::LibraryId,
    unstable::{Question, Subject},
};
use banyan_proto::views::library::JobView;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, timeout_at};

use super::{
    Kind, LibraryError, Shared,
    held::Held,
    lock,
    operations::{Found, short_id},
    root::Content,
    selector::compare_versions,
};

/// Timeout for asking peers for the authors of a package.
const AUTHORS_TIMEOUT: Duration = Duration::from_secs(5);
/// After the first response that names an author, the other peers have this long to respond.
const AUTHORS_GRACE: Duration = Duration::from_millis(300);
/// Maximum number of versions that an update considers, newest first.
const CANDIDATES_MAX: usize = 16;

impl Shared {
    /// The response to a request for the authors of `package`; `None` if this node does not offer it.
    pub(super) fn authors_blob(&self, package: PackageId) -> Option<Vec<u8>> {
        let authors = match self.held(package)? {
            Held::Complete { root, local, .. } if matches!(local.content, Content::Made(..)) => {
                vec![Author::new(self.me, root.library.id())]
            }
            Held::Complete { local, .. } => local.authors().to_vec(),
            Held::Partial(partial) => partial.authors.clone(),
            Held::Sent(_) => {
                // No library holds it, so an id that no other node has stands for one.
                let hash = blake3::hash(self.me.to_string().as_bytes());
                vec![Author::new(self.me, LibraryId(std::array::from_fn(|at| hash.as_bytes()[at])))]
            }
        };
        Some(author::encode(&authors))
    }

    /// Asks the first `AUTHORS_MAX` of `peers` for the authors of `package`. Returns the authors, and the peers that
    /// named any.
    pub(super) async fn ask_authors(
        self: &Arc<Self>,
        package: PackageId,
        peers: &[PeerId],
    ) -> (Vec<Author>, Vec<PeerId>) {
        let ask = |peer: PeerId| async move { (peer, self.question(peer, Question::Authors(package)).await) };
        let mut asked: FuturesUnordered<_> = peers.iter().copied().take(AUTHORS_MAX).map(ask).collect();
        let (mut authors, mut informed, mut deadline) = (Vec::new(), Vec::new(), Instant::now() + AUTHORS_TIMEOUT);
        while let Ok(Some((peer, answer))) = timeout_at(deadline, asked.next()).await {
            let named = answer.and_then(Result::ok).map(|bytes| author::decode(&bytes)).unwrap_or_default();
            if !named.is_empty() {
                author::merge(&mut authors, named);
                informed.push(peer);
                deadline = deadline.min(Instant::now() + AUTHORS_GRACE);
            }
        }
        (authors, informed)
    }

    pub(super) async fn update(self: &Arc<Self>, name: &str) -> Result<JobView, LibraryError> {
        let mut sendings = self.look_for_newer(name).await;
        let newer = sendings.take_updates();
        if !newer.is_empty() {
            return self.catch_up(Kind::Update, newer);
        }
        let mut titles = lock(&self.state).titles();
        titles.retain(|(_, title)| title.name == name);
        // Several places may hold a sending of that name.
        let is_confirmed = titles
            .iter()
            .flat_map(|(_, title)| &title.versions)
            .all(|version| version.here <= Some(Holding::Partial) || sendings.outdated.contains(&version.package));
        // The name means something that was sent only if no author shares a package of that name.
        let is_meant = |(sender, title): &(Option<_>, ListedTitle)| {
            sender.is_none() || title.versions.iter().any(|it| it.here.is_some())
        };
        let (is_sent, mut versions) = titles
            .into_iter()
            .find(is_meant)
            .map(|(sender, title)| (sender.is_some(), title.versions))
            .unwrap_or_default();
        versions.retain(|version| version.here.is_some() || !sendings.outdated.contains(&version.package));
        sort::by(&mut versions, |a, b| compare_versions(&b.version, &a.version).then(b.here.cmp(&a.here)));
        let found = |version: &ListedVersion| Found { name: name.to_owned(), version: version.clone() };
        let is_in_place = |version: &&ListedVersion| version.here > Some(Holding::Partial);
        let Some(here) = versions.iter().find(is_in_place) else {
            let fetching = versions.iter().find(|version| version.here.is_some());
            let cure = if sendings.take_lacking(name).is_some() { "; `banyan library get` fetches it" } else { "" };
            let fetching =
                fetching.ok_or_else(|| LibraryError::NotFound(format!("nothing of {name} is here to update{cure}")))?;
            return self.get_found(Kind::Update, &found(fetching), false);
        };
        // Peers of version 0.3.0 do not tell which of two sendings is the newer.
        let order = |version: &ListedVersion| {
            if is_sent { Ordering::Equal } else { compare_versions(&version.version, &here.version) }
        };
        let others = versions.iter().filter(|version| !is_in_place(version) && order(version) != Ordering::Less);
        let others: Vec<&ListedVersion> = others.take(CANDIDATES_MAX).collect();
        let (root, folder, local) = self.find_local(here.package)?;
        let mut current = Current {
            provenance: Provenance { authors: local.authors().to_vec(), holders: here.peers.clone() },
            sources: root.sources(&folder, here.package),
        };
        current.sources.retain(|peer| lock(&self.state).members.contains(peer));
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
            let job = lock(&self.state).jobs.begin(Kind::Update, here.package, subject, &self.port, None)?;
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
        let who = other.peers.first().map(ToString::to_string).unwrap_or_default();
        let who = lock(&self.state).labels.get(&who).cloned().unwrap_or(who);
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
