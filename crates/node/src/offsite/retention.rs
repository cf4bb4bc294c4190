//! Decides which restore points expire.

use super::branch;
use super::line;
use super::listing::Listing;
use super::point::{Kind, Point, Run, last_of_each_run, tips};
use crate::api::offsite::History;
use highwater_base::Millis;
use highwater_base::planted::{Bug, active};

pub(super) const HOUR_MS: u64 = 3_600_000;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;

/// The points that a run deletes: those of its own line, and of lines that have ended. Another live line has its own uploader.
pub(super) fn expired_for(run: &Run, listing: &Listing, now: Millis, keep_ms: u64) -> Vec<Point> {
    let (others, own): (Vec<Point>, Vec<Point>) =
        listing.points.iter().partition(|point| point.run.history == run.history && point.run.line != run.line);
    let mut found = expired(&own, run.history, now, keep_ms);
    // Each line ages by itself. The points of two that ran side by side are in no order of time.
    for head in line::heads(&others).into_iter().filter(|head| head.line_ended_at.is_some()) {
        let is_ended = |point: &Point| point.is_in_line_of(&head.run);
        let ended = Vec::from_iter(others.iter().copied().filter(is_ended));
        let points = [&ended[..], &successors(&head, &others, &own)].concat();
        // This server may be a staging copy, whose shorter retention must not delete the original's points.
        let line_keep_ms = keep_ms.max(listing.keep_ms_of(head.writer()));
        let mut of_line = expired(&points, run.history, now, line_keep_ms);
        of_line.retain(is_ended);
        // The end marker names the head. Without it, an earlier point that stays would make the line look live.
        let last_staying = ended.iter().filter(|point| !of_line.contains(point)).map(|point| point.number).max();
        if last_staying.is_some_and(|number| number < head.number) {
            of_line.retain(|point| point.number < head.number);
        }
        found.extend(of_line);
    }
    found
}

/// The points by which an ended line ages: those of the lines between it and the run's own, and then the run's.
fn successors(head: &Point, others: &[Point], own: &[Point]) -> Vec<Point> {
    let is_later = |point: &Point| point.number > head.number;
    let own = Vec::from_iter(own.iter().copied().filter(is_later));
    let Some(first_own) = own.iter().min_by_key(|point| point.order()) else { return own };
    let is_between =
        |point: &Point| is_later(point) && point.number < first_own.number && point.line_ended_at.is_some();
    let mut between = Vec::from_iter(others.iter().copied().filter(is_between));
    between.sort_by_key(Point::order);
    let mut successors = Vec::new();
    for point in between {
        // A step back in time would count the same period twice.
        if successors.last().unwrap_or(head).time <= point.time && point.time <= first_own.time {
            successors.push(point);
        }
    }
    successors.extend(own);
    successors
}

/// The points of `history` to delete, oldest first.
///
/// A point ages from when the next one replaced it. Its age is the sum of the gaps between the later points, and one
/// gap counts for at most a seventh of `keep_ms`. So neither an outage nor a wrong clock expires everything at once.
pub(super) fn expired(all: &[Point], history: History, now: Millis, keep_ms: u64) -> Vec<Point> {
    let is_own = |point: &&Point| point.run.history == history || active(Bug::OffsiteCleansOthers);
    let mut points = Vec::from_iter(all.iter().filter(is_own).copied());
    points.sort_by_key(Point::order);
    if active(Bug::OffsiteTrustsClock) {
        points.retain(|point| now.since(point.time) > keep_ms);
        return points;
    }
    let protected = protected(&points);
    let last_of_run = last_of_each_run(&points);
    let gap_ms_max = (keep_ms / 7).max(2 * HOUR_MS);
    let mut expired = Vec::new();
    let mut age_ms = 0;
    let mut later = now;
    for pair in points.windows(2).rev() {
        let (point, next) = (pair[0], pair[1]);
        age_ms += later.since(next.time).min(gap_ms_max);
        later = next.time;
        let ends_hour = point.time.0 / HOUR_MS != next.time.0 / HOUR_MS;
        // The last point of a run shows that the run before it was continued. It may also be the last with a database.
        let ends_run = last_of_run[&point.run] == point;
        let precedes_fault = point.kind == Kind::Complete && next.kind == Kind::Partial;
        let life_ms = if ends_hour || ends_run || precedes_fault { keep_ms } else { keep_ms.min(HOUR_MS) };
        if age_ms > life_ms && matches!(point.kind, Kind::Complete | Kind::Partial) && !protected.contains(&point) {
            expired.push(point);
        }
    }
    expired.reverse();
    expired
}

/// Each server's newest point, and its newest complete one. `points` are in order.
fn protected(points: &[Point]) -> Vec<Point> {
    let mut protected = Vec::new();
    for tip in tips(points).into_iter().chain(branch::tips(points)) {
        let leads_to_tip = |point: &Point| point.run == tip.run || point.number <= tip.run.after;
        protected.extend(points.iter().rfind(|point| point.kind == Kind::Complete && leads_to_tip(point)).copied());
        protected.push(tip);
    }
    // The branches are found from the first run that has a marker.
    protected.extend(last_of_each_run(points).into_values().find(|end| end.is_branched));
    protected
}
