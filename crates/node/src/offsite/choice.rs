//! Decides which point a restore takes. The status of each server follows from the same decision.

use super::error::Error;
use super::line;
use super::point::{Kind, Point, tips_at};
use super::record::Record;
use super::writer::Writer;
use highwater_base::Millis;

/// The owner's newest restore point, or the newest up to the time `at`.
/// # Errors
/// `NoPoint`, or `Ambiguous` if no takeover has decided between two owners that wrote at the same time, a server has
/// written since a restore or a cluster replaced it, or the times of points without a record contradict their order.
pub fn choose(points: &[Point], at: Option<Millis>) -> Result<Point, Error> {
    match finalists(points, at)[..] {
        [] => Err(Error::NoPoint),
        [point] => Ok(point),
        ref several => Err(Error::Ambiguous(several.iter().map(Point::to_string).collect())),
    }
}

/// The newest point of each server that backs up beside the one that wrote `chosen`. A takeover ends them all.
#[must_use]
pub fn other_writers(points: &[Point], chosen: &Point) -> Vec<Point> {
    if chosen.kind == Kind::Manual {
        return Vec::new();
    }
    // The owners after a restore or a move only continued the backup.
    let is_successor = |head: &Point| !head.is_second() && head.record > chosen.record;
    live_heads_beside(points, chosen.writer()).filter(|head| !is_successor(head)).collect()
}

/// The newest points of the recorded writers that have not ended, except for `own`.
pub(super) fn live_heads_beside(points: &[Point], own: Writer) -> impl Iterator<Item = Point> {
    let is_other = move |head: &Point| head.writer() != own && head.record.is_some() && head.line_ended_at.is_none();
    line::heads(points).into_iter().filter(is_other)
}

/// The writer whose point a restore takes, leaving manual backups aside. `None` if it would ask, or there is no point.
pub(super) fn owner(points: &[Point]) -> Option<Writer> {
    let continuous = Vec::from_iter(points.iter().copied().filter(|point| point.kind != Kind::Manual));
    let finalists = finalists(&continuous, None);
    let writer = finalists.first()?.writer();
    finalists.iter().all(|point| point.writer() == writer).then_some(writer)
}

/// The newest record that made a writer of these points the owner. So a record takes effect with its writer's first
/// point, and a restore to an earlier time follows the owner of that time.
pub(super) fn owner_record(points: &[Point]) -> Option<Record> {
    points.iter().filter(|point| !point.is_second()).filter_map(|point| point.record).max()
}

/// Whether a restore may have to take this point, although `owner` names the owner.
///
/// A restore or a move is recorded without a command, so it may have been a test or a copy. The replaced server shows
/// that by writing again, and only the operator can then say which of the two is the original.
fn is_contender(point: &Point, owner: &Record, at: Option<Millis>) -> bool {
    if point.writer() == owner.writer || point.kind == Kind::Manual {
        return true;
    }
    let was_live = point.line_ended_at.is_none_or(|ended_at| at.is_some_and(|at| at < ended_at));
    // An earlier release restores and moves without a record.
    was_live && !point.is_left_out_by(owner)
}

/// Whether a single server wrote `point`, and became the owner after the writer of `other`, in the same history.
fn is_later_single_server(point: &Point, other: &Point) -> bool {
    let (Some(own), Some(other)) = (point.record, other.record) else { return false };
    own.host.is_some() && own.writer.history == other.writer.history && own.number > other.number
}

/// The point to take, followed by any that may be meant instead.
fn finalists(points: &[Point], at: Option<Millis>) -> Vec<Point> {
    let mut candidates = Vec::from_iter(points.iter().filter(|point| at.is_none_or(|at| point.time <= at)).copied());
    if let Some(owner) = owner_record(&candidates) {
        candidates.retain(|point| is_contender(point, &owner, at));
    }
    let tips = tips_at(&candidates, at);
    let Some(&newest) = tips.iter().max_by_key(|point| point.time) else { return Vec::new() };
    let is_rival = |other: &&Point| {
        // A manual point has a history of its own. Its run overlaps only a point whose writes it lacks.
        if other.overlaps(&newest.run) {
            return true;
        }
        if newest.kind == Kind::Manual || is_later_single_server(&newest, other) {
            return false;
        }
        let is_same_history = other.run.history == newest.run.history;
        let is_further = is_same_history && other.number > newest.number;
        let are_recorded = other.record.is_some() && newest.record.is_some();
        // Without records, a later restore replaces the histories before it.
        let is_restored_later = other.run.history.restores > newest.run.history.restores;
        let is_other_writer =
            other.writer() != newest.writer() && (is_same_history || are_recorded || is_restored_later);
        is_further || is_other_writer
    };
    [&newest].into_iter().chain(tips.iter().filter(is_rival)).copied().collect()
}

/// The points after the time `at`, in order: those of the server that wrote the last one up to then, and the manual ones.
/// Partial points are left out of a line that has others.
#[must_use]
pub fn lines_after(points: &[Point], at: Millis) -> [Vec<Point>; 2] {
    // Each manual backup has a history of its own, which no point continues.
    let (manual, mut continuous): (Vec<Point>, Vec<Point>) =
        points.iter().partition(|point| point.kind == Kind::Manual);
    match choose(&continuous, Some(at)) {
        Ok(earlier) => continuous.retain(|point| point.follows(&earlier)),
        Err(Error::NoPoint) => {}
        Err(_) => return Default::default(),
    }
    [continuous, manual].map(|mut line| {
        line.retain(|point| point.time > at);
        if line.iter().any(|point| point.kind != Kind::Partial) {
            line.retain(|point| point.kind != Kind::Partial);
        }
        line.sort_by_key(|point| point.time);
        line
    })
}
