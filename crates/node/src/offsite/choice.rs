//! Decides which point a restore takes. The status of each server follows from the same decision.

use super::branch;
use super::error::Error;
use super::line;
use super::listing::Listing;
use super::past;
use super::point::{Kind, Point, Run, owner_record, tips_at};
use super::record::{Reason, Record};
use super::retention::HOUR_MS;
use super::writer::Writer;
use highwater_base::Millis;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The owner's newest restore point, or the newest up to the time `at`.
/// # Errors
/// `NoPoint`, or `Ambiguous` if a replaced server or a second writer disputes the owner's record, a clone writes to the
/// owner's line, or the times of points without a record contradict their order.
pub fn choose(points: &[Point], at: Option<Millis>) -> Result<Point, Error> {
    let mut finalists = finalists(points, at);
    let disputing = finalists.first().and_then(|taken| newest_disputing(points, taken, at));
    finalists.extend(disputing);
    match finalists[..] {
        [] => Err(Error::NoPoint),
        [point] => Ok(as_listed(points, &point)),
        ref several => Err(Error::Ambiguous(several.iter().map(Point::to_string).collect())),
    }
}

/// The newest point up to the time `at` of a second writer that may be meant instead of `taken`.
fn newest_disputing(points: &[Point], taken: &Point, at: Option<Millis>) -> Option<Point> {
    // A manual backup that a restore takes shows that the owner has not crashed for good.
    let is_disproved = |point: &Point| point.kind != Kind::Manual && taken.kind == Kind::Manual;
    let disputes = |point: &&Point| point.disputes_owner && point.run != taken.run && !is_disproved(point);
    points
        .iter()
        .filter(disputes)
        .filter(|point| at.is_none_or(|at| point.time <= at))
        .max_by_key(|point| point.time)
        .copied()
}

/// This point with its writer's newest record, in place of the one that counted at an earlier time.
fn as_listed(points: &[Point], point: &Point) -> Point {
    let listed = points.iter().find(|listed| **listed == Point { record: listed.record, ..*point });
    *listed.unwrap_or(point)
}

/// As [`other_writers`], for a restore to the time `at`. It also names the last point up to then of each line, ended or
/// not, that is newer than the restored one, or that would be restored if a later takeover counted differently.
#[doc(hidden)]
#[must_use]
pub fn other_writers_at(points: &[Point], chosen: &Point, at: Option<Millis>) -> Vec<Point> {
    let mut others = other_writers(points, chosen);
    let Some(at) = at else { return others };
    // A database is restored through a point after that time.
    let own = if chosen.time > at { choose(points, Some(at)).ok() } else { Some(*chosen) };
    let earlier = past::as_recorded(points, at);
    let owner = owner_record(&earlier);
    let mut last_points = BTreeMap::new();
    for point in &earlier {
        let last = last_points.entry(point.writer()).or_insert(point);
        if point.time >= last.time {
            *last = point;
        }
    }
    let covered = last_points.values().max_by_key(|last| (last.past.takeover, last.record)).copied();
    let is_alternative = |last: &Point, own: &Point| {
        let was_owner = owner.is_some_and(|owner| owner.writer == last.writer());
        let takes_over_later = Some(last) == covered && last.past.takeover > own.record.map(|record| record.number);
        last.time > own.time || (own.record.is_some() && (was_owner || takes_over_later))
    };
    for (writer, last) in last_points {
        if writer != chosen.writer() && own.is_none_or(|own| writer != own.writer() && is_alternative(last, &own)) {
            others.retain(|other| other.writer() != writer || (other.time <= at && other.run != last.run));
            others.push(as_listed(points, last));
        }
    }
    others
}

/// The newest point of each server that backs up beside the one that wrote `chosen`. A takeover ends them all.
#[must_use]
pub fn other_writers(points: &[Point], chosen: &Point) -> Vec<Point> {
    // A manual point that continues the owner may still be of a complete copy.
    if chosen.kind == Kind::Manual {
        let owners = finalists(&continuous(points), Some(chosen.ordered_at()));
        return owners.iter().map(|point| as_listed(points, point)).collect();
    }
    // The owners after a restore or a move only continued the backup.
    let is_successor = |head: &Point| !head.is_second() && head.record > chosen.record;
    let mut others = Vec::from_iter(live_heads_beside(points, chosen.writer()).filter(|head| !is_successor(head)));
    // A restore to an earlier time also names the replaced owners that were still live then.
    let is_predecessor = |head: &Point| {
        head.record.zip(chosen.record).is_some_and(|(other, own)| other < own && !head.is_left_out_by(&own))
    };
    let was_live = |head: &Point| head.line_ended_at.is_some_and(|ended_at| ended_at > chosen.time);
    others.extend(line::heads(points).into_iter().filter(|head| is_predecessor(head) && was_live(head)));
    for tip in other_branches(points, chosen) {
        if others.iter().all(|other| other.run != tip.run) {
            others.push(tip);
        }
    }
    // A second writer's manual point may be of the real server, until a takeover and a later point of the owner.
    let is_unsettled = |point: &&Point| point.time > chosen.time || is_unsettled_manual_copy(point);
    others.extend(points.iter().filter(|point| point.kind == Kind::Manual && point.is_second()).rfind(is_unsettled));
    others
}

/// Whether this is a second writer's manual point, and no takeover has followed it.
fn is_unsettled_manual_copy(point: &Point) -> bool {
    point.kind == Kind::Manual && point.record.is_some_and(|record| record.is_unsettled_second())
}

/// The newest points of the disk clones that had begun by `chosen`, or of their originals. The newest comes first.
fn other_branches(points: &[Point], chosen: &Point) -> Vec<Point> {
    let heads = line::heads(points);
    let is_other = |tip: &Point| {
        let Some(head) = heads.iter().find(|head| head.is_in_line_of(&tip.run)) else { return false };
        if chosen.record.is_some_and(|own| tip.is_left_out_by(&own)) {
            // The branch that still writes need not have its line's highest number.
            return head.line_ended_at.is_none() && tip.time > head.time;
        }
        let has_moved_on = !tip.is_in_line_of(&chosen.run) && tip.run == head.run;
        tip.run != chosen.run && tip.run.after < chosen.number && !has_moved_on
    };
    let mut tips = branch::tips(points);
    tips.retain(|tip| tip.run.history == chosen.run.history && is_other(tip));
    tips.sort_by_key(|tip| Reverse(tip.time));
    tips
}

/// Whether a restore takes the points of `own` only with `--point`.
pub(super) fn is_left_out(listing: &Listing, own: Writer) -> bool {
    if listing.has_points_of(own) {
        owner(&listing.points) != Some(own)
    } else {
        listing.records.get(&own).is_some_and(|record| record.reason == Reason::Second)
    }
}

/// Whether a restore asks until the owner adds a point, and so shows that it has not crashed and been rolled back.
pub(super) fn awaits_owners_point(listing: &Listing) -> bool {
    listing.points.iter().any(|point| point.disputes_owner && point.kind != Kind::Manual)
}

/// Whether a restore takes the points of `own` only with `--point`, or another server backs up beside it.
pub(super) fn is_shared(listing: &Listing, own: Writer) -> bool {
    let has_clone = owner_record(&listing.points).is_some_and(|owner| {
        let mut branched = listing.points.iter().filter(|point| point.is_branched && point.run.history == own.history);
        branched.any(|point| point.record.is_some() && !point.is_left_out_by(&owner))
    });
    let has_manual_copy = listing.points.iter().any(is_unsettled_manual_copy);
    is_left_out(listing, own)
        || has_clone
        || has_manual_copy
        || live_heads_beside(&listing.points, own).next().is_some()
}

/// The newest points of the recorded writers that have not ended, except for `own`.
fn live_heads_beside(points: &[Point], own: Writer) -> impl Iterator<Item = Point> {
    let is_other = move |head: &Point| head.writer() != own && head.record.is_some() && head.line_ended_at.is_none();
    line::heads(&continuous(points)).into_iter().filter(is_other)
}

/// The writer whose point a restore takes, leaving manual backups aside. `None` if it would ask, or there is no point.
pub(super) fn owner(points: &[Point]) -> Option<Writer> {
    let finalists = finalists(&continuous(points), None);
    let writer = finalists.first()?.writer();
    finalists.iter().all(|point| point.writer() == writer).then_some(writer)
}

fn continuous(points: &[Point]) -> Vec<Point> {
    points.iter().copied().filter(|point| point.kind != Kind::Manual).collect()
}

/// The manual points that a restore would prefer to an owner's point from this `time`.
pub(super) fn manual_points_since(points: &[Point], time: Millis) -> Vec<Point> {
    let is_preferred = |point: &Point| {
        point.kind == Kind::Manual && !point.is_second() && point.line_ended_at.is_none() && point.ordered_at() >= time
    };
    points.iter().copied().filter(is_preferred).collect()
}

/// Whether a restore may have to take this point, although `owner` names the owner.
///
/// A restore or a move is recorded without a command, so it may have been a test or a copy. The replaced server's line
/// is then live again.
fn is_contender(point: &Point, owner: &Record, at: Option<Millis>) -> bool {
    if point.writer() == owner.writer {
        return true;
    }
    if point.kind == Kind::Manual {
        // The owner has added a point since it saw an ended one, whatever their clocks say.
        return !point.is_second() && (at.is_some() || point.line_ended_at.is_none());
    }
    let was_live = point.line_ended_at.is_none_or(|ended_at| at.is_some_and(|at| at < ended_at));
    // An earlier release restores and moves without a record.
    was_live && !point.is_left_out_by(owner)
}

/// The run that began with this record, unless its points have expired. A later run counts only its own line's points,
/// so its numbers say nothing about another line.
fn first_run(record: &Record, points: &[Point]) -> Option<Run> {
    let oldest = points.iter().map(|point| point.run).filter(|run| run.writer() == record.writer).min()?;
    (oldest.began_ms.abs_diff(record.at.0) < HOUR_MS).then_some(oldest)
}

/// Whether only the operator can decide between the owner and the other recorded writers of these `tips`.
fn is_disputed(owner: &Record, tips: &[Point], points: &[Point]) -> bool {
    let has_equal_claim = |other: Record| {
        let are_cloned_clusters = other.is_cluster && owner.is_cluster && other.writer.history == owner.writer.history;
        other.writer != owner.writer && (other.number == owner.number || are_cloned_clusters)
    };
    if tips.iter().filter_map(|tip| tip.record).any(has_equal_claim) {
        return true;
    }
    let first_run = first_run(owner, points);
    let was_handed_over = |tip: &Point| tip.writer() != owner.writer && first_run.is_some_and(|run| tip.precedes(&run));
    let writing = Vec::from_iter(tips.iter().filter(|tip| tip.record.is_some() && !was_handed_over(tip)));
    let Some(newest) = writing.iter().max_by_key(|tip| tip.time) else { return false };
    writing.iter().any(|other| other.overlaps(&newest.run) || other.is_restored_after(newest))
}

/// The newest point of each server up to the time `at`, without those that the owner's record rules out.
fn eligible_tips(points: &[Point], at: Option<Millis>) -> Vec<Point> {
    let mut candidates = at.map_or_else(|| points.to_vec(), |at| past::as_corrected(points, at));
    let Some(owner) = owner_record(&candidates) else {
        // A manual point is ended by one that continues it, which counts for as long as that exists.
        let is_replaced = |point: &Point| {
            let ends_it = |next: &Point| next.kind == Kind::Manual && Some(next.time) == point.line_ended_at;
            point.kind == Kind::Manual && at.is_none() && points.iter().any(ends_it)
        };
        candidates.retain(|point| !is_replaced(point));
        return tips_at(&candidates, at);
    };
    candidates.retain(|point| is_contender(point, &owner, at));
    let mut tips = tips_at(&candidates, at);
    let is_owners = |tip: &Point| tip.writer() == owner.writer;
    if tips.iter().any(is_owners) && !is_disputed(&owner, &tips, &candidates) {
        tips.retain(|tip| is_owners(tip) || tip.record.is_none());
    }
    tips
}

/// The point to take, followed by any that may be meant instead.
fn finalists(points: &[Point], at: Option<Millis>) -> Vec<Point> {
    let tips = eligible_tips(points, at);
    let Some(&latest) = tips.iter().max_by_key(|point| point.time) else { return Vec::new() };
    // A clock that was ahead must not hide the manual backups since. They follow only that one point, so the owner's
    // next point is the default again, whatever its time.
    let follows_latest = |point: &&Point| point.ordered_at() == latest.time;
    let successor =
        tips.iter().filter(follows_latest).filter(|point| point.time < latest.time).max_by_key(|point| point.time);
    let newest = successor.copied().unwrap_or(latest);
    let is_rival = |other: &&Point| {
        // A manual point has a history of its own. Its run overlaps only a point whose writes it lacks.
        if other.overlaps(&newest.run) {
            return true;
        }
        if newest.kind == Kind::Manual {
            return false;
        }
        let is_same_history = other.run.history == newest.run.history;
        let is_further = is_same_history && other.number > newest.number;
        let are_recorded = other.record.is_some() && newest.record.is_some();
        // Without records, a later restore replaces the histories before it.
        let is_other_writer =
            other.writer() != newest.writer() && (is_same_history || are_recorded || other.is_restored_after(&newest));
        is_further || is_other_writer
    };
    [&newest].into_iter().chain(tips.iter().filter(is_rival)).copied().collect()
}

/// The points after the time `at`, in order: those of the server that wrote the last one up to then, and the manual ones.
/// Partial points are left out of a line that has others.
#[must_use]
pub fn lines_after(points: &[Point], at: Millis) -> [Vec<Point>; 2] {
    // Each manual backup has a history of its own, which no point continues.
    let (mut manual, mut continuous): (Vec<Point>, Vec<Point>) =
        points.iter().partition(|point| point.kind == Kind::Manual);
    manual.retain(|point| !point.is_second());
    match choose(&continuous, Some(at)) {
        Ok(earlier) => continuous.retain(|point| past::leads_to(&earlier, point)),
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The owner's clock was ahead, and two manual backups followed its last point. Then the owner runs again.
    #[test]
    fn manual_points_follow_one_future_point_of_the_owner() {
        let names = Vec::from_iter(include_str!("../../golden/offsite-owners-13.txt").lines());
        let points_of = |names: &[&str]| Listing::parse(names.iter().map(|name| ((*name).to_owned(), 0))).points;
        let points = points_of(&names[..4]);
        let manual = choose(&points, None).unwrap();
        assert_eq!(manual.id(), "33333333-1");
        assert_eq!(Vec::from_iter(other_writers(&points, &manual).iter().map(Point::id)), ["11111111-1"]);
        assert_eq!(choose(&points, Some(Millis(25_000))).unwrap().id(), "22222222-1");

        // The owner has yet to see the manual points.
        assert_eq!(choose(&points_of(&names), None).unwrap().id(), "44444444-2");
    }

    fn chosen(names: &[&str], at_ms: Option<u64>) -> Option<String> {
        let points = Listing::parse(names.iter().map(|name| ((*name).to_owned(), 0))).points;
        choose(&points, at_ms.map(Millis)).ok().map(|point| point.id())
    }

    /// An older copy leaves a manual point behind, and the original takes another. The names are in the order of writing.
    #[test]
    fn manual_point_disputes_the_owner_until_a_rollback_or_a_takeover() {
        let names = Vec::from_iter(include_str!("../../golden/offsite-owners-14.txt").lines());
        assert_eq!(chosen(&names[..6], None).as_deref(), Some("22222222-1"), "the backup was interrupted");
        assert_eq!(chosen(&names[..7], None), None);
        assert_eq!(chosen(&names[..7], Some(25_000)).as_deref(), Some("22222222-1"));
        assert_eq!(chosen(&names[..12], None), None, "the copy was deployed again");
        assert_eq!(chosen(&names, None).as_deref(), Some("aaaaa001-2"), "that was the original, in the copy's place");
        let takeover = "owner-3-0-0000000000000000-00000-40000-takeover-00000000000000a2";
        assert_eq!(chosen(&[&names[..7], &[takeover]].concat(), None).as_deref(), Some("22222222-1"));
    }

    #[test]
    fn older_disk_of_the_owner_disputes_it_until_that_shows_itself() {
        let names = [
            "owner-1-0-0000000000000000-00000-1000-first-00000000000000a1",
            "line-0-0000000000000000-00000-directory-00000000000000d1",
            "0-0000000000000000-0-1000-11111111-1-10000-complete",
            "owner-2-0-0000000000000000-aaaaa-20000-second-00000000000000a2",
            "line-0-0000000000000000-aaaaa",
            "0-0000000000000000-1-20000-aaaaa001-2-21000-complete",
            "line-0-0000000000000000-aaaaa-directory-00000000000000d1",
        ];
        assert_eq!(chosen(&names, None), None);
        assert_eq!(chosen(&names, Some(15_000)).as_deref(), Some("11111111-1"));
        assert_eq!(chosen(&names[..6], None).as_deref(), Some("11111111-1"), "another directory");
        for (evidence, expected) in [
            ("0-0000000000000000-0-1000-11111111-2-30000-complete", "11111111-2"),
            ("0-0000000000000000-0-1000-11111111-2-11000-complete", "11111111-2"),
            ("line-0-0000000000000000-00000-stopped-1-00000000000000b1", "11111111-1"),
            ("0-00000000000000ff-0-30000-33333333-1-30000-manual", "33333333-1"),
            ("owner-3-0-0000000000000000-aaaaa-30000-takeover-00000000000000a2", "aaaaa001-2"),
        ] {
            assert_eq!(chosen(&[&names[..], &[evidence]].concat(), None).as_deref(), Some(expected), "{evidence}");
        }
    }
}
