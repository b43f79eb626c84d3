//! Removing members permanently (forgetting): by name, or by dismissing a problem that is about one.

use std::{collections::BTreeMap, time::Duration};

use banyan_gossip::PeerId;
use banyan_proto::views::{peers::PeerName, problems::Problem};
use tokio::time::{sleep, timeout};

use super::node::Node;
use crate::{
    core::{
        forgetting::{Member, MemberState},
        tracks::named_subscribers::{FOLLOWER_AWAY, FOLLOWER_BEHIND},
    },
    topics::WRITER_ABSENT,
    types::NodeError,
};

/// How long to wait for the mesh to declare an unresponsive peer dead. That usually takes 5 s.
const DEATH_WAIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum length of the start or end of an id.
const ID_PART_CHARS_MIN: usize = 3;
/// Maximum number of peers listed for an ambiguous name.
const LISTED_MAX: usize = 16;

/// Why nobody was forgotten.
#[derive(Debug, thiserror::Error)]
pub enum ForgetError {
    /// The node of this name is running.
    #[error("{0} is running, so it cannot be forgotten")]
    Running(String),
    /// A name is unknown or ambiguous, or this node has stopped.
    #[error(transparent)]
    Node(#[from] NodeError),
}

type Members = BTreeMap<PeerId, Member>;

impl Node {
    /// Tells all nodes that the members with these `names` are gone for good, and returns those members. If one has only just
    /// failed, waits until the mesh has noticed.
    ///
    /// # Errors
    /// [`ForgetError`]: nobody was forgotten.
    pub async fn forget(&self, names: &[String]) -> Result<Vec<PeerName>, ForgetError> {
        let members = self.members().await?;
        let mut chosen = Members::new();
        for name in names {
            chosen.extend(select(&members, name)?);
        }
        for (peer, member) in chosen.iter().filter(|(_, member)| member.state == MemberState::Live) {
            if *peer == self.peer_id() || !self.dies(*peer).await {
                return Err(ForgetError::Running(member.label.clone().unwrap_or_else(|| peer.to_string())));
            }
        }
        self.forget_peers(chosen.iter().map(|(peer, member)| (*peer, member.label.clone())).collect()).await?;
        Ok(chosen.into_iter().map(|(peer, it)| PeerName { peer_id: peer.to_string(), label: it.label }).collect())
    }

    /// As [`Node::forget`], for `peers` with their labels. A peer that is running is readmitted as soon as it is heard.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn forget_peers(&self, peers: Vec<(PeerId, Option<String>)>) -> Result<(), NodeError> {
        self.core.call(|core| core.forget_peers(peers)).await
    }

    /// Takes the problems of a `kind` off the list, or only the one about `subject`, and returns them. The absent machines of
    /// dismissed writers and durable subscribers are forgotten.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn dismiss(&self, kind: &str, subject: Option<&str>) -> Result<Vec<Problem>, NodeError> {
        let dismissed = self.problems().dismiss(kind, subject);
        let mut blamed = Vec::new();
        if kind == WRITER_ABSENT.name() {
            blamed = self.topics.absent_writers();
        } else if [FOLLOWER_AWAY.name(), FOLLOWER_BEHIND.name()].contains(&kind) {
            let gone = self.members().await?.into_iter().filter(|(_, member)| member.state == MemberState::Gone);
            blamed.extend(gone.map(|(peer, member)| (peer, member.label)));
        }
        blamed.retain(|(peer, label)| {
            let name = label.clone().unwrap_or_else(|| peer.to_string());
            dismissed.iter().any(|problem| problem.subject == name)
        });
        self.forget_peers(blamed).await?;
        Ok(dismissed)
    }

    /// The nodes that the core task, the topics or the library remember.
    async fn members(&self) -> Result<Members, NodeError> {
        let mut members = self.core.call(|core| core.known_members()).await?;
        let receivers = self.sender().offline_nodes(&[]).await.unwrap_or_default();
        for (peer, label) in self.topics.noted_peers().into_iter().chain(receivers) {
            let member = members.entry(peer).or_insert(Member { label: None, state: MemberState::Gone });
            member.label = member.label.take().or(label);
        }
        Ok(members)
    }

    /// Whether the live `peer` is declared dead, rather than answering a ping.
    async fn dies(&self, peer: PeerId) -> bool {
        let id = peer.to_string();
        let answers = async {
            while self.ping(&id).await.is_err() {
                sleep(5 * POLL_INTERVAL).await;
            }
        };
        let is_gone = async {
            let members = || self.core.call(|core| core.known_members());
            while members().await.is_ok_and(|all| all.get(&peer).is_some_and(|it| it.state == MemberState::Live)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = answers => false,
            gone = timeout(DEATH_WAIT, is_gone) => gone.is_ok(),
        }
    }
}

/// The members that `name` stands for. A label selects all absent nodes that have it, since a replacement may have taken it over.
fn select(members: &Members, name: &str) -> Result<Members, NodeError> {
    if let Ok(peer) = name.parse() {
        let unknown = Member { label: None, state: MemberState::Gone };
        return Ok([(peer, members.get(&peer).cloned().unwrap_or(unknown))].into());
    }
    let matching = |is_meant: &dyn Fn(&PeerId, &Member) -> bool| -> Members {
        members.iter().filter(|(peer, it)| is_meant(peer, it)).map(|(peer, it)| (*peer, it.clone())).collect()
    };
    for state in [MemberState::Gone, MemberState::Live, MemberState::Forgotten] {
        let bearers = matching(&|_, member| member.state == state && member.label.as_deref() == Some(name));
        if !bearers.is_empty() {
            return Ok(bearers);
        }
    }
    let abbreviated = matching(&|peer, _| {
        let id = peer.to_string();
        name.len() >= ID_PART_CHARS_MIN && (id.starts_with(name) || id.ends_with(name))
    });
    let text = name.chars().take(160).collect();
    match abbreviated.len() {
        0 => Err(NodeError::UnknownPeer(text)),
        1 => Ok(abbreviated),
        _ => {
            let peers = abbreviated.keys().take(LISTED_MAX).map(ToString::to_string).collect();
            Err(NodeError::AmbiguousPeer { text, peers })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_stands_for_its_absent_bearers_and_never_for_their_replacement() {
        use MemberState::{Forgotten, Gone, Live};
        let peer = |number| PeerId::from_key_bytes([number; 32]);
        let known = [("web", Gone), ("web", Live), ("web", Gone), ("db", Forgotten), ("db", Live), ("old", Forgotten)];
        let members: Members = (0..)
            .zip(known)
            .map(|(at, (label, state))| (peer(at), Member { label: Some(label.into()), state }))
            .collect();
        let chosen = |name: &str| select(&members, name).map(|chosen| chosen.into_keys().collect::<Vec<_>>()).ok();
        assert_eq!(chosen("web"), Some(vec![peer(0), peer(2)]));
        assert_eq!(chosen("db"), Some(vec![peer(4)]), "it may have just failed");
        assert_eq!(chosen("old"), Some(vec![peer(5)]));
        assert_eq!(chosen(&peer(2).short()), Some(vec![peer(2)]));
        assert_eq!(chosen(&peer(9).to_string()), Some(vec![peer(9)]));
        assert_eq!([chosen("nobody"), chosen("12D3"), chosen("")], [None, None, None]);
    }
}
