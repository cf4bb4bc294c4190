//! Size limits and name syntax for API keys, accounts and plans. A bucket is the first segment of a stream's path.

use highwater_base::limits::PATH_BYTES_MAX;

/// The limit on keys, including revoked ones. At about 300 bytes each they take 6 MiB.
///
/// At the limit, a new key replaces the one revoked longest ago. If there is none, expired keys are removed early.
pub const KEYS_MAX: usize = 20_000;

/// How long an expired key stays, so that an operator can see why a client fails, and extend the key: 30 days.
pub const EXPIRED_KEY_KEPT_MS: u64 = 30 * 86_400_000;

/// The limit on accounts, and on plans. Each takes about 200 bytes plus its buckets.
pub const ACCOUNTS_MAX: usize = 20_000;

/// The limit on a key's path prefixes. Every request checks each of them.
pub const PREFIXES_MAX: usize = 64;

/// The limit on an account's buckets. Streams can be grouped under fewer.
pub const BUCKETS_MAX: usize = 256;

/// The length limit of an account or plan name.
pub const NAME_BYTES_MAX: usize = 64;

/// The length limit of a key's note.
pub const NOTE_BYTES_MAX: usize = 256;

/// The length limit of a request ID.
pub const REQUEST_ID_BYTES_MAX: usize = 64;

/// Whether `text` is a valid account or plan name: lowercase letters, digits, `-`, `_` and `.`.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'_' | b'.');
    !text.is_empty() && text.len() <= NAME_BYTES_MAX && text.bytes().all(allowed)
}

/// Whether a text is one segment of a stream's path.
#[must_use]
pub fn is_segment(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && !text.contains('/') && !text.chars().any(char::is_control)
}

/// Whether `text` is a path prefix: segments joined by `/`, with no leading or trailing slash.
#[must_use]
pub fn is_prefix(text: &str) -> bool {
    text.len() <= PATH_BYTES_MAX && text.split('/').all(is_segment)
}

/// Whether `path` is `prefix` or under it. `app` covers `app` and `app/db`, but not `apple`.
#[must_use]
pub fn covers(prefix: &str, path: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The bucket of a stream's path: its first segment, if it has two or more.
#[must_use]
pub fn bucket_of(path: &str) -> Option<&str> {
    path.split_once('/').map(|(bucket, _)| bucket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_matches_whole_segments() {
        for path in ["app", "app/db", "app/db/x", "app/"] {
            assert!(covers("app", path), "{path}");
        }
        for path in ["apple", "ap", "", "xapp", "x/app"] {
            assert!(!covers("app", path), "{path}");
        }
        assert!(covers("app/db", "app/db") && !covers("app/db", "app/db2") && !covers("app/db", "app"));
    }

    #[test]
    fn name_and_prefix_syntax_is_enforced() {
        for prefix in ["a", "app/db", "Ä b/c", "a.b"] {
            assert!(is_prefix(prefix), "{prefix}");
        }
        for prefix in ["", "/", "/a", "a/", "a//b", "a/../b", ".", "a\n"] {
            assert!(!is_prefix(prefix), "{prefix:?}");
        }
        assert!(is_name("team-1.eu_x") && !is_name("") && !is_name("Team") && !is_name("a b") && !is_name("a/b"));
        assert_eq!((bucket_of("a"), bucket_of("a/b"), bucket_of("a/b/c")), (None, Some("a"), Some("a")));
    }
}
