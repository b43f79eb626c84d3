//! The TLS 1.3 handshake of libp2p (`/tls/1.0.0`), with AES-GCM preferred.
//!
//! Wire-compatible with `libp2p-tls`, whose certificates it uses. It differs in three ways. First, the order of
//! ciphers: `libp2p-tls` always prefers ChaCha20, which halves the throughput between machines with AES instructions.
//! Second, sessions are never resumed, so each connection presents its certificate. Third, `SSLKEYLOGFILE` is ignored.
//! QUIC uses libp2p's own handshake, which keeps libp2p's cipher order and honours that variable.
//!
//! Specification: <https://github.com/libp2p/specs/blob/master/tls/tls.md>.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::SystemTime,
};

use futures::{
    future::{BoxFuture, FutureExt},
    io::{AsyncRead, AsyncWrite},
};
use futures_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use libp2p::{
    PeerId,
    core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo},
    identity::Keypair,
};
use libp2p_tls::certificate;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme, SupportedCipherSuite,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{
        CryptoProvider, aws_lc_rs,
        ring::{cipher_suite, kx_group},
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        NoServerSessionStorage,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::{CertifiedKey, SingleCertAndKey},
};

use super::{
    certificate::{Certificate, Refused},
    low_water::Records,
    yamux::FRAME_BYTES,
};

/// The application protocol that libp2p asks for.
const ALPN: &[u8] = b"libp2p";
/// The limit on one connection's unsent ciphertext: enough for a whole muxer frame.
const BUFFER_BYTES: usize = 2 * FRAME_BYTES;

/// The connection upgrade: authenticates the remote and encrypts.
#[derive(Clone)]
pub(super) struct Tls {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TlsError {
    #[error("TLS handshake failed: {0}")]
    Handshake(#[from] io::Error),
    #[error("TLS certificate refused: {0}")]
    Certificate(#[from] Refused),
    #[error("no TLS certificate was shown")]
    NoCertificate,
}

/// Why the upgrade could not be set up; the caller's key or the crypto library is at fault.
#[derive(Debug, thiserror::Error)]
pub(super) enum SetupError {
    #[error("no certificate: {0}")]
    Certificate(#[from] certificate::GenError),
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
}

impl Tls {
    pub(super) fn new(identity: &Keypair) -> Result<Self, SetupError> {
        let provider = Arc::new(CryptoProvider { cipher_suites: cipher_suites(), ..crate::crypto::provider() });
        let (certificate, key) = certificate::generate(identity)?;
        let key = provider.key_provider.load_private_key(key)?;
        let identity = Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![certificate], key)));

        // Offer only X25519: a rustls server asks for P-384 whenever the client lists it, and that takes most of a
        // handshake's processor time.
        let dialling = CryptoProvider { kx_groups: vec![kx_group::X25519], ..CryptoProvider::clone(&provider) };
        let mut client = ClientConfig::builder_with_provider(Arc::new(dialling))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous() // "dangerous" because there is no authority: the certificate proves the peer id
            .with_custom_certificate_verifier(Arc::new(Verifier))
            .with_client_cert_resolver(identity.clone());
        client.alpn_protocols = vec![ALPN.to_vec()];
        client.resumption = Resumption::disabled();

        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(Verifier))
            .with_cert_resolver(identity);
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        Ok(Self { client: Arc::new(client), server: Arc::new(server) })
    }
}

/// The cipher suites in order of preference: AES-GCM first if the processor has AES instructions, otherwise ChaCha20. A
/// server uses the client's first choice.
fn cipher_suites() -> Vec<SupportedCipherSuite> {
    let mut suites = vec![
        // aws-lc is nearly twice as fast as ring with these instructions, and half as fast without them.
        match has_wide_aes_instructions() {
            true => aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256,
            false => cipher_suite::TLS13_AES_128_GCM_SHA256,
        },
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    if !has_aes_instructions() {
        suites.rotate_right(1);
    }
    suites
}

fn has_aes_instructions() -> bool {
    #[cfg(any(target_arch = "x86", target_arch = "x86_64"))]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86", target_arch = "x86_64", target_arch = "aarch64")))]
    return false;
}

/// Whether the processor has AES and carry-less multiplication for registers of 512 bits.
fn has_wide_aes_instructions() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("avx512vl")
        && is_x86_feature_detected!("vaes")
        && is_x86_feature_detected!("vpclmulqdq");
    #[cfg(not(target_arch = "x86_64"))]
    return false;
}

impl UpgradeInfo for Tls {
    type Info = &'static str;
    type InfoIter = std::iter::Once<Self::Info>;

    fn protocol_info(&self) -> Self::InfoIter {
        std::iter::once("/tls/1.0.0")
    }
}

impl<C> InboundConnectionUpgrade<C> for Tls
where
    C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    type Output = (PeerId, TlsStream<Records<C>>);
    type Error = TlsError;
    type Future = BoxFuture<'static, Result<Self::Output, TlsError>>;

    fn upgrade_inbound(self, socket: C, _: Self::Info) -> Self::Future {
        async move { finish(TlsAcceptor::from(self.server).accept(Records::new(socket)).await?.into()) }.boxed()
    }
}

impl<C> OutboundConnectionUpgrade<C> for Tls
where
    C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    type Output = (PeerId, TlsStream<Records<C>>);
    type Error = TlsError;
    type Future = BoxFuture<'static, Result<Self::Output, TlsError>>;

    fn upgrade_outbound(self, socket: C, _: Self::Info) -> Self::Future {
        // An IP address as the server name disables SNI, as the specification requires.
        let name = ServerName::IpAddress(IpAddr::V4(Ipv4Addr::UNSPECIFIED).into());
        async move { finish(TlsConnector::from(self.client).connect(name, Records::new(socket)).await?.into()) }.boxed()
    }
}

fn finish<C>(mut stream: TlsStream<C>) -> Result<(PeerId, TlsStream<C>), TlsError> {
    match &mut stream {
        TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES)),
        TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES)),
    }
    let Some([certificate]) = stream.get_ref().1.peer_certificates() else { return Err(TlsError::NoCertificate) };
    let peer = Certificate::verify(certificate, SystemTime::now())?.peer();
    Ok((peer, stream))
}

/// Accepts exactly one self-signed certificate whose extension is signed by the peer's key.
#[derive(Debug)]
struct Verifier;

fn verify_certificate(
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Result<(), rustls::Error> {
    if !intermediates.is_empty() {
        return Err(rustls::Error::General("more than one certificate".into()));
    }
    Certificate::verify(end_entity, SystemTime::now()).map(drop).map_err(refused)
}

fn refused(error: Refused) -> rustls::Error {
    match error {
        Refused::Dated(error) => error.into(),
        error => rustls::Error::General(error.to_string()),
    }
}

fn verify_signature(
    certificate: &CertificateDer<'_>,
    message: &[u8],
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let certificate = Certificate::verify(certificate, SystemTime::now()).map_err(refused)?;
    certificate.verify_signature(signature.scheme, message, signature.signature()).map_err(refused)?;
    Ok(HandshakeSignatureValid::assertion())
}

fn tls12() -> rustls::Error {
    rustls::Error::General("only TLS 1.3 is spoken".into())
}

/// The schemes of `libp2p-tls`, most preferred first.
fn schemes() -> Vec<SignatureScheme> {
    vec![
        SignatureScheme::ECDSA_NISTP384_SHA384,
        SignatureScheme::ECDSA_NISTP256_SHA256,
        SignatureScheme::ED25519,
        SignatureScheme::RSA_PSS_SHA512,
        SignatureScheme::RSA_PSS_SHA384,
        SignatureScheme::RSA_PSS_SHA256,
        SignatureScheme::RSA_PKCS1_SHA512,
        SignatureScheme::RSA_PKCS1_SHA384,
        SignatureScheme::RSA_PKCS1_SHA256,
    ]
}

// rustls has one trait for each side of the handshake, so the same checks are wired up twice.
impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        verify_certificate(end_entity, intermediates)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_signature(certificate, message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        verify_certificate(end_entity, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_signature(certificate, message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::compat::TokioAsyncReadCompatExt;

    use super::*;

    #[tokio::test]
    async fn each_end_learns_the_others_peer_id_in_one_round_of_x25519_and_over_aes_gcm() {
        let (alice, bob) = (Keypair::generate_ed25519(), Keypair::generate_ed25519());
        let (a, b) = tokio::io::duplex(4096);
        let (dialled, accepted) = futures::join!(
            Tls::new(&alice).expect("tls").upgrade_outbound(a.compat(), ""),
            Tls::new(&bob).expect("tls").upgrade_inbound(b.compat(), ""),
        );
        let ((found_bob, stream), (found_alice, _)) = (dialled.expect("dialled"), accepted.expect("accepted"));
        assert_eq!((found_bob, found_alice), (bob.public().to_peer_id(), alice.public().to_peer_id()));
        let session = stream.get_ref().1;
        assert_eq!(session.handshake_kind(), Some(rustls::HandshakeKind::Full));
        let group = session.negotiated_key_exchange_group().expect("handshake is done");
        assert_eq!(group.name(), rustls::NamedGroup::X25519);
        if has_aes_instructions() {
            let suite = session.negotiated_cipher_suite().expect("handshake is done");
            assert_eq!(suite, cipher_suite::TLS13_AES_128_GCM_SHA256);
        }
    }

    #[tokio::test]
    async fn it_understands_the_tls_of_libp2p_at_both_ends() {
        let (alice, bob) = (Keypair::generate_ed25519(), Keypair::generate_ed25519());
        let theirs = libp2p_tls::Config::new(&bob).expect("tls");
        let (a, b) = tokio::io::duplex(4096);
        let (dialled, accepted) = futures::join!(
            Tls::new(&alice).expect("tls").upgrade_outbound(a.compat(), ""),
            theirs.clone().upgrade_inbound(b.compat(), ""),
        );
        assert_eq!(dialled.expect("dialled").0, bob.public().to_peer_id());
        assert_eq!(accepted.expect("accepted").0, alice.public().to_peer_id());

        let (a, b) = tokio::io::duplex(4096);
        let (dialled, accepted) = futures::join!(
            theirs.upgrade_outbound(a.compat(), ""),
            Tls::new(&alice).expect("tls").upgrade_inbound(b.compat(), ""),
        );
        assert_eq!(dialled.expect("dialled").0, alice.public().to_peer_id());
        assert_eq!(accepted.expect("accepted").0, bob.public().to_peer_id());
    }
}
