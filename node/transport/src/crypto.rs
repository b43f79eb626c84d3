//! The cryptography of every TLS connection over TCP; see `docs/decisions/0003-transport-settings.md`.

use rustls::crypto::{CryptoProvider, ring};

/// The algorithms of `ring`. X25519 comes first: P-384, which rustls would choose, takes most of a handshake's processor time.
#[allow(deprecated, reason = "only for its lack of post-quantum algorithms, and only in newer versions of rustls")]
pub(crate) fn provider() -> CryptoProvider {
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1, ring::kx_group::SECP384R1];
    CryptoProvider { kx_groups, ..ring::default_provider() }
}

#[cfg(test)]
mod tests {
    use rustls::NamedGroup;

    #[test]
    fn a_client_offers_x25519_first_and_a_server_still_takes_what_older_nodes_offer() {
        let groups: Vec<NamedGroup> = super::provider().kx_groups.iter().map(|group| group.name()).collect();
        assert!(groups[0] == NamedGroup::X25519 && groups.contains(&NamedGroup::secp384r1));
    }
}
