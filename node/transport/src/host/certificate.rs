//! Verifying the certificate that proves a peer's id.
//!
//! `libp2p-tls` refuses certificates that are not valid yet, and the certificates that it makes are valid from 1975. A
//! computer without a clock battery starts in 1970, and its clock stays wrong until it finds a time server. An isolated
//! network has no time server. Each node makes a new certificate at every start, so the dates mean nothing. This module
//! ignores them while the clock is clearly wrong. Everything else is verified as the specification requires.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use libp2p::{PeerId, identity::PublicKey};
use libp2p_tls::certificate::{self, P2pCertificate};
use rustls::{SignatureScheme, pki_types::CertificateDer};
use x509_parser::{certificate::X509Certificate, oid_registry::Oid, prelude::FromDer};

/// The prefix that the peer signs together with the certificate's key.
const SIGNATURE_PREFIX: &[u8] = b"libp2p-tls-handshake:";
/// The extension that holds the peer's key and signature.
const EXTENSION: [u64; 9] = [1, 3, 6, 1, 4, 1, 53594, 1, 1];
/// The start of the certificates' validity, as Unix time. A clock that shows an earlier time is wrong.
const VALIDITY_START: Duration = Duration::from_secs(6 * 365 * 24 * 3600);

/// The algorithm of the signature, in DER.
const ECDSA_WITH_SHA256: [u8; 12] = [0x30, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02];

/// Why a certificate is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refused {
    #[error(transparent)]
    Dated(#[from] certificate::ParseError),
    #[error("it is none of libp2p")]
    Malformed,
    #[error("a signature is wrong")]
    Signature,
}

/// A certificate that was verified.
#[expect(clippy::large_enum_variant, reason = "there is one at a time, for a moment")]
pub(super) enum Certificate<'a> {
    Dated(P2pCertificate<'a>),
    Undated { key: Vec<u8>, peer: PeerId },
}

impl<'a> Certificate<'a> {
    /// Verifies the certificate `der`. `now` is the system time, which may be wrong.
    pub(super) fn verify(der: &'a CertificateDer<'a>, now: SystemTime) -> Result<Self, Refused> {
        if now >= UNIX_EPOCH + VALIDITY_START { Ok(Self::Dated(certificate::parse(der)?)) } else { verify_undated(der) }
    }

    /// The peer that the certificate belongs to.
    pub(super) fn peer(&self) -> PeerId {
        match self {
            Self::Dated(certificate) => certificate.peer_id(),
            Self::Undated { peer, .. } => *peer,
        }
    }

    /// Verifies that `signature` over `message` was made with the certificate's key.
    pub(super) fn verify_signature(
        &self,
        scheme: SignatureScheme,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), Refused> {
        match self {
            Self::Dated(certificate) => {
                certificate.verify_signature(scheme, message, signature).map_err(|_| Refused::Signature)
            }
            Self::Undated { key, .. } if scheme == SignatureScheme::ECDSA_NISTP256_SHA256 => {
                verify_ecdsa(key, message, signature)
            }
            Self::Undated { .. } => Err(Refused::Signature),
        }
    }
}

/// Verifies the structure and the signatures of a certificate, but not its dates.
fn verify_undated<'a>(der: &CertificateDer<'_>) -> Result<Certificate<'a>, Refused> {
    let (rest, certificate) = X509Certificate::from_der(der).map_err(|_| Refused::Malformed)?;
    let oid = Oid::from(&EXTENSION).expect("it is an object identifier");
    let (ours, others): (Vec<_>, Vec<_>) = certificate.extensions().iter().partition(|extension| extension.oid == oid);
    // The bytes after the signed part are unsigned and parsed leniently, so require their exact encoding.
    let signature = certificate.signature_value.as_ref();
    let head = u8::try_from(signature.len() + 1).map(|length| [0x03, length, 0x00]).map_err(|_| Refused::Malformed)?;
    let before = der.strip_suffix(signature).and_then(|before| before.strip_suffix(&head));
    let typed = before.is_some_and(|before| before.ends_with(&ECDSA_WITH_SHA256));
    let whole = rest.is_empty()
        && typed
        && certificate.signature_algorithm == certificate.tbs_certificate.signature
        && certificate.signature_value.unused_bits == 0;
    let ([ours], true) = (&ours[..], whole && !others.iter().any(|extension| extension.critical)) else {
        return Err(Refused::Malformed);
    };
    // A sequence of two octet strings: the peer's key, and its signature.
    let (content, rest) = field(ours.value, 0x30).ok_or(Refused::Malformed)?;
    let (host_key, after) = field(content, 0x04).ok_or(Refused::Malformed)?;
    let (host_signature, end) = field(after, 0x04).ok_or(Refused::Malformed)?;
    if !rest.is_empty() || !end.is_empty() {
        return Err(Refused::Malformed);
    }
    let host_key = PublicKey::try_decode_protobuf(host_key).map_err(|_| Refused::Malformed)?;
    let key = certificate.public_key();
    if !host_key.verify(&[SIGNATURE_PREFIX, key.raw].concat(), host_signature) {
        return Err(Refused::Signature);
    }
    let key = key.subject_public_key.as_ref().to_vec();
    verify_ecdsa(&key, certificate.tbs_certificate.as_ref(), certificate.signature_value.as_ref())?;
    Ok(Certificate::Undated { key, peer: host_key.to_peer_id() })
}

/// The content of a DER field with type `tag`, and the bytes after it.
fn field(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (&[found, length], rest) = der.split_first_chunk()?;
    let (length, rest) = match length {
        ..=0x7f => (usize::from(length), rest),
        0x81 => rest.split_first().map(|(length, rest)| (usize::from(*length), rest))?,
        _ => return None,
    };
    (found == tag).then(|| rest.split_at_checked(length))?
}

/// Verifies an ECDSA P-256 signature with SHA-256, the scheme of `libp2p-tls` certificates.
fn verify_ecdsa(key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), Refused> {
    let known = crate::crypto::provider().signature_verification_algorithms.mapping;
    let ours = known.iter().find(|(scheme, _)| *scheme == SignatureScheme::ECDSA_NISTP256_SHA256);
    let algorithm = ours.and_then(|(_, algorithms)| algorithms.first()).ok_or(Refused::Signature)?;
    algorithm.verify_signature(key, message, signature).map_err(|_| Refused::Signature)
}

#[cfg(test)]
mod tests {
    use libp2p::identity::Keypair;

    use super::*;

    #[test]
    fn a_clock_in_1970_changes_nothing_about_who_is_believed() {
        let alice = Keypair::generate_ed25519();
        let (der, _) = certificate::generate(&alice).expect("a certificate");
        for now in [UNIX_EPOCH, UNIX_EPOCH + Duration::from_hours(24), SystemTime::now()] {
            let verified = Certificate::verify(&der, now).expect("it is right");
            assert_eq!(verified.peer(), alice.public().to_peer_id());
            assert!(verified.verify_signature(SignatureScheme::ECDSA_NISTP256_SHA256, b"hello", &[0x30, 0]).is_err());
        }
    }

    #[test]
    fn a_certificate_with_any_byte_changed_is_refused_in_1970() {
        let (der, _) = certificate::generate(&Keypair::generate_ed25519()).expect("a certificate");
        for place in 0..der.len() {
            let mut changed = der.to_vec();
            changed[place] ^= 1;
            assert!(Certificate::verify(&changed.into(), UNIX_EPOCH).is_err(), "byte {place}");
        }
        for length in 0..der.len() {
            assert!(Certificate::verify(&der[..length].to_vec().into(), UNIX_EPOCH).is_err(), "{length} bytes");
        }
    }
}
