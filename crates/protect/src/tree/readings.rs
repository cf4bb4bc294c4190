//! Reads a pattern as the shell or `.gitignore` would: with `**`, or beginning with the directory's own path.
//!
//! Each reading is a pattern for whole paths from the root. With a final slash, it matches only folders.

use super::glob::{ANY_FOLDERS, WILDCARDS, escape, path_matches};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The readings of `pattern`, besides its plain one. `directory` is the path on the command line.
pub(crate) fn of(pattern: &str, directory: &Path) -> BTreeSet<String> {
    let resolve = |prefix: &Path| {
        let in_home = prefix.strip_prefix("~").ok().and_then(|rest| Some(std::env::home_dir()?.join(rest)));
        absolute_paths(&Path::new(".").join(in_home.as_deref().unwrap_or(prefix)))
    };
    let mut readings = read(pattern, &absolute_paths(directory), resolve);
    readings.extend(working_folder(directory).and_then(|folder| from_inside(pattern, &folder)));
    readings
}

/// The working directory as a path from `directory`, if it lies below that.
fn working_folder(directory: &Path) -> Option<String> {
    let working = std::env::current_dir().ok()?;
    let folder = working.strip_prefix(directory.canonicalize().ok()?).ok()?.to_str()?;
    (!folder.is_empty()).then(|| escape(folder))
}

/// What the shell means by a relative pattern in `folder`, unless another reading matches that at any depth.
fn from_inside(pattern: &str, folder: &str) -> Option<String> {
    let typed = without_open_end(segments_of(pattern));
    if pattern.starts_with(['/', '~', '!']) || typed.len() < 2 || typed[0] == ANY_FOLDERS {
        return None;
    }
    let direct = without_detours(&Vec::from_iter(folder.split('/').chain(typed)));
    direct.first().is_some_and(|first| *first != "..").then(|| direct.join("/") + final_slash(pattern))
}

fn segments_of(pattern: &str) -> Vec<&str> {
    pattern.split('/').filter(|segment| !["", "."].contains(segment)).collect()
}

/// Whatever is in a matching folder matches too, and `cache/**` must not match `cache` itself.
fn without_open_end(mut segments: Vec<&str>) -> Vec<&str> {
    if let Some(last @ &mut ANY_FOLDERS) = segments.last_mut() {
        *last = "*";
    }
    segments
}

fn final_slash(pattern: &str) -> &'static str {
    if pattern.ends_with('/') { "/" } else { "" }
}

/// As it was typed, and without links.
fn absolute_paths(path: &Path) -> Vec<PathBuf> {
    [std::path::absolute(path), path.canonicalize()].into_iter().flatten().collect()
}

fn read(pattern: &str, roots: &[PathBuf], resolve: impl Fn(&Path) -> Vec<PathBuf>) -> BTreeSet<String> {
    let typed = segments_of(pattern);
    let is_untidy = without_detours(&typed).join("/") != pattern.trim_start_matches("./").trim_matches('/');
    let segments = without_open_end(typed);
    let anchor = Path::new(if pattern.starts_with('/') { "/" } else { "" });
    let own_paths = (1..=segments.len()).filter(|count| names_root(anchor, &segments[..*count], roots, &resolve));
    // Two stars that reach the directory go on inside it.
    let starts = Vec::from_iter(own_paths.map(|count| count - usize::from(segments[count - 1] == ANY_FOLDERS)));
    let as_typed = (segments.contains(&ANY_FOLDERS) || (is_untidy && starts.is_empty())).then_some(0);
    let slash = final_slash(pattern);
    starts.into_iter().chain(as_typed).map(|start| without_detours(&segments[start..]).join("/") + slash).collect()
}

/// Removes each `..` together with the name before it.
fn without_detours<'a>(segments: &[&'a str]) -> Vec<&'a str> {
    let mut direct = Vec::new();
    for &segment in segments {
        let follows_name = direct.last().is_some_and(|last| !["..", ANY_FOLDERS].contains(last));
        if segment == ".." && follows_name {
            direct.pop();
        } else {
            direct.push(segment);
        }
    }
    direct
}

/// Whether these first segments of a pattern are the directory's own path.
fn names_root(anchor: &Path, prefix: &[&str], roots: &[PathBuf], resolve: impl Fn(&Path) -> Vec<PathBuf>) -> bool {
    // `*/*.db` and `tenant*/*.db` mean the databases in subfolders, and must not cover those of the root.
    if prefix.iter().all(|segment| segment.contains(WILDCARDS)) {
        return false;
    }
    // `**/cache/**` means a folder inside, even if the directory itself lies in one of that name.
    if prefix[0] == ANY_FOLDERS && prefix.last().is_some_and(|last| is_any_name(last)) {
        return false;
    }
    let (literal, wild) = prefix.split_at(prefix.iter().take_while(|segment| !segment.contains(WILDCARDS)).count());
    let leads_there =
        |rest: &Path| if wild.is_empty() { rest.as_os_str().is_empty() } else { path_matches(&wild.join("/"), rest) };
    let bases = resolve(&anchor.join(literal.join("/")));
    // A `.gitignore` may be in any folder above the directory.
    let last_names = anchor.join(prefix.strip_prefix(&[ANY_FOLDERS]).unwrap_or(prefix).join("/"));
    let is_own_name = |root: &Path| root.ends_with(&last_names) && !prefix.contains(&"..");
    roots.iter().any(|root| is_own_name(root) || bases.iter().any(|it| root.strip_prefix(it).is_ok_and(leads_there)))
}

pub(crate) fn is_any_name(segment: &str) -> bool {
    segment.contains('*') && segment.trim_matches(['*', '?']).is_empty()
}

pub(crate) fn matches(reading: &str, path: &Path, is_folder: impl Fn(&Path) -> bool) -> bool {
    match reading.strip_suffix('/') {
        Some(folders) => path_matches(folders, path) && is_folder(path),
        None => path_matches(reading, path),
    }
}

/// Whether the reading matches the directory itself, or everything in it.
pub(crate) fn is_root(reading: &str) -> bool {
    let name = reading.trim_start_matches("**/");
    ["", "/"].contains(&name) || is_any_name(name)
}

/// The plain pattern with the same meaning, if there is one. None can tell a folder from a file.
pub(crate) fn as_plain(reading: &str) -> Option<String> {
    match reading.strip_prefix("**/") {
        Some(name) if !name.contains('/') => Some(name.to_owned()),
        _ if reading.ends_with('/') || reading.split('/').any(|segment| segment == ANY_FOLDERS) => None,
        _ => Some(format!("/{reading}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For `/srv/app/data`, in the working directory `/srv`.
    fn readings(pattern: &str) -> Vec<String> {
        Vec::from_iter(read(pattern, &["/srv/app/data".into()], |prefix| vec![Path::new("/srv").join(prefix)]))
    }

    #[test]
    fn the_directorys_own_path_is_removed() {
        for pattern in
            ["data/.env", "./data//.env", "app/data/.env", "/srv/app/data/.env", "*/data/.env", "/srv/*/*/.env"]
        {
            assert_eq!(readings(pattern), [".env"], "{pattern}");
        }
        assert_eq!(readings("**/.env"), ["**/.env"]);
        assert_eq!(readings("**/data/.env"), ["**/data/.env", ".env"]);
        assert_eq!(readings("**/app/**/*.db"), ["**/app/**/*.db"]);
        assert_eq!(readings("**/app/*/*.db"), ["**/app/*/*.db"]);
        assert_eq!(readings("app/**/.env"), ["**/.env", "app/**/.env"]);
        assert_eq!(readings("data/cache/**"), ["cache/*"]);
        assert_eq!(readings("data/*/"), ["*/"]);
        assert_eq!(readings("sub/./.env"), ["sub/.env"]);
        assert_eq!(readings("sub/../.env"), [".env"]);
        assert_eq!(readings("data/a/b/../../.env"), [".env"]);
        for pattern in [
            "../.env",
            "",
            "/",
            ".env",
            "/.env",
            "/data/.env",
            "cache/**",
            "*/*/*.db",
            "d*/*.db",
            "????/*.db",
            "app/.env",
            "other/data/.env",
        ] {
            assert!(readings(pattern).is_empty(), "{pattern}");
        }
    }

    #[test]
    fn a_relative_pattern_is_also_read_from_a_working_directory_inside() {
        let read = |pattern| from_inside(pattern, "app/current");
        assert_eq!(read("conf/.env").as_deref(), Some("app/current/conf/.env"));
        assert_eq!(read("./cache/**").as_deref(), Some("app/current/cache/*"));
        assert_eq!(read("../shared/*/").as_deref(), Some("app/shared/*/"));
        for pattern in [".env", "./.env", "/conf/.env", "**/.env", "../..", "../../../.env", "!conf/.env"] {
            assert_eq!(read(pattern), None, "{pattern}");
        }
    }

    #[test]
    fn readings_that_would_leave_nothing_are_recognized() {
        for pattern in
            ["data", "data/", "/srv/app/data", "data/*", "data/?*", "data/**", "data/**/*", "**/*", "**/data"]
        {
            assert!(readings(pattern).iter().any(|reading| is_root(reading)), "{pattern}");
        }
        assert!(!["*.db", "*/*", "*/", "??", "**/cache/*"].into_iter().any(is_root));
    }
}
