//! Reads the reference's blobs from its directory or its S3 bucket.

use super::source::Source;
use anyhow::{Context as _, Result};
use highwater_store::{ColdError, ColdTier};
use std::io::{ErrorKind, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::sync::Arc;

const CHUNK_BYTES: u64 = 8 << 20;

/// Where the reference keeps a blob, depending on its state.
#[derive(Clone, Copy)]
pub(super) enum Area {
    Public,
    Quarantine,
    Temporary,
}

pub(super) enum BlobStore {
    Disk { public: PathBuf, temporary: PathBuf },
    Bucket(Arc<dyn ColdTier>),
}

/// The S3 client reads its settings from the environment, which a running process cannot change safely. So the command
/// starts again with the reference's settings there.
fn export_s3_settings(source: &Source) -> Result<()> {
    let mut wanted = Vec::new();
    for name in ["REGION", "ENDPOINT", "ACCESS_KEY_ID", "SECRET_ACCESS_KEY"] {
        let variable = format!("AWS_{name}");
        if let Some(value) = source.get(&format!("PDS_BLOBSTORE_S3_{name}")).or(source.get(&variable)) {
            wanted.push((variable, value));
        }
    }
    if let Some(endpoint) = source.get("PDS_BLOBSTORE_S3_ENDPOINT") {
        wanted.push(("AWS_ENDPOINT_URL".to_owned(), endpoint));
        wanted.extend(endpoint.starts_with("http://").then(|| ("AWS_ALLOW_HTTP".to_owned(), "true")));
    }
    if wanted.iter().all(|(name, value)| std::env::var(name).as_deref() == Ok(*value)) {
        return Ok(());
    }
    Err(std::process::Command::new(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .envs(wanted)
        .exec()
        .into())
}

impl BlobStore {
    /// May replace the process, so call it before any other work.
    pub fn open(source: &Source) -> Result<Self> {
        if let Some(bucket) = source.get("PDS_BLOBSTORE_S3_BUCKET") {
            export_s3_settings(source)?;
            return highwater_server::object_store::open(&format!("s3://{bucket}")).map(Self::Bucket);
        }
        let public =
            source.path("PDS_BLOBSTORE_DISK_LOCATION").context("the reference's settings name no blob store")?;
        // The reference spells it so.
        let temporary = source.path("PDS_BLOBSTORE_DISK_TMP_LOCATION").unwrap_or_else(|| public.join("tempt"));
        Ok(Self::Disk { public, temporary })
    }

    /// Passes up to `bytes` of the file `name` to `write`, and nothing if it does not exist.
    pub fn read(&self, area: Area, name: &str, bytes: u64, mut write: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        match self {
            Self::Disk { public, temporary } => {
                let path = match area {
                    Area::Public => public.join(name),
                    Area::Quarantine => public.join("quarantine").join(name),
                    Area::Temporary => temporary.join(name),
                };
                let mut file = match std::fs::File::open(&path) {
                    Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                    file => file.with_context(|| format!("cannot open {}", path.display()))?.take(bytes),
                };
                let mut chunk = vec![0; bytes.min(CHUNK_BYTES) as usize];
                while let count @ 1.. = file.read(&mut chunk)? {
                    write(&chunk[..count])?;
                }
            }
            Self::Bucket(bucket) => {
                let prefix = match area {
                    Area::Public => "blocks",
                    Area::Quarantine => "quarantine",
                    Area::Temporary => "tmp",
                };
                for offset in (0..bytes).step_by(CHUNK_BYTES as usize) {
                    match bucket.read(&format!("{prefix}/{name}"), offset, CHUNK_BYTES.min(bytes - offset)) {
                        Err(ColdError::Missing) => break,
                        chunk => write(&chunk?)?,
                    }
                }
            }
        }
        Ok(())
    }
}
