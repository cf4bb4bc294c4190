//! Numbers, durations and retention windows in a user's words.

use highwater_base::Lock as _;
use highwater_sqlite::capture::Retention;
use highwater_sqlite::settings::RETENTION_MS_DEFAULT;
use std::path::Path;
use std::sync::Mutex;

pub use highwater_sqlite::capture::counted;

/// There are no months, because a month has no whole number of days.
const UNITS: [(&str, u64); 5] =
    [("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000), ("second", 1_000), ("millisecond", 1)];

/// Such as `1 day 12 hours`.
#[must_use]
pub fn show_duration(mut ms: u64) -> String {
    let mut parts = Vec::new();
    for (unit, unit_ms) in UNITS {
        if ms >= unit_ms {
            parts.push(counted(ms / unit_ms, unit));
            ms %= unit_ms;
        }
    }
    if parts.is_empty() { counted(0, "second") } else { parts.join(" ") }
}

/// Names both windows if the new one is shorter, once for all databases and files.
pub fn warn_if_shortened(before: Retention, after: Retention) {
    static WARNED: Mutex<Vec<(Retention, Retention)>> = Mutex::new(Vec::new());
    let Some(after_ms) = after.0.filter(|ms| *ms < before.0.unwrap_or(u64::MAX)) else { return };
    let mut warned = WARNED.locked();
    if !warned.contains(&(before, after)) {
        warned.push((before, after));
        let (before, after) = (before.0.map_or("forever".to_owned(), show_duration), show_duration(after_ms));
        log!("warning: the retention is shortened from {before} to {after}, so older history will be deleted");
    }
}

/// The start has announced the shortest of the `others`, which a new database does not inherit.
pub(crate) fn warn_of_default_window(file: &Path, others: impl Iterator<Item = Retention>) {
    let mut others = others.peekable();
    if others.peek().is_some() && others.all(|window| window.0.is_none_or(|ms| ms > RETENTION_MS_DEFAULT)) {
        log!(
            "warning: {} gets {} of history, which is less than the other databases have. Give --retention at each start",
            file.display(),
            show_duration(RETENTION_MS_DEFAULT)
        );
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn durations_have_whole_words() {
        let shown = [0, 360_000, 90_000_000, 400 * 86_400_000].map(super::show_duration);
        assert_eq!(shown, ["0 seconds", "6 minutes", "1 day 1 hour", "400 days"]);
    }
}
