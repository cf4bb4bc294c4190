//! Matches paths against shell patterns.

use std::ffi::{CString, OsStr};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

/// As a whole segment, it stands for any number of folders.
pub(crate) const ANY_FOLDERS: &str = "**";
pub(crate) const WILDCARDS: [char; 3] = ['*', '?', '['];

/// No wildcard matches a slash.
pub(crate) fn glob_matches(pattern: &str, text: &OsStr) -> bool {
    let (Ok(pattern), Ok(text)) = (CString::new(pattern), CString::new(text.as_bytes())) else { return false };
    // SAFETY: both strings are terminated and outlive the call.
    unsafe { libc::fnmatch(pattern.as_ptr(), text.as_ptr(), libc::FNM_PATHNAME) == 0 }
}

/// Like [`glob_matches`], with [`ANY_FOLDERS`]. It never backtracks, so no pattern takes long.
pub(crate) fn path_matches(pattern: &str, path: &Path) -> bool {
    let names = Vec::from_iter(path);
    // How many names the segments so far can have matched, in ascending order.
    let mut counts = vec![0];
    for segment in pattern.split('/') {
        let Some(&fewest) = counts.first() else { return false };
        let is_next = |count: &usize| names.get(*count).is_some_and(|name| glob_matches(segment, name));
        counts = if segment == ANY_FOLDERS {
            (fewest..=names.len()).collect()
        } else {
            counts.into_iter().filter(is_next).map(|count| count + 1).collect()
        };
    }
    counts.contains(&names.len())
}

/// The pattern that matches only this text.
pub(crate) fn escape(text: &str) -> String {
    WILDCARDS.iter().fold(text.replace('\\', r"\\"), |text, wildcard| text.replace(*wildcard, &format!(r"\{wildcard}")))
}

/// For the fuzzer: any text is a pattern, and an escaped path matches itself.
pub(crate) fn check(text: &str) {
    let (pattern, path) = text.split_once('\n').unwrap_or((text, text));
    path_matches(pattern, path.as_ref());
    if !path.contains('\0') && path.split('/').all(|name| !["", "."].contains(&name)) {
        assert!(path_matches(&escape(path), path.as_ref()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_stars_match_any_number_of_folders() {
        let matches = |path: &str| path_matches("a/**/b/*.c", path.as_ref());
        assert!(["a/b/x.c", "a/1/2/b/x.c", "a/b/b/.c"].into_iter().all(matches));
        assert!(!["b/x.c", "1/a/b/x.c", "a/b/1/x.c", "a/b", ""].into_iter().any(matches));
        assert!(!path_matches(&("**/a/".repeat(50) + "b"), "a/".repeat(200).as_ref()));
        check(r"**/[a]\?");
    }
}
