//! Reads a pattern as the shell or `.gitignore` would: with `**`, or beginning with the directory's own path.
//!
//! Each reading is a pattern for whole paths from the root.

use super::glob::ANY_FOLDERS;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The readings of `pattern`, besides its plain one. `directory` is the path on the command line.
pub(crate) fn of(pattern: &str, directory: &Path) -> BTreeSet<String> {
    let absolute = |path: &Path| std::path::absolute(path).ok();
    let roots = Vec::from_iter(absolute(directory).into_iter().chain(real_path(directory)));
    let leads_to_root = |prefix: &Path| {
        let in_home = prefix.strip_prefix("~").ok().and_then(|rest| Some(std::env::home_dir()?.join(rest)));
        real_path(in_home.as_deref().unwrap_or(prefix)).is_some_and(|real| roots.contains(&real))
    };
    read(pattern, &roots, leads_to_root)
}

/// Resolves links as far as the path exists, so that a new machine reads a pattern as the last one did.
fn real_path(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors().find_map(|it| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?)))
}

fn read(pattern: &str, roots: &[PathBuf], leads_to_root: impl Fn(&Path) -> bool) -> BTreeSet<String> {
    let mut segments = Vec::from_iter(pattern.split('/').filter(|segment| !["", "."].contains(segment)));
    // Whatever is in a matching folder matches too, and `cache/**` must not match `cache` itself.
    if let Some(last @ &mut ANY_FOLDERS) = segments.last_mut() {
        *last = "*";
    }
    let anchor = Path::new(if pattern.starts_with('/') { "/" } else { "" });
    let names_root = |count: &usize| {
        let prefix = PathBuf::from_iter(&segments[..*count]);
        // A `.gitignore` may be in any folder above the directory.
        let names = prefix.strip_prefix(ANY_FOLDERS).unwrap_or(&prefix);
        let ends_root = !names.as_os_str().is_empty() && roots.iter().any(|root| root.ends_with(names));
        ends_root || leads_to_root(&anchor.join(&prefix))
    };
    let own_path = (1..=segments.len()).rfind(names_root);
    let starts = own_path.into_iter().chain(segments.contains(&ANY_FOLDERS).then_some(0));
    starts.map(|start| segments[start..].join("/")).collect()
}

/// Whether the reading matches the directory itself, or everything in it.
pub(crate) fn is_root(reading: &str) -> bool {
    reading.trim_start_matches("**/").chars().all(|letter| letter == '*')
}

/// The plain pattern with the same meaning, if there is one.
pub(crate) fn as_plain(reading: &str) -> Option<String> {
    match reading.strip_prefix("**/") {
        Some(name) if !name.contains('/') => Some(name.to_owned()),
        _ if reading.split('/').any(|segment| segment == ANY_FOLDERS) => None,
        _ => Some(format!("/{reading}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readings(pattern: &str) -> Vec<String> {
        Vec::from_iter(read(pattern, &["/srv/app/data".into()], |prefix| prefix == Path::new("../link")))
    }

    #[test]
    fn the_directorys_own_path_is_removed() {
        for pattern in
            ["data/.env", "./data//.env", "/data/.env", "app/data/.env", "/srv/app/data/.env", "../link/.env"]
        {
            assert_eq!(readings(pattern), [".env"], "{pattern}");
        }
        assert_eq!(readings("**/.env"), ["**/.env"]);
        assert_eq!(readings("**/data/.env"), ["**/data/.env", ".env"]);
        assert_eq!(readings("data/cache/**"), ["cache/*"]);
        for pattern in ["", "/", ".env", "/.env", "cache/**", "*/*.db", "app/.env", "other/data/.env", "mydata/.env"] {
            assert!(readings(pattern).is_empty(), "{pattern}");
        }
    }

    #[test]
    fn readings_that_would_leave_nothing_are_recognized() {
        for pattern in ["data", "data/", "/srv/app/data", "data/*", "data/**", "data/**/*", "**/*", "**/data"] {
            assert!(readings(pattern).iter().any(|reading| is_root(reading)), "{pattern}");
        }
        assert!(!["*.db", "*/*", "**/cache/*"].into_iter().any(is_root));
    }
}
