//! TLS with certificate reloading.
//!
//! New connections use a new certificate and key once both are complete and match. An unusable pair is logged and
//! ignored, as is one outside its validity period while the old one is valid. An expiring certificate is logged daily.

mod validity;

#[doc(hidden)]
pub use validity::Standing;
pub use validity::{CertificateStatus, Validity};

use highwater_base::{Digest, Millis};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use thiserror::Error;
use tokio_rustls::TlsAcceptor;

/// The ALPN protocols, in order of preference.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The size limit of a certificate or key file, enough for a hundred large certificates.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why a certificate and its key cannot be used.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{} cannot be read: {error}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The certificate file has no certificate.
    #[error("{} contains no PEM certificate", .0.display())]
    NoCertificate(PathBuf),
    /// The key file has no key.
    #[error("{} contains no PEM private key", .0.display())]
    NoKey(PathBuf),
    /// It is not a regular file, or is too large.
    #[error("{} must be a regular file of at most {FILE_BYTES_MAX} bytes", .0.display())]
    NoFile(PathBuf),
    /// The certificate is expired or not yet valid.
    #[error("the certificate in {} {}", path.display(), match standing { CertificateStatus::NotYet => "is not valid yet", _ => "has expired" })]
    NotInForce {
        /// The file.
        path: PathBuf,
        /// Its validity status.
        standing: CertificateStatus,
    },
    /// The key does not match the certificate.
    #[error("the key in {} does not match the certificate in {}: {error}", key.display(), certificate.display())]
    Unusable {
        /// The certificate file.
        certificate: PathBuf,
        /// The key file.
        key: PathBuf,
        /// The cause.
        error: rustls::Error,
    },
}

/// The result of a reload.
#[derive(Debug)]
pub enum Reloaded {
    /// The files are unchanged.
    Unchanged,
    /// New connections get the new pair.
    Changed,
    /// The files hold a pair that was already rejected. The old one stays in use.
    RefusedBefore,
    /// The new pair was rejected. The old one stays in use.
    Refused(TlsError),
}

/// A certificate and its key, from two files in PEM form. Clones share what is loaded.
#[derive(Debug, Clone)]
pub struct Tls(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    certificate: PathBuf,
    key: PathBuf,
    loaded: RwLock<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    /// The digest of the files in use.
    digest: Digest,
    /// The certificate's validity period, if it can be parsed.
    validity: Option<Validity>,
    /// The digest of the files last rejected.
    refused: Option<Digest>,
}

/// Both files, as they were read.
struct Files {
    certificate: Vec<u8>,
    key: Vec<u8>,
    digest: Digest,
}

impl Tls {
    /// Loads a certificate chain and its key.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn load(certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Result<Self, TlsError> {
        let (certificate, key) = (certificate.into(), key.into());
        let files = read(&certificate, &key)?;
        let (config, validity) = configure(&certificate, &key, &files)?;
        let loaded = RwLock::new(Loaded { config, digest: files.digest, validity, refused: None });
        Ok(Self(Arc::new(Inner { certificate, key, loaded })))
    }

    /// Rereads the files, and uses them for new connections if they are usable at wall-clock time `now`.
    #[must_use]
    pub fn reload(&self, now: Millis) -> Reloaded {
        let inner = &*self.0;
        let files = match read(&inner.certificate, &inner.key) {
            Ok(files) => files,
            // A missing file is treated as one more kind of content, so it is reported only once.
            Err(error) => return self.refuse(Digest::of(error.to_string().as_bytes()), error),
        };
        if self.loaded(|loaded| loaded.digest == files.digest) {
            return Reloaded::Unchanged;
        }
        let (config, validity) = match configure(&inner.certificate, &inner.key, &files) {
            Ok(configured) => configured,
            Err(error) => return self.refuse(files.digest, error),
        };
        let status =
            |validity: Option<Validity>| validity.map_or(CertificateStatus::InForce, |validity| validity.at(now));
        let (old, new) = (status(self.validity()), status(validity));
        // A future certificate is used once it becomes valid. If the old one is invalid too, use the new one anyway.
        if old.is_good() && !new.is_good() {
            let error = TlsError::NotInForce { path: inner.certificate.clone(), standing: new };
            return self.refuse(files.digest, error);
        }
        let mut loaded = inner.loaded.write().unwrap_or_else(PoisonError::into_inner);
        *loaded = Loaded { config, digest: files.digest, validity, refused: None };
        Reloaded::Changed
    }

    /// Like [`Self::reload`], for an explicit request. A previously rejected pair is reported again.
    #[must_use]
    pub fn reload_now(&self, now: Millis) -> Reloaded {
        self.0.loaded.write().unwrap_or_else(PoisonError::into_inner).refused = None;
        self.reload(now)
    }

    /// The validity period of the certificate in use, if it can be parsed.
    #[must_use]
    pub fn validity(&self) -> Option<Validity> {
        self.loaded(|loaded| loaded.validity)
    }

    /// Logs a warning if the certificate in use is expiring or invalid at `now`.
    pub fn log_expiry(&self, now: Millis) {
        let (certificate, Some(validity)) = (self.certificate().display(), self.validity()) else { return };
        let until = validity.end();
        match validity.at(now) {
            CertificateStatus::InForce => {}
            CertificateStatus::EndsSoon => {
                tracing::warn!(event = "tls_certificate_ends_soon", %certificate, until, "the TLS certificate expires soon: renew it");
            }
            status @ (CertificateStatus::Expired | CertificateStatus::NotYet) => {
                tracing::error!(event = "tls_certificate_not_in_force", %certificate, standing = status.name(), until, "the TLS certificate is expired or not valid yet: replace it");
            }
        }
    }

    /// Logs the result of a reload.
    pub fn log_reload(&self, reloaded: &Reloaded) {
        let certificate = self.certificate().display();
        match reloaded {
            Reloaded::Unchanged => {
                tracing::debug!(event = "tls_unchanged", %certificate, "TLS certificate unchanged")
            }
            Reloaded::Changed => {
                tracing::info!(event = "tls_reloaded", %certificate, "TLS certificate reloaded");
            }
            Reloaded::RefusedBefore => {
                tracing::debug!(event = "tls_refused", %certificate, "the certificate is still not usable");
            }
            Reloaded::Refused(error) => {
                let reason = error.to_string();
                tracing::error!(event = "tls_refused", %certificate, reason, "cannot use the new TLS certificate; keeping the old one");
            }
        }
    }

    #[doc(hidden)]
    pub fn tell(&self, reloaded: &Reloaded) {
        self.log_reload(reloaded);
    }

    #[doc(hidden)]
    pub fn tell_standing(&self, now: Millis) {
        self.log_expiry(now);
    }

    /// The certificate file, which identifies the pair in messages.
    #[must_use]
    pub fn certificate(&self) -> &Path {
        &self.0.certificate
    }

    /// The key file.
    #[must_use]
    pub fn key(&self) -> &Path {
        &self.0.key
    }

    /// The acceptor for a new connection.
    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.loaded(|loaded| loaded.config.clone()))
    }

    fn refuse(&self, digest: Digest, error: TlsError) -> Reloaded {
        let mut loaded = self.0.loaded.write().unwrap_or_else(PoisonError::into_inner);
        if loaded.refused == Some(digest) {
            return Reloaded::RefusedBefore;
        }
        loaded.refused = Some(digest);
        Reloaded::Refused(error)
    }

    fn loaded<R>(&self, read: impl FnOnce(&Loaded) -> R) -> R {
        read(&self.0.loaded.read().unwrap_or_else(PoisonError::into_inner))
    }
}

fn read(certificate: &Path, key: &Path) -> Result<Files, TlsError> {
    let (certificate, key) = (read_file(certificate)?, read_file(key)?);
    let digests = [&certificate, &key].map(|bytes| Digest::of(bytes).to_string());
    let digest = Digest::of(digests.concat().as_bytes());
    Ok(Files { certificate, key, digest })
}

/// Reads a certificate or key. Only regular files are opened, because a pipe could block forever.
fn read_file(path: &Path) -> Result<Vec<u8>, TlsError> {
    let unreadable = |error| TlsError::Unreadable { path: path.to_owned(), error };
    let found = std::fs::metadata(path).map_err(unreadable)?;
    if !found.is_file() || found.len() > FILE_BYTES_MAX {
        return Err(TlsError::NoFile(path.to_owned()));
    }
    std::fs::read(path).map(highwater_base::text::without_bom).map_err(unreadable)
}

/// A TLS configuration and its certificate's validity period.
type Configured = (Arc<ServerConfig>, Option<Validity>);

/// Builds a configuration for TLS 1.2 and 1.3, without client certificates.
fn configure(certificate: &Path, key: &Path, files: &Files) -> Result<Configured, TlsError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&files.certificate).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| TlsError::NoCertificate(certificate.to_owned()))?;
    // Check only the server's own certificate. Clients may have another path to a root.
    let validity = chain.first().and_then(|first| Validity::of(first));
    let secret = PrivateKeyDer::from_pem_slice(&files.key).map_err(|_| TlsError::NoKey(key.to_owned()))?;
    // Name the provider, because there is no default if two are compiled in.
    #[expect(deprecated, reason = "`deny.toml` says why TLS uses ring")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, secret));
    let unusable = |error| TlsError::Unusable { certificate: certificate.to_owned(), key: key.to_owned(), error };
    let mut config = config.map_err(unusable)?;
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Ok((Arc::new(config), validity))
}
