//! Warns of patterns that do not do what they seem to.

use crate::inventory::DirectoryRecord;
use crate::tree::exclude::{Exclusions, is_excluded};
use crate::tree::{coverage, glob, names, readings};
use highwater_sqlite::capture::quoted;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// These are more likely left from a list, a variable or a regular expression than part of a name.
const LITERAL_SIGNS: &str = ",;|$'\"";

pub(super) fn warn_of_mistakes(pattern: &str, patterns: &[String], directory: &Path) {
    warn_of_ambiguity(pattern, directory);
    warn_of_shell_syntax(pattern, directory);
    let further = readings::of(pattern, directory);
    if further.is_empty() {
        warn_of_leading_dot(pattern, directory);
    }
    warn_of_final_slash(pattern, directory, !further.is_empty());
    if further.iter().all(|reading| reading.starts_with("*/") || reading.starts_with("**/*/")) {
        warn_of_leading_star(pattern, patterns, directory);
    }
    if further.iter().any(|reading| readings::is_root(reading)) {
        warn_of_root(pattern, directory);
    } else if let Some(widest) = further.iter().min_by_key(|reading| reading.len()).filter(|_| further.len() > 1)
        && pattern.starts_with(glob::ANY_FOLDERS)
        && widest.contains(glob::WILDCARDS)
    {
        log!(
            "warning: {} names {} itself too, so it leaves out /{widest}. If you mean only a folder inside, begin with \
             the directory's own path, as in `{}`",
            flag(pattern),
            directory.display(),
            flag(&directory.join(pattern).to_string_lossy())
        );
    }
    if pattern.starts_with('!') {
        log!(
            "warning: {} brings no path back from a plain pattern, or from a folder that is left out. Instead, what it names \
             is uploaded if only ** or the directory's own path in an earlier pattern would leave it out",
            flag(pattern)
        );
    }
}

/// No reading matches the whole directory, but the plain pattern still matches inside it.
fn warn_of_root(pattern: &str, directory: &Path) {
    let names = Vec::from_iter(pattern.trim_start_matches("./").trim_matches('/').split('/'));
    let effect = match names[..] {
        // It does match everything, which has a warning of its own.
        [only] if readings::is_any_name(only) => return,
        _ if names.iter().all(|name| readings::is_any_name(name)) => {
            format!("It leaves out every path of {} or more names, also a database", names.len())
        }
        _ => "To exclude a path in it, use --exclude /PATH".to_owned(),
    };
    log!(
        "warning: {} is read from inside {}, and does not leave out that whole directory. {effect}",
        flag(pattern),
        directory.display()
    );
}

/// A command that was typed again, or copied from a message, easily lacks a flag.
pub(super) fn warn_of_dropped(patterns: &[String], last: &[String], directory: &Path) {
    // The start itself recommends such a replacement.
    let is_replaced = |pattern: &str| {
        let plain = Vec::from_iter(readings::of(pattern, directory).iter().map(|reading| readings::as_plain(reading)));
        !plain.is_empty() && plain.iter().all(|plain| plain.as_ref().is_some_and(|plain| patterns.contains(plain)))
    };
    let is_widened = |pattern: &str| {
        pattern.strip_prefix('/').is_some_and(|path| {
            !path.contains(glob::WILDCARDS)
                && readings::of(pattern, directory).is_empty()
                && is_excluded(patterns, path.as_ref())
        })
    };
    for dropped in last.iter().filter(|it| !patterns.contains(it) && !is_replaced(it) && !is_widened(it)) {
        log!(
            "warning: the last run had {}, and this one does not. What only that left out is now uploaded",
            flag(dropped)
        );
    }
}

/// A pattern such as `*.db` may have been meant for other files. The `databases` are left out now, and the last run
/// here has left out what `last` matches.
pub(super) fn warn_of_newly_excluded(databases: &BTreeSet<PathBuf>, last: &Exclusions, root: &Path) {
    let was_captured = |name: &&Path| match DirectoryRecord::load(&root.join(name)) {
        Some(record) => !record.excluded.matches(root, name),
        // A restore has brought it.
        None => root.join(name).exists() && !last.matches(root, name),
    };
    let new = databases.iter().filter_map(|file| file.strip_prefix(root).ok()).filter(was_captured);
    let new = Vec::from_iter(new.map(|name| name.display().to_string()));
    if !new.is_empty() {
        log!(
            "warning: --exclude leaves out these databases, which were replicated until now: {}. Their later commits are \
             not stored",
            names(&new)
        );
    }
}

/// A program that misses a key makes another, which replaces the stored one once its pattern is dropped.
pub(super) fn warn_of_unrestored(paths: &[PathBuf]) {
    if !paths.is_empty() {
        log!(
            "warning: --exclude leaves out these stored paths, so they are not restored: {}",
            names(&Vec::from_iter(paths.iter().map(|path| path.display().to_string())))
        );
    }
}

/// A plain pattern ignores a leading `./`, and so leaves out more than the shell would match.
fn warn_of_leading_dot(pattern: &str, directory: &Path) {
    let relative = pattern.trim_start_matches("./");
    let names = relative.trim_end_matches('/');
    if relative != pattern && !names.is_empty() && !names.contains('/') {
        log!(
            "warning: {} leaves out that name in every folder, also below {}. If you mean only the top, write `{}`",
            flag(pattern),
            directory.display(),
            flag(&format!("/{relative}"))
        );
    }
}

/// It ignores a final slash too. One that begins with the directory's own path matches nothing in that way.
fn warn_of_final_slash(pattern: &str, directory: &Path, has_readings: bool) {
    let relative = pattern.trim_start_matches("./");
    let names = relative.trim_end_matches('/');
    let has_wild_end = names.rsplit('/').next().is_some_and(|name| name.contains(glob::WILDCARDS));
    let may_match_file = || (has_wild_end && !has_readings) || coverage::matches_a_file(pattern, directory);
    if names != relative && !pattern.starts_with('!') && !readings::is_any_name(names) && may_match_file() {
        // A name without a slash matches at any depth, and so must its replacement.
        let depth = if names.contains('/') { "" } else { glob::ANY_FOLDERS };
        let folders_only = directory.join(depth).join(relative.trim_start_matches('/'));
        log!(
            "warning: {} leaves out files too. To match only folders, begin with the directory's own path, as in `{}`",
            flag(pattern),
            flag(&folders_only.to_string_lossy())
        );
    }
}

/// For the shell, `*/` can be the directory itself. No reading takes it so, because `*/app.db` may mean only the tenants.
fn warn_of_leading_star(pattern: &str, patterns: &[String], directory: &Path) {
    let pattern = pattern.trim_start_matches("./");
    let names = Vec::from_iter(pattern.split('/'));
    // The directory may have been given as `.`, or through a link.
    let paths = [Some(directory.to_owned()), directory.canonicalize().ok()];
    let fits_directory = |name: &str| {
        let mut folders = paths.iter().flatten().flat_map(|path| path.iter());
        name.contains(glob::WILDCARDS) && folders.any(|folder| glob::glob_matches(name, folder))
    };
    let before_last = &names[..names.len() - 1];
    let any_names = names.iter().take_while(|name| readings::is_any_name(name)).count();
    let stars = any_names.max(before_last.iter().take_while(|name| fits_directory(name)).count());
    let rest = names[stars..].join("/");
    if rest.is_empty() && stars > 1 {
        log!(
            "warning: {} is read from inside the protected directory, so its first * is not that directory. If you mean \
             its subfolders, write `{}`",
            flag(pattern),
            flag(&format!("/{pattern}"))
        );
    }
    let levels = names[..stars].iter().filter(|name| **name != glob::ANY_FOLDERS).count();
    // The path need not exist, since the program may write its secret later.
    let shallower = (0..levels).map(|level| "*/".repeat(level) + &rest);
    let missed = shallower.filter(|path| !is_excluded(patterns, Path::new(path.trim_end_matches('/'))));
    let flags = Vec::from_iter(missed.map(|path| flag(&format!("/{path}")))).join(" ");
    if !rest.is_empty() && !flags.is_empty() {
        log!(
            "warning: {} matches only in subfolders. To leave out {rest} too, add `{flags}`. If you mean only those, write `{}`",
            flag(pattern),
            flag(&format!("/{pattern}"))
        );
    }
}

/// The shell expands braces, and splits words. No reading does.
fn warn_of_shell_syntax(pattern: &str, directory: &Path) {
    if readings::is_any_name(pattern.trim_start_matches("./").trim_matches('/')) {
        log!("warning: {} leaves out everything in {}, also its databases", flag(pattern), directory.display());
    }
    if pattern.split_once('{').and_then(|(_, rest)| rest.split_once('}')).is_some_and(|(list, _)| list.contains(',')) {
        log!("warning: {} matches its braces literally. Give one --exclude for each alternative", flag(pattern));
    } else if pattern.contains(|it: char| it.is_whitespace() || LITERAL_SIGNS.contains(it))
        && coverage::matches_nothing(pattern, directory)
    {
        log!(
            "warning: {} matches nothing yet. Spaces, commas and quotes are taken literally. Give one --exclude for each pattern",
            flag(pattern)
        );
    }
}

/// `data/x` and `/data/x` can each mean the directory `data` itself, or a folder of that name inside it.
fn warn_of_ambiguity(pattern: &str, directory: &Path) {
    let relative = pattern.trim_start_matches("./").trim_start_matches('/');
    let Some((first, _)) = relative.split_once('/').filter(|(first, _)| *first != "..") else { return };
    let own = |pattern| {
        readings::of(pattern, directory)
            .into_iter()
            .find(|it| !it.starts_with(&format!("{first}/")) && !readings::is_root(it))
    };
    match (directory.join(first).is_dir(), own(pattern), own(relative)) {
        (true, Some(reading), _) => {
            log!("warning: {} matches both {relative} and {reading} in {}", flag(pattern), directory.display());
        }
        (has_folder, None, Some(reading)) if !has_folder || directory.join(&reading).exists() => log!(
            "warning: {} is read from inside {}, where it means a folder {first}. To leave out {reading}, use `{}`",
            flag(pattern),
            directory.display(),
            flag(relative)
        ),
        _ => {}
    }
}

/// These flags weaken the protection of stored paths, so they get no further readings.
pub(super) fn warn_of_plain_only(flag: &str, patterns: &[String], directory: &Path) {
    for pattern in patterns {
        let all = readings::of(pattern, directory);
        if !all.is_empty() {
            let plain = all.iter().filter(|it| !readings::is_root(it)).find_map(|it| readings::as_plain(it));
            let advice = plain.map(|plain| format!(". You may mean {flag} {}", quoted(plain))).unwrap_or_default();
            log!(
                "warning: {flag} {} is read from inside {}, with ** as *{advice}",
                quoted(pattern),
                directory.display()
            );
        }
    }
}

pub(super) fn flag(pattern: &str) -> String {
    format!("--exclude {}", quoted(pattern))
}
