//! Names a path that a pattern of `--exclude` seems to mean, but misses. The program can create one at any time.

use super::pattern_warnings::flag;
use crate::tree::exclude::is_excluded;
use crate::tree::{coverage, glob, readings};
use highwater_base::Lock as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Takes one pattern, all patterns and the directory, and returns a warning.
type Check = fn(&str, &[String], &Path) -> Option<String>;

const CHECKS: [Check; 5] = [despite_negation, behind_link, with_brackets, below_other_root, with_wide_character];

pub(crate) struct MissedPaths {
    patterns: Vec<String>,
    directory: PathBuf,
    /// Each check warns once for each pattern.
    remaining: Mutex<Vec<(String, Check)>>,
}

impl MissedPaths {
    /// Warns now, and checks again until the result is dropped.
    pub(super) fn follow(patterns: &[String], directory: &Path) -> Arc<Self> {
        let all = patterns.iter().flat_map(|pattern| CHECKS.map(|check| (pattern.clone(), check)));
        let remaining = Mutex::new(all.collect());
        let missed = Arc::new(Self { patterns: patterns.to_vec(), directory: directory.to_owned(), remaining });
        missed.warn();
        let weak = Arc::downgrade(&missed);
        let repeat = move || loop {
            std::thread::sleep(CHECK_INTERVAL);
            let Some(missed) = weak.upgrade() else { return };
            missed.warn();
        };
        // Without this thread, the stop still checks.
        drop(std::thread::Builder::new().name("patterns".into()).spawn(repeat));
        missed
    }

    pub(crate) fn warn(&self) {
        self.remaining.locked().retain(|(pattern, check)| {
            let Some(warning) = check(pattern, &self.patterns, &self.directory) else { return true };
            log!("warning: {warning}");
            false
        });
    }
}

/// The pattern's readings, and then the pattern itself, as paths from the directory.
fn as_paths(pattern: &str, directory: &Path) -> impl Iterator<Item = String> {
    let plain = pattern.trim_start_matches("./").trim_matches('/').to_owned();
    readings::of(pattern, directory).into_iter().chain([plain])
}

/// Even `**/.env` is a plain pattern for the paths with one name in place of `**`.
fn despite_negation(pattern: &str, patterns: &[String], directory: &Path) -> Option<String> {
    let path = coverage::left_out_despite(pattern.strip_prefix('!')?, patterns, directory)?;
    let other = patterns.iter().find(|other| is_excluded(std::slice::from_ref(other), &path))?;
    Some(format!("{} is NOT stored despite {}, because {} leaves it out", path.display(), flag(pattern), flag(other)))
}

/// The shell follows a link, but a file is stored under its real path. No reading follows it, because deploys change it.
fn behind_link(pattern: &str, patterns: &[String], directory: &Path) -> Option<String> {
    let root = directory.canonicalize().ok()?;
    let resolve = |typed: String| {
        let path = root.join(typed.trim_start_matches("**/").trim_end_matches('/'));
        let link = path.ancestors().find(|path| path.is_symlink())?;
        let target = link.canonicalize().ok()?.join(path.strip_prefix(link).ok()?);
        Some(target.strip_prefix(&root).ok()?.to_owned())
    };
    let mut targets = as_paths(pattern, directory).filter_map(resolve);
    let real = targets.find(|real| !real.as_os_str().is_empty() && !is_excluded(patterns, real))?;
    let advice = flag(&format!("/{}", real.display()));
    Some(format!("{} does not follow a symbolic link. To leave out its target too, add `{advice}`", flag(pattern)))
}

/// A name such as `[id]` does not match itself.
fn with_brackets(pattern: &str, patterns: &[String], directory: &Path) -> Option<String> {
    let path = as_paths(pattern, directory)
        .find(|path| path.contains('[') && directory.join(path).exists() && !is_excluded(patterns, path.as_ref()))?;
    let advice = flag(&format!("/{}", glob::escape(&path)));
    Some(format!("in {}, brackets are a wildcard. To leave out {path}, add `{advice}`", flag(pattern)))
}

/// A path from another machine or a container leads into no folder here. Its file may not exist yet.
fn below_other_root(pattern: &str, patterns: &[String], directory: &Path) -> Option<String> {
    let relative = pattern.trim_start_matches('/');
    if [pattern, relative].iter().flat_map(|it| readings::of(it, directory)).any(|reading| reading != relative) {
        return None;
    }
    let names = Vec::from_iter(
        pattern.split('/').filter(|name| !["", "."].contains(name)).skip_while(|name| readings::is_any_name(name)),
    );
    let [first, _, ..] = names[..] else { return None };
    if first.starts_with('!') || directory.join(first).symlink_metadata().is_ok() {
        return None;
    }
    let is_inside = |start: &usize| {
        names[*start] != ".." && (directory.ends_with(names[start - 1]) || directory.join(names[*start]).exists())
    };
    let rest = names[(1..names.len()).find(is_inside)?..].join("/");
    if is_excluded(patterns, rest.as_ref()) || coverage::matches_any(pattern, directory) {
        return None;
    }
    Some(format!(
        "{} is read from inside {}, which has no folder {first}. To leave out {rest}, add `{}`",
        flag(pattern),
        directory.display(),
        flag(&format!("/{rest}"))
    ))
}

fn with_wide_character(pattern: &str, patterns: &[String], directory: &Path) -> Option<String> {
    let path = coverage::missed_by_bytes(pattern, patterns, directory)?;
    let advice = flag(&format!("/{}", glob::escape(&path.to_string_lossy())));
    Some(format!(
        "in {}, ? and […] match one byte, so it misses {}. Use *, or add `{advice}`",
        flag(pattern),
        path.display()
    ))
}
