//! A disk clone with the original's host or addresses writes to the original's line, which then has two *branches*.
//!
//! One server's runs follow each other. So a run that goes on after a later one of its line has begun proves a clone, and
//! whichever server sees that records it in a marker. The marker outlasts restarts and the retention.

use super::line;
use super::point::{Kind, Point, Run, last_of_each_run};
use super::writer::Writer;
use std::collections::{BTreeMap, BTreeSet};

/// The name of the marker which says that this run went on after a later one of its line had begun.
pub(super) fn marker(run: &Run) -> String {
    format!("{}-branched-{}-{:08x}", run.line.marker(run.history), run.began_ms, run.id)
}

/// For each line, the last point of each run, in the order of the runs.
fn run_ends(points: &[Point]) -> impl Iterator<Item = Vec<Point>> {
    let mut lines = BTreeMap::<Writer, Vec<Point>>::new();
    for end in last_of_each_run(points).into_values().filter(|end| end.kind != Kind::Manual) {
        lines.entry(end.writer()).or_default().push(end);
    }
    lines.into_values()
}

/// Whether `end` was written after a later run had begun. `ends` are those of its line.
fn is_beside_later_run(end: &Point, ends: &[Point]) -> bool {
    let later = &ends[ends.partition_point(|other| other.run <= end.run)..];
    // A single server has one clock, so its last upload cannot be from after its next start.
    let is_single = end.is_of_single_server();
    let mut unaware = later.iter().take_while(|other| other.run.after < end.number);
    unaware.any(|other| !end.precedes(&other.run) || (is_single && end.overlaps(&other.run)))
}

/// Whether a later run began with `end` as its line's newest point.
fn is_base_of_later_run(end: &Point, ends: &[Point]) -> bool {
    let is_newer = |other: &Point| other.number == end.number && other.time > end.time;
    ends.iter().any(|other| other.run.after == end.number) && !ends.iter().any(is_newer)
}

/// The markers that the points of this line call for. A clone from before the line's record is no problem of today.
pub(super) fn missing_markers(points: &[Point], own: Writer) -> Vec<String> {
    let is_new = |end: &&Point| {
        end.writer() == own && !end.is_branched && end.record.is_some_and(|record| record.at <= end.time)
    };
    let mut markers = Vec::new();
    for ends in run_ends(points) {
        let found = ends.iter().filter(is_new).filter(|end| is_beside_later_run(end, &ends));
        markers.extend(found.map(|end| marker(&end.run)));
    }
    markers
}

/// The newest point of each branch, in the lines that have any.
pub(super) fn tips(points: &[Point]) -> Vec<Point> {
    // A run keeps the point that it begins with if it lacks some of that point's writes.
    let kept = BTreeSet::from_iter(points.iter().filter(|it| it.kind == Kind::Kept).map(|it| (it.run, it.number)));
    let mut tips = Vec::new();
    for ends in run_ends(points) {
        for end in ends.iter().skip_while(|end| !end.is_branched && !is_beside_later_run(end, &ends)) {
            let is_base_of_clone = end.is_branched && !is_beside_later_run(end, &ends);
            if is_base_of_clone || kept.contains(&(end.run, end.number)) || !is_base_of_later_run(end, &ends) {
                tips.push(*end);
            }
        }
    }
    tips
}

/// The points that another disk may go on from: the [`tips`], and those that a single server's line was rolled back from.
/// Clones that take turns look like rollbacks.
pub(super) fn tips_and_rollbacks(points: &[Point]) -> Vec<Point> {
    let heads = line::heads(points);
    let mut found = tips(points);
    for point in points.iter().filter(|point| point.kind == Kind::Kept && !heads.contains(point)) {
        if point.is_of_single_server() && found.iter().all(|tip| tip.run != point.run) {
            found.push(*point);
        }
    }
    found
}
