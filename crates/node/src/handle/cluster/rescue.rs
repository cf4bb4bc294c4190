//! Proposes the keys that `highwater key create --data` left in this member's directory.

use crate::data_dir::pending_keys;
use crate::handle::Handle;
use std::io;
use std::path::Path;
use std::time::Duration;

pub(super) async fn propose_pending_keys(handle: Handle) {
    for path in pending_keys::list(&*handle.shared.disk, &handle.shared.data).unwrap_or_default() {
        if let Err(error) = propose(&handle, &path).await {
            tracing::error!(event = "pending_key_failed", file = %path.display(), %error, "cannot create the pending key");
        }
    }
}

async fn propose(handle: &Handle, path: &Path) -> io::Result<()> {
    let disk = &*handle.shared.disk;
    let operation = pending_keys::load(disk, path)?;
    let reply = loop {
        match handle.control(operation.clone()).await {
            Ok(reply) => break reply,
            Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    };
    disk.remove(path)?;
    disk.sync_directory(&handle.shared.data)?;
    reply.result.map_err(io::Error::other)?;
    tracing::warn!(event = "pending_key_created", file = %path.display(), "created a key that was left in the data directory");
    Ok(())
}
