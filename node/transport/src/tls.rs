//! The certificate of a TLS port: read from PEM files, and read again when they change.

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use banyan_system::lock;
use futures_rustls::TlsAcceptor;
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
};
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

/// Largest file of certificates or of a key, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum length of a chain that is completed from a file of authorities.
const CHAIN_MAX: usize = 8;

/// The error for a file that holds no usable certificate or key. The certificate in use, if any, stays.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use {} for TLS: {reason}", path.display())]
pub struct CertificateError {
    path: PathBuf,
    reason: String,
}

/// A chain of certificates and its private key, as two PEM files. Both may be the same file.
#[derive(Debug)]
pub struct Certificate {
    chain: PathBuf,
    key: PathBuf,
    /// A file of authorities, from which the issuers that `chain` lacks are added.
    authorities: Option<PathBuf>,
    current: Mutex<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    chain: Vec<CertificateDer<'static>>,
    config: Arc<ServerConfig>,
}

impl Certificate {
    /// Reads the files. Blocks.
    pub fn load(chain: &Path, key: &Path, authorities: Option<&Path>) -> Result<Self, CertificateError> {
        let current = Mutex::new(configure(chain, key, authorities)?);
        Ok(Self { chain: chain.to_owned(), key: key.to_owned(), authorities: authorities.map(Path::to_owned), current })
    }

    /// Reads the files again, and returns whether the chain has changed. Open connections are not affected. Blocks.
    pub fn reload(&self) -> Result<bool, CertificateError> {
        let new = configure(&self.chain, &self.key, self.authorities.as_deref())?;
        let mut current = lock(&self.current);
        let has_changed = current.chain != new.chain;
        if has_changed {
            *current = new;
        }
        Ok(has_changed)
    }

    /// The server side of a handshake with the current certificate.
    pub fn acceptor(&self) -> TlsAcceptor {
        Arc::clone(&lock(&self.current).config).into()
    }

    /// Like [`Certificate::acceptor`], for a client that may take only records of `bytes_max`, which counts the header.
    pub fn acceptor_with_records(&self, bytes_max: Option<usize>) -> TlsAcceptor {
        if bytes_max.is_none() {
            return self.acceptor();
        }
        let mut config = ServerConfig::clone(&lock(&self.current).config);
        config.max_fragment_size = bytes_max;
        Arc::new(config).into()
    }

    /// The name of the certificate's issuer, if that is another party, and neither in the chain nor among the authorities.
    pub fn missing_issuer(&self) -> Option<String> {
        let current = lock(&self.current);
        let [only] = &current.chain[..] else { return None };
        let (_, only) = X509Certificate::from_der(only).ok()?;
        if only.issuer().as_raw() == only.subject().as_raw() {
            return None;
        }
        let is_known = self
            .authorities
            .as_deref()
            .and_then(|path| certificates(path).ok())
            .is_some_and(|all| issuer_among(&current.chain[0], &all).is_some());
        (!is_known).then(|| only.issuer().to_string())
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let all = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    if all.is_empty() { Err(failed(path, "it has no certificate in PEM")) } else { Ok(all) }
}

/// The issuer of `certificate` among `authorities`, and whether it is a root.
fn issuer_among<'a>(
    certificate: &[u8],
    authorities: &'a [CertificateDer<'static>],
) -> Option<(&'a CertificateDer<'static>, bool)> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    authorities.iter().find_map(|der| {
        let (_, authority) = X509Certificate::from_der(der).ok()?;
        let name = authority.subject().as_raw();
        (name == certificate.issuer().as_raw()).then(|| (der, name == authority.issuer().as_raw()))
    })
}

fn configure(chain_path: &Path, key_path: &Path, authorities: Option<&Path>) -> Result<Loaded, CertificateError> {
    let (mut chain, key) = (certificates(chain_path)?, read(key_path)?);
    let authorities = authorities.map(certificates).transpose()?.unwrap_or_default();
    // A root is of no use to a client that does not have it already.
    while chain.len() < CHAIN_MAX
        && let Some((issuer, false)) = issuer_among(&chain[chain.len() - 1], &authorities)
    {
        chain.push(issuer.clone());
    }
    let key = PrivateKeyDer::from_pem_slice(&key)
        .map_err(|_| failed(key_path, "it has no private key in PEM, or only one with a passphrase"))?;
    let provider = Arc::new(super::crypto::provider());
    let key = provider.key_provider.load_private_key(key).map_err(|error| failed(key_path, error))?;
    // The certificate is searched and not parsed: rustls reads none of X.509 version 1, which `openssl x509 -req` makes.
    if key.public_key().is_some_and(|public| !chain[0].windows(public.len()).any(|part| *part == *public)) {
        return Err(failed(key_path, "it is not the key of the first certificate"));
    }
    let resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain.clone(), key)));
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| failed(key_path, error))?;
    Ok(Loaded { chain, config: Arc::new(builder.with_no_client_auth().with_cert_resolver(resolver)) })
}

fn read(path: &Path) -> Result<Vec<u8>, CertificateError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| failed(path, error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(failed(path, "it is larger than 1 MiB"));
    }
    // Editors on Windows begin a file with a byte order mark, and joined files have several.
    Ok(String::from_utf8_lossy(&bytes).replace('\u{feff}', "").into_bytes())
}

fn failed(path: &Path, reason: impl ToString) -> CertificateError {
    CertificateError { path: path.to_owned(), reason: reason.to_string() }
}
