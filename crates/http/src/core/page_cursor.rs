//! The pagination cursor of stream listings, `GROUP-KEY`: a Raft group's number, and the object key within that group
//! at which the listing continues.

/// Parses a cursor. An empty one is the start of the listing.
pub(crate) fn parse(cursor: &str) -> Option<(u32, u64)> {
    if cursor.is_empty() {
        return Some((0, 0));
    }
    let (group, key) = cursor.split_once('-')?;
    Some((group.parse().ok()?, key.parse().ok()?))
}

pub(crate) fn render((group, key): (u32, u64)) -> String {
    format!("{group}-{key}")
}
