//! A *line* is the restore points of one server on one host, or of one cluster at one set of addresses. A history begins
//! with one line.
//!
//! A new owner *ends* the lines that it replaces. One is live again once it gets another point, or its server reports
//! that it still runs. Markers beside the manifests record this, so one listing shows it, and manifests keep
//! their names.

use super::point::{Kind, Point, Run};
use super::writer::{Line, Writer, history_name};
use highwater_base::Millis;
use std::collections::{BTreeMap, BTreeSet};

/// A line that none of these points could be taken to belong to.
pub(super) fn unused(points: &[Point], draw: &mut dyn FnMut() -> u64) -> Line {
    loop {
        let line = Line::named_by(draw() as u32);
        if line != Line::FIRST && points.iter().all(|point| Line::named_by(point.run.id) != line) {
            return line;
        }
    }
}

fn end_prefix(head: &Point) -> String {
    format!("{}-ended-{}-", head.run.line.marker(head.run.history), head.number)
}

/// The name of the marker that ends a line at its newest point. A later point makes it void.
pub(super) fn end_marker(head: &Point, at: Millis) -> String {
    format!("{}{}", end_prefix(head), at.0)
}

/// The name of the marker by which a server that still runs voids the end of its line. A point would do that too, but a
/// restore would take it for a write that the owner lacks.
pub(super) fn running_marker(head: &Point, ended_at: Millis) -> String {
    format!("{}-running", end_marker(head, ended_at))
}

/// The name of the marker which says that a single server's line is now that of a cluster.
pub(super) fn cluster_marker(writer: Writer) -> String {
    format!("{}-cluster", writer.line.marker(writer.history))
}

pub(super) fn directory_prefix(writer: Writer) -> String {
    format!("{}-directory-", writer.line.marker(writer.history))
}

/// The name of the marker which says that a line was written from the data directory with this identity.
pub(super) fn directory_marker(writer: Writer, directory: u64) -> String {
    format!("{}{directory:016x}", directory_prefix(writer))
}

/// Whether two lines were written from one data directory, or from disk clones of it.
pub(super) fn share_directory(one: Writer, other: Writer, markers: &BTreeSet<String>) -> bool {
    suffixes(markers, directory_prefix(one)).any(|id| markers.contains(&format!("{}{id}", directory_prefix(other))))
}

fn keep_prefix(writer: Writer) -> String {
    format!("{}-keep-", writer.line.marker(writer.history))
}

/// The name of the marker which says that a line was written with this retention.
pub(super) fn keep_marker(writer: Writer, keep_ms: u64) -> String {
    format!("{}{keep_ms}", keep_prefix(writer))
}

/// The longest retention with which a line was written. Releases without ownership records note none.
pub(super) fn keep_ms(writer: Writer, markers: &BTreeSet<String>) -> Option<u64> {
    suffixes(markers, keep_prefix(writer)).filter_map(|keep_ms| keep_ms.parse().ok()).max()
}

pub(super) fn stop_prefix(writer: Writer) -> String {
    format!("{}-stopped-", writer.line.marker(writer.history))
}

/// The name of the marker which says that the node which wrote this point has shut down. `path` is the hash of its data
/// directory's path. A later point, such as that of a cluster's next uploader, makes it void.
pub(super) fn stop_marker(head: &Point, path: u64) -> String {
    format!("{}{}-{path:016x}", stop_prefix(head.writer()), head.number)
}

/// Whether the node which wrote this point has shut down since, at any path.
pub(super) fn has_stopped(head: &Point, markers: &BTreeSet<String>) -> bool {
    suffixes(markers, format!("{}{}-", stop_prefix(head.writer()), head.number)).next().is_some()
}

/// The name of the marker by which a takeover forbids continuing an ended line. A later point makes it void.
pub(super) fn takeover_marker(head: &Point) -> String {
    format!("{}-replaced-{}", head.run.line.marker(head.run.history), head.number)
}

/// The name of the marker which says that a run belongs to its line, although its ID names another.
pub(super) fn run_marker(run: &Run) -> String {
    format!("{}-run-{}-{:08x}", run.line.marker(run.history), run.began_ms, run.id)
}

/// The run ID and the line in such a name.
fn parse_run_marker(name: &str) -> Option<(u32, Line)> {
    let ["line", _, _, line, "run", _, id] = Vec::from_iter(name.split('-'))[..] else { return None };
    Some((u32::from_str_radix(id, 16).ok()?, Line(u32::from_str_radix(line, 16).ok()?)))
}

fn parent_prefix(writer: Writer) -> String {
    format!("{}-continues-", writer.line.marker(writer.history))
}

/// The name of the marker which says that a line began as the continuation of `parent`.
pub(super) fn parent_marker(writer: Writer, parent: Line) -> String {
    format!("{}{:05x}", parent_prefix(writer), parent.0)
}

/// The writer whose line this one continues.
pub(super) fn parent(writer: Writer, markers: &BTreeSet<String>) -> Option<Writer> {
    named_line(writer, parent_prefix(writer), markers)
}

fn rollback_prefix(writer: Writer) -> String {
    format!("{}-rollback-", writer.line.marker(writer.history))
}

/// The name of the marker which says that a line became the owner without all writes of the owner's line `replaced`.
pub(super) fn rollback_marker(writer: Writer, replaced: Line) -> String {
    format!("{}{:05x}", rollback_prefix(writer), replaced.0)
}

/// The writer that such a marker names.
pub(super) fn rolled_back_by(writer: Writer, markers: &BTreeSet<String>) -> Option<Writer> {
    named_line(writer, rollback_prefix(writer), markers)
}

fn left_prefix(writer: Writer) -> String {
    format!("{}-left-", writer.line.marker(writer.history))
}

/// The name of the marker which says that later data does not continue this writer's manual point.
pub(super) fn left_marker(writer: Writer, at: Millis) -> String {
    format!("{}{}", left_prefix(writer), at.0)
}

/// The time in the last such marker.
pub(super) fn left_at(writer: Writer, markers: &BTreeSet<String>) -> Option<Millis> {
    suffixes(markers, left_prefix(writer)).filter_map(|time| time.parse().ok()).map(Millis).max()
}

/// The name of the marker which says that a second writer's manual point continues one that `owner` has left behind.
pub(super) fn dispute_marker(manual: Writer, owner: Writer) -> String {
    format!("{}-disputes-{}-{:05x}", manual.line.marker(manual.history), history_name(owner.history), owner.line.0)
}

fn named_line(writer: Writer, prefix: String, markers: &BTreeSet<String>) -> Option<Writer> {
    let line = suffixes(markers, prefix).find_map(|line| u32::from_str_radix(line, 16).ok())?;
    Some(Writer { line: Line(line), ..writer })
}

/// When a marker ended the line at this point, unless its server has reported that it still ran.
pub(super) fn ended_at(point: &Point, markers: &BTreeSet<String>) -> Option<Millis> {
    let mut ends = suffixes(markers, end_prefix(point)).filter_map(|time| time.parse().ok()).map(Millis);
    ends.find(|ended_at| !markers.contains(&running_marker(point, *ended_at)))
}

fn suffixes(markers: &BTreeSet<String>, prefix: String) -> impl Iterator<Item = &str> {
    markers.range(prefix.clone()..).map_while(move |name| name.strip_prefix(prefix.as_str()))
}

/// Gives each point its line and that line's end. `markers` are the other names in the listing.
pub(super) fn apply_markers(points: &mut [Point], markers: &BTreeSet<String>) {
    let moved_runs = Vec::from_iter(markers.iter().filter_map(|name| parse_run_marker(name)));
    for point in points.iter_mut() {
        let line = Line::named_by(point.run.id);
        if markers.contains(&line.marker(point.run.history)) {
            point.run.line = line;
        }
        for &(id, line) in &moved_runs {
            if id == point.run.id && markers.contains(&run_marker(&Run { line, ..point.run })) {
                point.run.line = line;
            }
        }
    }
    for head in heads(points) {
        let ended_at = ended_at(&head, markers);
        for point in points.iter_mut().filter(|point| point.is_in_line_of(&head.run)) {
            point.line_ended_at = ended_at;
        }
    }
}

/// The newest point of each line.
pub(super) fn heads(points: &[Point]) -> Vec<Point> {
    let rank = |point: &Point| (point.order(), point.kind == Kind::Kept);
    let mut heads = BTreeMap::new();
    for point in points {
        let head = heads.entry(point.writer()).or_insert(*point);
        if rank(point) >= rank(head) {
            *head = *point;
        }
    }
    heads.into_values().collect()
}
