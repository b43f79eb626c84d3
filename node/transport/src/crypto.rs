//! The cryptography of every TLS connection over TCP; see `docs/decisions/0003-transport-settings.md`.

use rustls::crypto::CryptoProvider;

/// The algorithms of `ring`.
#[allow(deprecated, reason = "only for its lack of post-quantum algorithms, and only in newer versions of rustls")]
pub(crate) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
