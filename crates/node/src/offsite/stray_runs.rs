//! Keeps a takeover in force against a copy that runs a release without records.
//!
//! Such a release adds its points to the owner's line. It also notes its host, and keeps the point whose writes it lacks.
//! That is what makes a second writer, so the first server to see both gives those runs a second writer's line.
//! A container that is rolled back to such a release does the same, and is recognized as any other rollback is.

use super::bucket::{Bucket, POINTS};
use super::error::Error;
use super::hosts::{self, Arrival};
use super::line;
use super::listing::Listing;
use super::place::hash;
use super::point::{Kind, Point, last_of_each_run, owner_record};
use super::record::{Reason, Record};
use super::writer::{Line, Writer};

/// Moves the runs of such copies out of the owner's line, and returns whether there were any.
pub(super) fn separate(bucket: &Bucket, listing: &Listing) -> Result<bool, Error> {
    separate_unless(bucket, listing, |_| Ok(false))
}

/// As [`separate`], unless `is_rollback` holds for the owner's last point before those runs.
pub(super) fn separate_unless(
    bucket: &Bucket,
    listing: &Listing,
    is_rollback: impl FnOnce(&Point) -> Result<bool, Error>,
) -> Result<bool, Error> {
    let Some(owner) = owner_record(&listing.points) else { return Ok(false) };
    // Without a takeover, this may as well be a container whose upgrade was rolled back.
    if owner.is_cluster || listing.records.values().all(|record| record.reason != Reason::Takeover) {
        return Ok(false);
    }
    let noted = bucket.list(&hosts::folder(owner.writer.history))?;
    let arrivals = Vec::from_iter(noted.iter().filter_map(|(name, _)| Arrival::parse(name)));
    let (markers, last) = missing_markers(listing, &owner, &arrivals);
    if markers.is_empty() || last.as_ref().map_or(Ok(false), is_rollback)? {
        return Ok(false);
    }
    bucket.put_markers(POINTS, markers)?;
    Ok(true)
}

/// A line's record comes before the markers of its runs, so that an interruption leaves no line without one.
/// Also returns the point that the first copy kept.
fn missing_markers(listing: &Listing, owner: &Record, arrivals: &[Arrival]) -> (Vec<String>, Option<Point>) {
    let mut markers = Vec::new();
    let mut first_kept = None;
    let mut number = listing.next_record_number();
    // The last points of the runs so far that were written to the owner's line.
    let mut ends = Vec::<Point>::new();
    for (run, mut end) in last_of_each_run(&listing.points) {
        if run.writer() != owner.writer {
            continue;
        }
        let is_base = |point: &&Point| point.number == run.after;
        let kept =
            listing.points.iter().filter(is_base).find(|point| point.kind == Kind::Kept && point.is_in_line_of(&run));
        let is_stray =
            |point: &Point| ends.iter().any(|end| end.run.id == point.run.id && end.writer() != owner.writer);
        let arrival = arrivals.iter().find(|arrival| arrival.is_of(&run) && arrival.at > owner.at);
        if let Some(arrival) = arrival
            && arrival.host() != owner.host
            && kept.is_some_and(|kept| !is_stray(kept))
        {
            first_kept = first_kept.or(kept.copied());
            // Two servers that do this at the same moment must choose the same line.
            end.run.line = Line::named_by(hash(&line::run_marker(&run)) as u32).max(Line(1));
            let writer = Writer { line: end.run.line, ..owner.writer };
            if !listing.records.contains_key(&writer) {
                let host = arrival.host();
                markers.push(Record { number, reason: Reason::Second, writer, at: arrival.at, host, ..*owner }.name());
                number += 1;
            }
        } else if kept.is_none()
            && let Some(base) = ends.iter().find(is_base)
            && ends.iter().all(|end| end.writer() != owner.writer || end.number < run.after)
        {
            // The copy has restarted, from a point that the owner never reached.
            end.run.line = base.run.line;
        }
        if end.writer() != owner.writer {
            markers.push(line::run_marker(&end.run));
        }
        ends.push(end);
    }
    (markers, first_kept)
}
