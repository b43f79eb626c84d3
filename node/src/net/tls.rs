//! The certificate of a TLS port: read from PEM files, and read again when they change.

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use futures_rustls::TlsAcceptor;
use rustls::{
    ServerConfig,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
};

use super::system::lock;

/// Largest file of certificates or of a key, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The error for a file that holds no usable certificate or key. The certificate in use, if any, stays.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use {} for TLS: {reason}", path.display())]
pub(crate) struct CertificateError {
    path: PathBuf,
    reason: String,
}

/// A chain of certificates and its private key, as two PEM files. Both may be the same file.
#[derive(Debug)]
pub(crate) struct Certificate {
    chain: PathBuf,
    key: PathBuf,
    /// The hash of both files, and the configuration made of them.
    current: Mutex<(blake3::Hash, Arc<ServerConfig>)>,
}

impl Certificate {
    /// Reads the files. Blocks.
    pub(crate) fn load(chain: &Path, key: &Path) -> Result<Self, CertificateError> {
        Ok(Self { chain: chain.to_owned(), key: key.to_owned(), current: Mutex::new(configure(chain, key)?) })
    }

    /// Reads the files again, and returns whether they have changed. Open connections are not affected. Blocks.
    pub(crate) fn reload(&self) -> Result<bool, CertificateError> {
        let new = configure(&self.chain, &self.key)?;
        let mut current = lock(&self.current);
        let has_changed = current.0 != new.0;
        if has_changed {
            *current = new;
        }
        Ok(has_changed)
    }

    /// The server side of a handshake with the current certificate.
    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        Arc::clone(&lock(&self.current).1).into()
    }
}

fn configure(chain_path: &Path, key_path: &Path) -> Result<(blake3::Hash, Arc<ServerConfig>), CertificateError> {
    let (chain, key) = (read(chain_path)?, read(key_path)?);
    let hash = blake3::Hasher::new().update(&chain).update(&key).finalize();
    let chain = CertificateDer::pem_slice_iter(&chain).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    if chain.is_empty() {
        return Err(failed(chain_path, "it has no certificate in PEM"));
    }
    let key = PrivateKeyDer::from_pem_slice(&key)
        .map_err(|_| failed(key_path, "it has no private key in PEM, or only one with a passphrase"))?;
    let provider = Arc::new(default_provider());
    let key = provider.key_provider.load_private_key(key).map_err(|error| failed(key_path, error))?;
    // The certificate is searched and not parsed: rustls reads none of X.509 version 1, which `openssl x509 -req` makes.
    if key.public_key().is_some_and(|public| !chain[0].windows(public.len()).any(|part| *part == *public)) {
        return Err(failed(key_path, "it is not the key of the first certificate"));
    }
    let resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| failed(key_path, error))?;
    Ok((hash, Arc::new(builder.with_no_client_auth().with_cert_resolver(resolver))))
}

fn read(path: &Path) -> Result<Vec<u8>, CertificateError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| failed(path, error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX { Err(failed(path, "it has more than 1 MiB")) } else { Ok(bytes) }
}

fn failed(path: &Path, reason: impl ToString) -> CertificateError {
    CertificateError { path: path.to_owned(), reason: reason.to_string() }
}
