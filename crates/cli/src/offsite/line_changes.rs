//! Warns that a restore point may have a copy's data, and says how to get the original's.

use super::arguments::PointArguments;
use crate::output;
use highwater_node::offsite::{
    Bucket, Cause, Kind, LineChange, Point, line_changes, misdated_manual_point, other_writers_at,
};
use highwater_sqlite::capture::quoted;
use serde_json::{Value, json};

/// Older changes get one line each, without a command.
const EXPLAINED_MAX: usize = 3;

/// Prints and returns the changes before a point that the user did not name, and the other writers beside it.
pub fn report(
    bucket: &Bucket,
    points: &[Point],
    chosen: &Point,
    arguments: &PointArguments,
) -> (Vec<LineChange>, Vec<Point>) {
    let changes = line_changes(bucket, points, chosen).unwrap_or_else(|error| {
        eprintln!("highwater: warning: cannot tell whether a copy wrote the restore point {}: {error}", chosen.id());
        Vec::new()
    });
    let url = quoted(bucket.url());
    let key_file = arguments.key.offsite_key_file.as_ref();
    let key_flag = key_file.map_or(String::new(), |file| format!(" --offsite-key-file {}", quoted(file.display())));
    let mut others = other_writers_at(points, chosen, arguments.at);
    for other in &others {
        let is_earlier = arguments.at.is_some_and(|at| other.time <= at);
        let activity = if is_earlier { "backed up here before --at" } else { "backs up here" };
        let choice = if chosen.kind == Kind::Manual {
            "This restore takes a later manual backup, which may be of that server or of a copy, such as staging"
        } else if other.kind == Kind::Manual && other.is_second() && other.time > chosen.time {
            "This restore follows the backup's owner, and not a later manual backup that does not continue it. That may \
             be of a copy, or of the real server after a rollback or a restore"
        } else if other.history() == chosen.history() && other.line() == chosen.line() {
            "One of the two is a disk clone, and this restore takes the one that wrote last"
        } else if other.time > chosen.time {
            "This restore follows the backup's owner, whose data is older. The other may be a copy, or the real server \
             after a rollback or a move"
        } else {
            "This restore follows the backup's owner, and may lack the other's writes. Check that the owner is not a copy \
             or a retired machine that was started again"
        };
        let server = if chosen.kind == Kind::Manual { "a server" } else { "another server" };
        eprintln!(
            "highwater: warning: {server} also {activity}, last at {}. {choice}. \
             To restore the other's data, run:\n  \
             highwater restore {url}{key_flag} --point {} --data NEW_DIRECTORY",
            output::time(other.time.0),
            other.id()
        );
    }
    if let Some(manual) = find_misdated(bucket, points, chosen, arguments) {
        eprintln!(
            "highwater: warning: a manual backup has writes that the restore point {} lacks, although its time is earlier. \
             A clock may have been wrong. To restore it, run:\n  \
             highwater restore {url}{key_flag} --point {} --data NEW_DIRECTORY",
            chosen.id(),
            manual.id()
        );
        others.push(manual);
    }
    let unsettled = Vec::from_iter(changes.iter().filter(|change| !change.is_settled));
    if !unsettled.is_empty() {
        eprintln!(
            "highwater: warning: the line of writes changed before the restore point {}. If the server that wrote it is \
             a copy, such as staging, restore the original's last point instead",
            chosen.id()
        );
    }
    for LineChange { last, at, cause, .. } in unsettled.iter().take(EXPLAINED_MAX) {
        // Each deploy of a container changes the host, so a rollback must stand out.
        let disk = if *cause == Cause::Host && last.kind == Kind::Kept { ", possibly on an older disk" } else { "" };
        eprintln!(
            "highwater: at {}, {}{disk}. To restore the line that ended at {}, run:\n  \
             highwater restore {url}{key_flag} --point {} --data NEW_DIRECTORY",
            output::time(at.0),
            cause.description(),
            output::time(last.time.0),
            last.id()
        );
    }
    for LineChange { last, at, cause, .. } in unsettled.iter().skip(EXPLAINED_MAX) {
        eprintln!(
            "highwater: it also changed at {} ({}), after --point {}",
            output::time(at.0),
            cause.name(),
            last.id()
        );
    }
    (changes, others)
}

fn find_misdated(bucket: &Bucket, points: &[Point], chosen: &Point, arguments: &PointArguments) -> Option<Point> {
    if arguments.at.is_some() {
        return None;
    }
    misdated_manual_point(bucket, points, chosen).unwrap_or_else(|error| {
        eprintln!("highwater: warning: cannot tell whether a manual backup has later writes: {error}");
        None
    })
}

pub fn to_json(change: &LineChange) -> Value {
    json!({ "at_ms": change.at.0, "cause": change.cause.name(), "last_point": change.last.id() })
}
