//! Finds who owned the backup at an earlier time.
//!
//! The records of that time decide, unless a later takeover corrects them. A takeover covers the earlier lines of its
//! server too, but not a time at which that server was down and another had replaced it.

use super::line;
use super::point::{Claim, Past, Point, owner_record};
use super::record::{Reason, Record};
use super::writer::Writer;
use highwater_base::Millis;
use std::collections::{BTreeMap, BTreeSet};

/// Sets the [`Past`] of each point. `records` are all of the listing, in order.
pub(super) fn apply_markers(points: &mut [Point], records: &[Record], markers: &BTreeSet<String>) {
    let mut takeovers = BTreeMap::<Writer, u64>::new();
    for takeover in records.iter().rev().filter(|record| record.reason == Reason::Takeover) {
        let mut next = Some(takeover.writer);
        while let Some(writer) = next.filter(|writer| !takeovers.contains_key(writer)) {
            takeovers.insert(writer, takeover.number);
            next = line::parent(writer, markers);
        }
    }
    for point in points {
        let mut own = records.iter().filter(|record| record.writer == point.writer());
        // An upgrade records the owner of points that exist already.
        let first = own.clone().next().filter(|record| record.reason != Reason::Takeover);
        let record = own.rfind(|record| record.at <= point.time).or(first);
        point.past = Past {
            claim: record.map(|&Record { number, reason, at, next_takeover, .. }| Claim {
                number,
                reason,
                at,
                next_takeover,
            }),
            takeover: takeovers.get(&point.writer()).copied(),
            replaced_at: line::ended_at(point, markers),
        };
    }
}

/// The points up to the time `at`, with the records that their writers had then.
pub(super) fn as_recorded(points: &[Point], at: Millis) -> Vec<Point> {
    let mut earlier = Vec::from_iter(points.iter().copied().filter(|point| point.time <= at));
    for head in line::heads(&earlier) {
        let record = head.record.zip(head.past.claim).map(|(newest, Claim { number, reason, at, next_takeover })| {
            Record { number, reason, at, next_takeover, ..newest }
        });
        set_record(&mut earlier, head.writer(), record);
    }
    earlier
}

/// The same, except that the line which a later takeover covers has that takeover as its record.
pub(super) fn as_corrected(points: &[Point], at: Millis) -> Vec<Point> {
    let mut earlier = as_recorded(points, at);
    let owner = owner_record(&earlier);
    // Of the lines that lead to a takeover, the newest is the one that its server wrote at that time.
    let mut heads = line::heads(&earlier);
    heads.sort_by_key(|head| head.record);
    let covered = BTreeMap::from_iter(heads.iter().filter_map(|head| Some((head.past.takeover?, head))));
    for (&number, head) in covered.iter().rev() {
        if owner.is_some_and(|owner| number <= owner.number || was_down(head, &owner, points)) {
            continue;
        }
        let newest = points.iter().find(|point| point.writer() == head.writer()).and_then(|point| point.record);
        let record = newest.map(|newest| Record { number, reason: Reason::Takeover, next_takeover: None, ..newest });
        set_record(&mut earlier, head.writer(), record);
        break;
    }
    earlier
}

/// Whether `owner` or an owner before it replaced the line at `head`, and nothing shows that its server still ran.
fn was_down(head: &Point, owner: &Record, points: &[Point]) -> bool {
    let has_gone_on = points.iter().any(|point| point.run == head.run && point.number > head.number);
    let was_replaced = head.record < Some(*owner) && head.past.replaced_at.is_some_and(|at| at <= owner.at);
    was_replaced && !has_gone_on
}

fn set_record(points: &mut [Point], writer: Writer, record: Option<Record>) {
    for point in points.iter_mut().filter(|point| point.writer() == writer) {
        point.record = record;
    }
}

/// Whether `later` is a later point of the server that wrote `earlier`, and not of one that a takeover set apart from it.
pub(super) fn leads_to(earlier: &Point, later: &Point) -> bool {
    if later.writer() == earlier.writer() {
        return later.follows(earlier);
    }
    if later.past.takeover.is_some() && earlier.record.is_some() {
        return later.past.takeover == earlier.past.takeover && later.run.after >= earlier.number;
    }
    let is_set_apart = match earlier.past.takeover {
        Some(takeover) => later.is_second() || later.record.is_some_and(|record| record.number < takeover),
        None => later.record.zip(earlier.record).is_some_and(|(later, earlier)| later.overrules(&earlier)),
    };
    later.follows(earlier) && !is_set_apart
}
