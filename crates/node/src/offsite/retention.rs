//! Decides which restore points expire.

use super::line;
use super::point::{Kind, Point, Run, last_of_each_run, tips};
use crate::api::offsite::History;
use highwater_base::Millis;
use highwater_base::planted::{Bug, active};

pub(super) const HOUR_MS: u64 = 3_600_000;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;

/// The points that a run deletes: those of its own line, and of lines that have ended. Another live line has its own uploader.
pub(super) fn expired_for(run: &Run, all: &[Point], now: Millis, keep_ms: u64) -> Vec<Point> {
    let (others, own): (Vec<Point>, Vec<Point>) =
        all.iter().partition(|point| point.run.history == run.history && point.run.line != run.line);
    let mut found = expired(&own, run.history, now, keep_ms);
    // Each line ages by itself. The points of two that ran side by side are in no order of time.
    for head in line::heads(&others).into_iter().filter(|head| head.line_ended_at.is_some()) {
        let is_ended = |point: &Point| point.is_in_line_of(&head.run);
        let later = own.iter().copied().filter(|point| point.number > head.number);
        let points = Vec::from_iter(others.iter().copied().filter(is_ended).chain(later));
        found.extend(expired(&points, run.history, now, keep_ms).into_iter().filter(is_ended));
    }
    found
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
    for tip in tips(points) {
        let leads_to_tip = |point: &Point| point.run == tip.run || point.number <= tip.run.after;
        protected.extend(points.iter().rfind(|point| point.kind == Kind::Complete && leads_to_tip(point)).copied());
        protected.push(tip);
    }
    protected
}
