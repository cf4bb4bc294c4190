//! Where the streams of a run's databases end, which the cuts and the gate both ask.

use super::name::Name;
use crate::member::Database;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The last stored commit of each of these `databases`, except for those that are no `members`.
pub(super) fn last_commits(
    members: impl FnOnce() -> Vec<Arc<Database>>,
    databases: &BTreeSet<&Name>,
) -> BTreeMap<Name, u64> {
    if databases.is_empty() {
        return BTreeMap::new();
    }
    let names = BTreeMap::from_iter(databases.iter().map(|name| (name.bytes(), *name)));
    let last = |it: Arc<Database>| {
        Some(((*names.get(it.name.relative.as_bytes())?).clone(), it.capture.acknowledged_commit()))
    };
    members().into_iter().filter_map(last).collect()
}
