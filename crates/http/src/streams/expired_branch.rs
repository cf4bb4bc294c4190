//! Keeps an application from creating an empty database where its branch has expired. That database would not be a
//! branch, so its workers would take production's jobs.
//!
//! A branch with an expiry has a marker: an empty internal stream that outlives it. Deleting the branch removes it.

use crate::error::{Code, Error};
use bytes::Bytes;
use highwater_base::Millis;
use highwater_node::Handle;
use highwater_stream::tail::INTERNAL;
use highwater_stream::{Create, Expiry, Operation};

/// How long a marker outlives its branch: a year.
const KEPT_MS: u64 = 365 * 86_400_000;

/// It is in the group of `path`, so that no request depends on a second group.
fn marker(node: &Handle, path: &str) -> String {
    let hash = blake3::hash(path.as_bytes()).to_hex();
    let mut candidates = (0_u64..).map(|number| format!("{INTERNAL}branches/{hash}/{number}"));
    candidates.find(|candidate| node.group(candidate) == node.group(path)).expect("every group has paths")
}

/// Called before a branch that expires is created.
pub(super) async fn mark(node: &Handle, path: &str, expires_at: Millis) -> Result<(), Error> {
    unmark(node, path).await?;
    let create = Create::plain("application/octet-stream", node.issue_incarnation(), Bytes::new());
    let create = Create { expiry: Some(Expiry::At(expires_at.plus(KEPT_MS))), ..create };
    node.write(marker(node, path), Operation::Create(create)).await?.result?;
    Ok(())
}

/// Returns whether the path had a marker.
pub(super) async fn unmark(node: &Handle, path: &str) -> Result<bool, Error> {
    let Ok(head) = node.head(&marker(node, path)).await? else { return Ok(false) };
    Ok(node.write(marker(node, path), Operation::Delete { incarnation: Some(head.incarnation) }).await?.result.is_ok())
}

/// Called before a database is created.
pub(super) async fn check(node: &Handle, path: &str) -> Result<(), Error> {
    if node.head(&marker(node, path)).await?.is_err() || node.head(path).await?.is_ok() {
        return Ok(());
    }
    let message = format!(
        "{path} was a branch that has expired. Create it again with `highwater db branch`, or free the path with \
         `highwater db delete`"
    );
    Err(Error::new(Code::StreamAlreadyExistsConflict, message))
}
