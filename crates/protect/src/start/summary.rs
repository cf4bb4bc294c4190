//! The line in which a start says what it did.

use highwater_sqlite::capture::Started;

pub(super) fn of_file(started: Started, url: &str) -> String {
    match started {
        Started::Restored(commit) => format!("restored to commit {commit} from {url}"),
        Started::Continued(commit) => format!("continued at commit {commit} of {url}"),
        Started::Uploading => format!("uploading the existing file to {url}; it is not protected until that ends"),
        _ => empty(url),
    }
}

pub(super) fn of_directory(all: &[Started], url: &str) -> String {
    let count = |is_kind: fn(&&Started) -> bool| all.iter().filter(is_kind).count();
    let counts = [
        ("restored", count(|it| matches!(it, Started::Restored(_)))),
        ("continued", count(|it| matches!(it, Started::Continued(_)))),
        ("uploading", count(|it| matches!(it, Started::Uploading))),
    ];
    let parts =
        Vec::from_iter(counts.iter().filter(|(_, count)| *count > 0).map(|(verb, count)| format!("{verb} {count}")));
    if parts.is_empty() { empty(url) } else { format!("{} database(s), at {url}", parts.join(", ")) }
}

fn empty(url: &str) -> String {
    format!(
        "found no database here or at {url}, and starts empty. If you expected data, check that URL and any mount; \
         --must-exist refuses such a start"
    )
}
