//! Turns node and cluster status into problem messages for an operator. The console and `highwater status` both show
//! them.

pub mod cluster;
pub(crate) mod member;
pub mod node;

use std::time::Duration;

/// A clock's error, such as `5days ahead`.
pub fn skew(milliseconds: i64) -> String {
    let length =
        humantime::format_duration(Duration::from_secs(milliseconds.unsigned_abs().saturating_add(500) / 1_000));
    format!("{length} {}", if milliseconds < 0 { "behind" } else { "ahead" })
}
