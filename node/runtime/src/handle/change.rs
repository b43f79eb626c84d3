//! Methods that change the settings of a running node.

use std::{collections::BTreeMap, time::Duration};

use banyan_gossip::PeerId;
use banyan_transport::host;
use banyan_tree::Rules;
use tokio::time::timeout;

use super::node::Node;
use crate::{core::check_site, types::NodeError};

/// The timeout of a join, longer than any dial and handshake.
const JOIN_TIMEOUT: Duration = Duration::from_secs(25);
/// Maximum number of bootstrap addresses.
const BOOTSTRAPS_MAX: usize = 64;

impl Node {
    /// Changes the number of slots that this node offers to children. If it is lowered, excess children move gracefully
    /// to other parents.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn set_capacity(&self, slots: u16) -> Result<(), NodeError> {
        self.core.call(move |core| core.set_capacity(slots)).await
    }

    /// Sets and removes tags of this node; a key in both lists is set. Returns all of its tags.
    ///
    /// # Errors
    /// [`NodeError::InvalidTag`]: nothing has changed. [`NodeError::Shutdown`].
    pub async fn change_tags(
        &self,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
    ) -> Result<BTreeMap<String, String>, NodeError> {
        self.core.call(move |core| core.change_tags(set, &unset)).await?
    }

    /// Replaces all of this node's tags.
    ///
    /// # Errors
    /// As [`Node::change_tags`].
    pub async fn set_tags(&self, tags: BTreeMap<String, String>) -> Result<(), NodeError> {
        self.core.call(|core| core.set_tags(tags)).await?
    }

    /// Sets this node's [site](crate::Builder::site). With `None`, the site is derived from the subnet again.
    ///
    /// # Errors
    /// [`NodeError::InvalidSite`]: nothing has changed. [`NodeError::Shutdown`].
    pub async fn set_site(&self, name: Option<String>) -> Result<(), NodeError> {
        name.as_deref().map_or(Ok(()), check_site)?;
        self.core.call(|core| core.set_site(name)).await
    }

    /// Replaces the access rules. The node drops children that may not follow a track, and stops following origins
    /// that may not publish it. This node's own publications and subscriptions continue.
    ///
    /// # Errors
    /// [`NodeError::Shutdown`].
    pub async fn set_rules(&self, rules: Rules) -> Result<(), NodeError> {
        self.core.call(|core| core.set_rules(rules)).await
    }

    /// Broadcasts a user event: every node, this one included, reports one [`Event::User`](banyan_proto::views::Event::User).
    /// Returns the event's id. A name has 1 to 64 bytes, a payload at most 512.
    ///
    /// # Errors
    /// [`NodeError::Event`]: nothing was sent. [`NodeError::Shutdown`].
    pub async fn tell(&self, name: String, payload: String) -> Result<String, NodeError> {
        Ok(self.core.call(|core| core.tell(name, payload)).await??)
    }

    /// Joins the mesh through a multiaddr or `host:port`, and returns the peer found there. Unlike a bootstrap address,
    /// this one is tried once and not kept.
    ///
    /// # Errors
    /// [`NodeError::Address`], [`NodeError::NotJoined`], [`NodeError::Shutdown`].
    pub async fn join(&self, address: &str) -> Result<PeerId, NodeError> {
        self.dial(vec![parse(address)?], address).await
    }

    /// Links this node to the first peer that answers at one of `addresses`. `address` names them in error messages.
    pub(super) async fn dial(&self, addresses: Vec<host::Multiaddr>, address: &str) -> Result<PeerId, NodeError> {
        let not_joined = |reason| NodeError::NotJoined { address: truncated(address), reason };
        let joined = self.core.ask(|core, reply| core.join(addresses, reply));
        match timeout(JOIN_TIMEOUT, joined).await {
            Ok(Ok(Err(NodeError::NotJoined { reason, .. }))) => Err(not_joined(reason)),
            Ok(joined) => joined?,
            Err(_) => Err(not_joined("no answer in time".to_owned())),
        }
    }

    /// Replaces the bootstrap addresses.
    ///
    /// # Errors
    /// [`NodeError::Address`]: nothing has changed. [`NodeError::Shutdown`].
    pub async fn set_bootstraps(&self, addresses: &[String]) -> Result<(), NodeError> {
        let parsed = addresses.iter().map(|address| parse(address)).collect::<Result<Vec<_>, _>>()?;
        if parsed.len() > BOOTSTRAPS_MAX {
            let address = truncated(&addresses[BOOTSTRAPS_MAX]);
            return Err(NodeError::Address { address, reason: "there are 64 others".to_owned() });
        }
        self.core.call(|core| core.set_bootstraps(parsed)).await
    }
}

fn parse(address: &str) -> Result<host::Multiaddr, NodeError> {
    let invalid = |error: host::AddressError| NodeError::Address {
        address: truncated(&error.text),
        reason: error.reason.to_owned(),
    };
    host::parse_address(address).map_err(invalid)
}

/// Shortens untrusted text for a message.
fn truncated(address: &str) -> String {
    address.chars().take(160).collect()
}
