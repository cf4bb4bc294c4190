//! Numbers in a user's words.

use std::fmt::Display;

/// Such as `1 file` or `2 files`.
#[must_use]
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}
