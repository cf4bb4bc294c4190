//! The patterns of `--exclude`.

use std::ffi::{CString, OsStr};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

/// A pattern with a slash matches a path from the root, and any other matches a name at any depth.
pub(crate) fn is_excluded(patterns: &[String], relative: &Path) -> bool {
    let mut paths = relative.ancestors().filter(|path| !path.as_os_str().is_empty());
    paths.any(|path| patterns.iter().any(|pattern| matches(pattern, path)))
}

fn matches(pattern: &str, path: &Path) -> bool {
    let pattern = pattern.trim_start_matches("./").trim_end_matches('/');
    match pattern.strip_prefix('/') {
        Some(anchored) => glob_matches(anchored, path.as_os_str()),
        None if pattern.contains('/') => glob_matches(pattern, path.as_os_str()),
        None => path.file_name().is_some_and(|name| glob_matches(pattern, name)),
    }
}

fn glob_matches(pattern: &str, text: &OsStr) -> bool {
    let (Ok(pattern), Ok(text)) = (CString::new(pattern), CString::new(text.as_bytes())) else { return false };
    // SAFETY: both strings are terminated and outlive the call.
    unsafe { libc::fnmatch(pattern.as_ptr(), text.as_ptr(), libc::FNM_PATHNAME) == 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_names_or_paths_from_the_root() {
        let patterns = ["*.bak", "cache/", "logs/*.db", "/top.db"].map(str::to_owned);
        let is_excluded = |path: &str| is_excluded(&patterns, Path::new(path));
        assert!(["a.bak", "x/a.bak", "x/cache/a.db", "logs/a.db", "top.db"].into_iter().all(is_excluded));
        assert!(!["a.db", "x/logs/a.db", "logs/x/a.db", "x/top.db", "cached.db"].into_iter().any(is_excluded));
    }
}
