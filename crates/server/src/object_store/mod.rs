//! Opens the object store at a configured URL.

#[cfg(feature = "s3")]
mod cloud;
mod guard;

#[doc(hidden)]
pub use highwater_objects::profile;

use anyhow::Result;
use highwater_disk::OsDisk;
use highwater_objects::{Location, Scheme, Store};
use highwater_store::{ColdTier, Folder};
use std::path::Path;
use std::sync::Arc;

#[cfg(not(feature = "s3"))]
const WITHOUT_S3: &str = "this binary was built without S3, Google Cloud Storage and Azure; rebuild with `--features s3`, or use a file:// URL";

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
    let location = Location::literal(location)?;
    if location.scheme != Scheme::File {
        return bucket(&location, purpose);
    }
    let path = format!("/{}", location.path);
    Ok(Arc::new(Folder::new(Arc::new(OsDisk::private_in(Path::new(&path))), path.as_str())))
}

/// Opens a URL such as `s3://bucket` for databases that are kept in it, without sending a request.
///
/// # Errors
/// If the name or the connection settings are invalid.
#[doc(hidden)]
pub fn open_for_databases(bucket: &str) -> Result<Arc<dyn Store>> {
    #[cfg(feature = "s3")]
    return Ok(Arc::new(cloud::open(&Location::literal(bucket)?, "HIGHWATER_BUCKET_", true)?));
    #[cfg(not(feature = "s3"))]
    anyhow::bail!("cannot use {bucket}: {WITHOUT_S3}")
}

#[cfg(feature = "s3")]
fn bucket(location: &Location, purpose: Purpose) -> Result<Arc<dyn ColdTier>> {
    let variable_prefix = if purpose.is_offsite { "HIGHWATER_OFFSITE_" } else { "HIGHWATER_OBJECT_STORE_" };
    Ok(Arc::new(cloud::CloudTier(cloud::open(location, variable_prefix, purpose.is_command)?)))
}

#[cfg(not(feature = "s3"))]
fn bucket(_location: &Location, _purpose: Purpose) -> Result<Arc<dyn ColdTier>> {
    anyhow::bail!(WITHOUT_S3)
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
