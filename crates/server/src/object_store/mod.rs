//! Opens the object store at a configured URL.

mod guard;
#[doc(hidden)]
pub mod profile;
#[cfg(feature = "s3")]
mod s3;

use anyhow::{Result, bail};
use highwater_disk::OsDisk;
use highwater_store::{ColdTier, Folder};
use std::path::Path;
use std::sync::Arc;

#[cfg(not(feature = "s3"))]
const WITHOUT_S3: &str = "this binary was built without S3; rebuild with `--features s3`, or use a file:// URL";

/// Who uses a bucket.
#[derive(Debug, Clone, Copy, Default)]
pub struct Purpose {
    /// Whether it is the off-site backup's, and not that of offloaded files. Each can have its own `AWS_` variables.
    pub is_offsite: bool,
    /// Whether a command uses it, which waits out a short outage. A server repeats its work later instead.
    pub is_command: bool,
}

/// Opens the object store at a URL, without sending a request.
///
/// # Errors
/// If the URL is not supported.
pub fn open(location: &str) -> Result<Arc<dyn ColdTier>> {
    open_for(location, Purpose::default())
}

/// As [`open`], for any purpose.
///
/// # Errors
/// If the URL is not supported.
pub fn open_for(location: &str, purpose: Purpose) -> Result<Arc<dyn ColdTier>> {
    Ok(Arc::new(guard::Guarded(connect(location, purpose)?)))
}

fn connect(location: &str, purpose: Purpose) -> Result<Arc<dyn ColdTier>> {
    if location.split_once("://").is_some_and(|(_, rest)| rest.contains('@')) {
        // Do not echo the URL: the part before the at sign may be a secret.
        bail!("the URL must not contain credentials; set them in the environment");
    }
    if let Some(path) = location.strip_prefix("file://") {
        return folder(path);
    }
    if location.starts_with("s3://") {
        return bucket(location, purpose);
    }
    bail!("{location} is not an object store URL; use file:///srv/archive or s3://bucket/prefix")
}

/// Opens `s3://bucket` for databases that are kept in it, without sending a request.
///
/// # Errors
/// If the name or the connection settings are invalid.
#[doc(hidden)]
pub fn open_for_databases(bucket: &str) -> Result<Arc<dyn highwater_bucket::Store>> {
    #[cfg(feature = "s3")]
    return s3::open_for_databases(bucket);
    #[cfg(not(feature = "s3"))]
    bail!("cannot use {bucket}: {WITHOUT_S3}")
}

fn folder(path: &str) -> Result<Arc<dyn ColdTier>> {
    if !Path::new(path).is_absolute() {
        bail!("file://{path} is not an absolute path; use three slashes, as in file:///srv/archive");
    }
    Ok(Arc::new(Folder::new(Arc::new(OsDisk::private_in(Path::new(path))), path)))
}

#[cfg(feature = "s3")]
fn bucket(location: &str, purpose: Purpose) -> Result<Arc<dyn ColdTier>> {
    s3::open(location, purpose.is_offsite, purpose.is_command)
}

#[cfg(not(feature = "s3"))]
fn bucket(_location: &str, _purpose: Purpose) -> Result<Arc<dyn ColdTier>> {
    bail!(WITHOUT_S3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(location: &str) -> String {
        open(location).err().expect("refused").to_string()
    }

    #[test]
    fn an_object_store_is_named_without_credentials() {
        let message = refused("s3://AKIAEXAMPLE:wJalrXUtnFEMI@bucket/prefix");
        assert!(message.contains("environment") && !message.contains("AKIA") && !message.contains("wJal"), "{message}");
    }

    #[test]
    fn location_is_an_absolute_path_or_a_bucket() {
        assert_eq!(open("file:///srv/archive").expect("a folder").place(), "file:///srv/archive");
        assert!(refused("file://srv/archive").contains("absolute"));
        assert!(refused("/srv/archive").contains("not an object store URL"));
    }
}
