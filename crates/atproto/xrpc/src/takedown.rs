//! Takedowns of single records and blobs. They are hidden from this server's methods, and the repository is unchanged.

use crate::context::Context;
use highwater_pds::AccountId;
use highwater_repo::Cid;

/// The name of the private value (unpublished account data) that hides a record. It holds the `takedown` object of the
/// admin API.
pub(crate) fn of_record(path: &str) -> String {
    format!("takedown.record.{path}")
}

/// As [`of_record`], for a blob.
pub(crate) fn of_blob(cid: &Cid) -> String {
    format!("takedown.blob.{cid}")
}

pub(crate) fn hides_record(host: &highwater_host::Host, account: AccountId, path: &str) -> bool {
    host.state(|state| !state.private.get(account, &of_record(path)).is_empty())
}

pub(crate) fn hides_blob(context: &Context, account: AccountId, cid: &Cid) -> bool {
    context.private_text(account, &of_blob(cid)).is_some()
}
