//! The cursor of a list of streams: a group, and an object key in it.

/// An empty cursor is the start.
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
