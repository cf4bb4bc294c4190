//! Finds where the points that lead to a restore point stop being those of one server.
//!
//! Until the original writes again, the bucket cannot tell a copy from a move, a rollback or a recovery. The operator can,
//! so a restore names each change and the last point before it.

use super::bucket::Bucket;
use super::error::Error;
use super::hosts::{self, Arrival};
use super::line;
use super::listing::Listing;
use super::point::{Kind, Point};
use super::record::Reason;
use highwater_base::Millis;
use std::collections::BTreeMap;

/// What continued the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// A cluster at other addresses, or a server that took the backup over.
    Addresses,
    /// A single server with another host name or data directory.
    Host,
    /// An older or copied data directory.
    Rollback,
    /// A restored server.
    Restore,
}

impl Cause {
    /// Its name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Addresses => "addresses",
            Self::Host => "host",
            Self::Rollback => "rollback",
            Self::Restore => "restore",
        }
    }

    /// The same in words.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Addresses => "a cluster continued the backup from other addresses, or a server took it over",
            Self::Host => "a server continued the backup from another host or directory",
            Self::Rollback => "a server continued the backup from an older or copied data directory",
            Self::Restore => "a restored server continued the backup",
        }
    }
}

/// From here on, the points may be those of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LineChange {
    /// The last point before it.
    pub last: Point,
    /// When it happened. It is later than that if the first points after a rollback or a restore have expired.
    pub at: Millis,
    /// What happened.
    pub cause: Cause,
    /// Whether the operator has since run `backup take-over`, which settles that the chosen point is no copy's.
    #[doc(hidden)]
    pub is_settled: bool,
}

/// The changes before the point `chosen`, newest first. `points` are all of the bucket.
/// # Errors
/// The bucket's.
pub fn line_changes(bucket: &Bucket, points: &[Point], chosen: &Point) -> Result<Vec<LineChange>, Error> {
    let has_manual_points = points.iter().any(|point| point.kind == Kind::Manual);
    let mut changes = if has_manual_points { left_manual_points(&bucket.listing()?, chosen) } else { Vec::new() };
    // A manual point has a history of its own.
    if chosen.kind != Kind::Manual {
        changes.splice(..0, find_in_bucket(bucket, points, chosen)?);
    }
    Ok(changes)
}

/// The manual points that were [left behind](super::left_behind) on the way to `chosen`, newest first.
pub(super) fn left_manual_points(listing: &Listing, chosen: &Point) -> Vec<LineChange> {
    let change_after = |last: &Point| {
        let at = listing.left_at(last).filter(|at| *at <= chosen.time && last != chosen)?;
        let is_settled = !chosen.is_second() && listing.has_takeover_since(at);
        Some(LineChange { last: *last, at, cause: Cause::Rollback, is_settled })
    };
    listing.points.iter().rev().filter_map(change_after).collect()
}

fn find_in_bucket(bucket: &Bucket, points: &[Point], chosen: &Point) -> Result<Vec<LineChange>, Error> {
    let markers = bucket.list(&hosts::folder(chosen.run.history))?;
    let names = markers.iter().map(|(name, _)| name.as_str());
    // No marker precedes the first, but a record may name the host before it.
    let first = hosts::first(names.clone()).filter(|first| {
        let before = points.iter().filter(|last| last.run.history == chosen.run.history && last.number == first.after);
        before.filter_map(|last| last.record?.host).any(|host| Some(host) != first.host())
    });
    let arrivals = Vec::from_iter(first.into_iter().chain(hosts::changes(names)));
    Ok(find(points, &arrivals, chosen))
}

fn find(points: &[Point], arrivals: &[Arrival], chosen: &Point) -> Vec<LineChange> {
    let history = chosen.run.history;
    let heads = line::heads(points);
    let next_run_at = |last: &Point| {
        let follows = |next: &&Point| {
            next.run.history.restores > last.run.history.restores
                || (next.run.history == last.run.history && next.run.after >= last.number)
        };
        points.iter().filter(follows).map(|next| Millis(next.run.began_ms)).min().unwrap_or(chosen.time)
    };
    let is_last_of_history = |last: &Point| {
        let Some(end) = last.line_ended_at else { return true };
        let outlives = |head: &Point| head.line_ended_at.is_none_or(|later| later > end) && !head.is_second();
        !heads.iter().any(|head| head.run.history == last.run.history && outlives(head))
    };
    let cause_of_end = |last: &Point| {
        let Some(own) = last.record.filter(|record| record.host.is_some()) else { return Cause::Addresses };
        let later = heads.iter().filter(|head| !head.is_second()).filter_map(|head| head.record);
        let next = later.filter(|record| record.writer.history == history && *record > own).min();
        match next.filter(|next| next.host.is_some() && next.reason != Reason::Takeover) {
            Some(next) if next.host == own.host && last.kind == Kind::Kept => Cause::Rollback,
            Some(_) => Cause::Host,
            None => Cause::Addresses,
        }
    };
    let change_after = |last: &Point| {
        // No owner continued a second writer.
        if last.is_second() {
            return None;
        }
        if last.run.history != history {
            let is_earlier = last.run.history.restores < history.restores && last.kind != Kind::Manual;
            return (is_earlier && heads.contains(last) && is_last_of_history(last))
                .then(|| (Cause::Restore, next_run_at(last)));
        }
        if last.number >= chosen.number {
            return None;
        }
        let ends_line = |head: &Point| head.run == last.run && head.number == last.number;
        if last.run.line != chosen.run.line
            && let Some(head) = heads.iter().copied().find(ends_line)
        {
            return Some((cause_of_end(&head), last.line_ended_at.unwrap_or_else(|| next_run_at(last))));
        }
        match arrivals.iter().rfind(|arrival| arrival.after == last.number) {
            Some(arrival) if points.iter().any(|point| point.is_second() && arrival.is_of(&point.run)) => None,
            Some(arrival) => Some((Cause::Host, arrival.at)),
            None => (last.kind == Kind::Kept).then(|| (Cause::Rollback, next_run_at(last))),
        }
    };
    // A kept point is listed twice until its original expires.
    let mut changes = BTreeMap::new();
    for last in points {
        if let Some((cause, at)) = change_after(last) {
            let takeover = last.past.claim.and_then(|claim| claim.next_takeover);
            let is_settled = !chosen.is_second()
                && takeover.zip(chosen.past.claim).is_some_and(|(takeover, own)| takeover <= own.number);
            changes
                .insert((last.run.history, last.number, last.run), LineChange { last: *last, at, cause, is_settled });
        }
    }
    changes.into_values().rev().collect()
}
