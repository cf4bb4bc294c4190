//! Checks the off-site bucket at startup.
//!
//! A bucket that has never worked for this data directory is a mistake in the settings, and stops the start. One that
//! has worked may only be down, which must not keep the server down too. Nor may it block a repair, so a cluster
//! member and a directory that was just restored always start.

use crate::bucket::failure;
use crate::config::Settings;
use crate::exit;
use anyhow::{Context as _, Result};
use highwater_disk::OsDisk;
use highwater_node::Handle;
use highwater_node::data_dir::cluster_file::{self, ClusterFile};
use highwater_node::data_dir::{member, restore_marker};
use highwater_node::offsite::{Bucket, Error, Options, Service};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The file in the data directory with the URL of the bucket that has worked.
const KNOWN_URL: &str = "offsite";
const NEW_BUCKET_TIMEOUT: Duration = Duration::from_secs(30);
const KNOWN_BUCKET_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Offsite {
    bucket: Bucket,
    options: Options,
    may_be_down: bool,
    /// Where to record the URL, if it is new.
    record: Option<PathBuf>,
}

fn check_owner(bucket: &Bucket, data: &Path, timeout: Duration) -> Result<(), Error> {
    // Opening the directory reports a corrupt cluster file.
    let Ok(cluster) = ClusterFile::read(&OsDisk::new(), data) else { return Ok(()) };
    bucket.with_timeout(timeout).check_owner(cluster.as_ref().map(|cluster| cluster.cluster_id.as_str())).map(drop)
}

/// For `check-config`: the bucket's URL, if one is set and can be used.
pub fn probe(settings: &Settings) -> Result<Option<String>> {
    let Some((bucket, _)) = settings.offsite().map_err(exit::usage_error)? else { return Ok(None) };
    check_owner(&bucket, &settings.data(), NEW_BUCKET_TIMEOUT).map_err(failure).context("offsite")?;
    Ok(Some(bucket.url()))
}

/// For `check-config`: a warning if a bucket rejects a write. A directory is not tried, because the write would
/// create it for the wrong user.
#[must_use]
pub fn write_warning(settings: &Settings) -> Option<String> {
    let (bucket, _) = settings.offsite().ok()?.filter(|(bucket, _)| !bucket.url().starts_with("file://"))?;
    let error = bucket.with_timeout(NEW_BUCKET_TIMEOUT).check_writable().err()?;
    Some(format!("warning: the off-site backup will not work with these credentials: {error}"))
}

impl Offsite {
    /// Runs before the data directory is created, so that a server which lost its disk does not start empty.
    pub fn check(settings: &Settings) -> Result<Option<Self>> {
        let Some((bucket, options)) = settings.offsite().map_err(exit::usage_error)? else { return Ok(None) };
        let record = settings.data().join(KNOWN_URL);
        let is_known = std::fs::read_to_string(&record).is_ok_and(|url| url == bucket.url());
        let exists = |name| settings.data().join(name).exists();
        let is_new = !exists(cluster_file::NAME);
        let may_be_down = is_known || (!is_new && (exists(member::NAME) || exists(restore_marker::NAME_MARK)));
        let timeout = if may_be_down { KNOWN_BUCKET_TIMEOUT } else { NEW_BUCKET_TIMEOUT };
        match check_owner(&bucket, &settings.data(), timeout) {
            Err(error @ (Error::Bucket { .. } | Error::Corrupt(_) | Error::Missing(_))) if may_be_down => {
                tracing::error!(event = "offsite_unavailable", %error, "the off-site backup is failing and will be retried");
            }
            checked => checked.map_err(failure).context("offsite")?,
        }
        if is_new {
            bucket.with_timeout(timeout).check_writable().map_err(failure).context("offsite")?;
        }
        Ok(Some(Self { bucket, options, may_be_down, record: (!is_known).then_some(record) }))
    }

    /// Takes a new prefix for the node's cluster, which shows that the credentials may write.
    pub fn claim(&self, handle: &Handle) -> Result<()> {
        let Some(record) = &self.record else { return Ok(()) };
        let bucket = self.bucket.with_timeout(NEW_BUCKET_TIMEOUT);
        if !self.may_be_down {
            bucket.claim(&handle.identity().cluster_id, &mut || handle.draw()).map_err(failure).context("offsite")?;
        }
        if let Err(error) = std::fs::write(record, bucket.url()) {
            tracing::warn!(%error, "cannot record the off-site bucket, so the next start needs it to be up");
        }
        Ok(())
    }

    pub fn start(self, handle: &Handle) -> Result<Service> {
        Service::start(handle.clone(), &self.bucket, self.options).context("cannot start the off-site backup")
    }
}
