//! The certificate authorities that outgoing connections trust.

use highwater_base::text::without_bom;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Why a client could not be created.
#[derive(Debug, Error)]
pub enum SetupError {
    /// The certificate file cannot be read.
    #[error("cannot read the certificates in {path}: {source}; check HIGHWATER_CA_FILE")]
    CaUnreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file holds no certificate.
    #[error("{0} contains no PEM certificate; check HIGHWATER_CA_FILE")]
    CaEmpty(PathBuf),
}

/// The system's roots, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`, and Mozilla's. Reads files, so keep the result.
#[must_use]
pub fn trusted_roots() -> rustls::RootCertStore {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(trusted_certificates());
    roots
}

/// As [`trusted_roots`], for libraries that take certificates.
#[must_use]
pub fn trusted_certificates() -> Vec<CertificateDer<'static>> {
    system().into_iter().chain(built_in()).collect()
}

pub(crate) fn system() -> Vec<CertificateDer<'static>> {
    let file = std::env::var_os("SSL_CERT_FILE");
    let directories = std::env::var_os("SSL_CERT_DIR").unwrap_or_default();
    if file.is_none() && directories.is_empty() {
        return rustls_native_certs::load_native_certs().certs;
    }
    // The library would read these files without a limit, and skip a certificate that follows a byte-order mark.
    let entries = std::env::split_paths(&directories).filter_map(|directory| directory.read_dir().ok()).flatten();
    let paths = entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file()).chain(file.map(Into::into));
    let mut roots = Vec::from_iter(paths.flat_map(|path| read(&path).unwrap_or_default()));
    roots.sort_unstable_by(|one, other| one[..].cmp(&other[..]));
    roots.dedup();
    roots
}

/// For containers that have no CA bundle.
pub(crate) fn built_in() -> impl Iterator<Item = CertificateDer<'static>> {
    webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().cloned()
}

pub(crate) fn read(path: &Path) -> Result<Vec<CertificateDer<'static>>, SetupError> {
    let pem = crate::settings_file::read(path)
        .map_err(|source| SetupError::CaUnreadable { path: path.to_owned(), source })?;
    let roots = Vec::from_iter(CertificateDer::pem_slice_iter(&without_bom(pem)).flatten());
    if roots.is_empty() { Err(SetupError::CaEmpty(path.to_owned())) } else { Ok(roots) }
}
