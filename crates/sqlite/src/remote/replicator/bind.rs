//! The network side of binding a file to a stream: finds or creates the stream, and checks that it is empty.

use super::connect::RemoteStream;
use super::errors::StreamError;
use crate::local::bind::{self, BindError, BindOptions, BindProgress, Bound};
use crate::local::engine::Layout;
use crate::remote::replicator::nodes::{ConnectOptions, remember};
use highwater_base::Offset;
use highwater_client::StreamUrl;
use highwater_disk::Disk;
use std::path::Path;
use std::sync::Arc;

/// Binds the database at `path` to the stream at `url`, creating either if it is missing.
///
/// The stream must be empty; use a restore to continue an existing one. Binding a file to the stream that it is already
/// bound to returns at once, without network access.
/// # Errors
/// See [`StreamError`]. The file is unchanged.
pub fn bind(
    disk: &Arc<dyn Disk>,
    path: &Path,
    url: &str,
    options: BindOptions,
    client: highwater_client::Options,
    progress: BindProgress<'_>,
) -> Result<Bound, StreamError> {
    bind_with(disk, path, url, options, client.into(), progress)
}

/// Like [`bind()`], with further nodes for failover.
/// # Errors
/// As [`bind()`].
pub fn bind_with(
    disk: &Arc<dyn Disk>,
    path: &Path,
    url: &str,
    options: BindOptions,
    client: ConnectOptions,
    progress: BindProgress<'_>,
) -> Result<Bound, StreamError> {
    let nodes = client.nodes.clone();
    // Skip the network if the file is already bound, since a program may bind at every start.
    if let Some(bound) = bind::bound_to(disk.as_ref(), path)? {
        if bound.url == StreamUrl::parse(url)?.as_str() {
            if let Some(nodes) = &nodes {
                remember(disk.as_ref(), path, nodes)?;
            }
            return Ok(Bound::Already);
        }
        let path = Layout::of(path).database.display().to_string();
        return Err(BindError::Elsewhere { path, url: bound.url }.into());
    }
    let remote = RemoteStream::new(url, client)?;
    // A file that cannot be bound must not leave a new stream behind.
    let checked = bind::check(disk.as_ref(), path, options);
    let found = match checked {
        Ok(()) => remote.find_or_create()?,
        // Another worker has bound it meanwhile.
        Err(_) if bind::bound_to(disk.as_ref(), path)?.is_some() => remote.find_or_create()?,
        Err(error) => return Err(error.into()),
    };
    if found.head.closed {
        return Err(StreamError::Closed { url: url.to_owned() });
    }
    // Another worker may have bound this file, and written, since the check above.
    if remote.holds_database(&found.head)? && bind::bound_to(disk.as_ref(), path)?.is_none() {
        return Err(StreamError::NotEmpty { url: url.to_owned() });
    }
    let bound = bind::bind(disk, path, options, &remote.bound(&found, Offset(0)), progress)?;
    remember(disk.as_ref(), path, &nodes.unwrap_or_default())?;
    Ok(bound)
}
