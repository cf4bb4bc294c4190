//! Decides which [line](super::line) a server backs up to, and writes the [records](super::record) of who owns the backup.
//!
//! A server that runs where a line was written continues it. Anywhere else it begins a line, and becomes the owner only
//! if it has the writes of the one before it. The owner before a move becomes the owner again when it starts, unless both
//! it and its successor are clusters.
//!
//! A single server's line also belongs to one data directory. Another directory on its host may be a rollback or a copy,
//! so it succeeds that line with one of its own, as does an older disk. Once the owner has recorded its stop, the same
//! path is enough for that. The replaced owner can [disprove](super::rollback) such a rollback.

use super::branch;
use super::bucket::{Bucket, POINTS};
use super::choice::owner;
use super::comparison::{Writes, compare, is_only_heir};
use super::error::Error;
use super::hosts;
use super::line;
use super::listing::Listing;
use super::origin::{
    find_last_own_line, find_left_out_line, find_line_before_upgrade, find_line_of_directory, find_owners_head,
    find_rolled_back_line, find_stopped_line, is_behind_own_line, is_rolled_back_from_stop,
};
use super::place::{addresses_folder, find_home, find_last_in_place, hash, is_of_other_directory, path, single_host};
use super::point::{Kind, Point, Run, owner_record};
use super::record::{Reason, Record};
use super::rollback;
use super::source::{Source, salt};
use super::writer::{Line, Writer};
use crate::api::offsite::History;
use highwater_cluster::version::V10;

/// Why a run begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    /// A start or an election.
    Term,
    /// The same, after a partition has been unavailable for longer than a start takes.
    Overdue,
    Takeover,
}

impl Occasion {
    /// A partition that stays down must not stop the backup of the others, so what it hides counts as not found.
    pub fn unless_overdue<T: Default>(self, found: Result<T, Error>) -> Result<T, Error> {
        match found {
            Err(Error::Partition { .. }) if self != Self::Term => Ok(T::default()),
            found => found,
        }
    }
}

/// Where a run begins.
#[derive(Default)]
pub(super) struct Start {
    pub line: Line,
    /// The point whose files it continues.
    pub base: Option<Point>,
    /// Its points have higher numbers.
    pub after: u64,
    /// Whether it needs a point even without a new write.
    pub needs_point: bool,
}

impl Start {
    fn continuing(head: Point) -> Self {
        Self { line: head.run.line, base: Some(head), after: head.number, needs_point: head.line_ended_at.is_some() }
    }

    /// A new line in the history of these heads.
    fn new_line(listing: &Listing, heads: &[Point], base: Option<Point>, source: &mut dyn Source) -> Self {
        let after = heads.iter().map(|head| head.number).fold(0, u64::max);
        Self { line: line::unused(&listing.points, &mut || source.draw()), base, after, needs_point: true }
    }
}

/// Finds the server's line in its `history`, or begins one.
/// # Errors
/// `CopiedCluster`, in which case nothing was written.
pub(super) fn settle(
    bucket: &Bucket,
    listing: &Listing,
    history: History,
    occasion: Occasion,
    source: &mut dyn Source,
) -> Result<Start, Error> {
    let mut heads = line::heads(&listing.points);
    heads.retain(|head| head.run.history == history);
    heads.sort_by_key(|head| (head.line_ended_at.is_none(), !head.is_second(), head.order()));
    let home = find_home_unless_foreign(bucket, listing, &heads, occasion, source)?;
    let is_new_directory = home.is_some_and(|home| is_of_other_directory(listing, &home, source));
    let unless_overdue = |found| occasion.unless_overdue(found);
    let replaced = unless_overdue(find_line_of_replaced_clone(bucket, listing, &heads, source))?;
    if occasion == Occasion::Takeover {
        // A record names a line, so it can choose between two clones only if one leaves theirs.
        let tips = branch::tips_and_rollbacks(&listing.points);
        let is_exclusive = |home: &Point| {
            !is_new_directory && replaced.is_none() && !tips.iter().any(|tip| tip.is_in_line_of(&home.run))
        };
        return take_over(bucket, listing, history, &heads, home.filter(is_exclusive), source);
    }
    let Some(&newest) = heads.last() else {
        if history.restores > 0 {
            replace_all(bucket, listing, Writer { history, line: Line::FIRST }, Reason::Restore, source)?;
        }
        return Ok(Start::default());
    };
    let is_single = single_host(source).is_some();
    if let Some(head) = replaced {
        let is_barred = !is_single && head.line_ended_at.is_some();
        return if is_barred { Err(Error::CopiedCluster(bucket.url())) } else { Ok(Start::continuing(head)) };
    }
    // A single server may have become a cluster in the same deploy.
    let is_on_new_host = home.is_none() && (is_single || newest.is_of_single_server());
    let left_out =
        if is_on_new_host || is_new_directory { find_left_out_line(bucket, listing, &heads, source) } else { Ok(None) };
    // A partition that is down can hide that a takeover replaced this disk, which then must not pass for a rollback.
    let may_be_left_out = left_out.is_err();
    if let Some(head) = unless_overdue(left_out)? {
        return record_move(bucket, listing, &heads, None, vec![head], source);
    }
    let is_behind = match home {
        Some(home) if is_new_directory => occasion.unless_overdue(lacks_writes(bucket, &home, source))?,
        Some(home) if is_single => is_behind_own_line(bucket, listing, &home, source)?,
        _ => false,
    };
    // All lines have ended if a restore has replaced them, or the last one's successor has yet to write a point.
    let is_live = |head: &Point| head.line_ended_at.is_none() || *head == newest;
    let mut continued = Vec::new();
    for head in heads.iter().filter(|head| is_live(head) && Some(**head) != home) {
        // A container has a new host name after each deploy, which must not stop its backup when something is damaged.
        let passes_without_proof = is_on_new_host && *head == newest;
        let writes = match compare(bucket, head, source) {
            Err(Error::Partition { .. }) if (is_single || is_on_new_host) && occasion == Occasion::Overdue => {
                Writes::Unknown
            }
            writes => writes?,
        };
        let has_writes = writes == Writes::All || (writes == Writes::Unknown && passes_without_proof);
        // Having the writes of a second writer does not make a move of a rollback.
        if has_writes && !(is_behind && head.is_second()) && !has_left_behind(bucket, home, head, source)? {
            continued.push(*head);
        }
    }
    if continued.is_empty() && is_on_new_host {
        continued.extend(unless_overdue(find_line_of_directory(bucket, listing, &heads, source))?);
    }
    if !continued.is_empty() {
        if is_behind {
            // The line in this place ends, but the new one does not come from it.
            continued.splice(..0, home.filter(|home| home.line_ended_at.is_none() && !home.is_second()));
            return record_move(bucket, listing, &heads, None, continued, source);
        }
        return record_move(bucket, listing, &heads, home, continued, source);
    }
    // A member whose address has changed comes from a cluster's volume, and not from a single server's.
    let is_from_single_server = is_single || (is_on_new_host && !source.has_moved());
    if is_on_new_host
        && is_from_single_server
        && !may_be_left_out
        && let Some(path) = path(source)
        && let Some(head) = unless_overdue(find_stopped_line(bucket, listing, &heads, path, source))?
    {
        keep(bucket, &head, source)?;
        return record_rollback(bucket, listing, &heads, head, occasion, source);
    }
    // The owner's data was never on such a host, so older files there are a copy and no rollback.
    let is_beside_owner = |home: &Point| {
        find_successor(listing, &heads, home).is_some_and(|owner| !listing.descends_from(owner.writer(), home.writer()))
    };
    let home = home.filter(|home| !(is_single && is_new_directory && is_beside_owner(home)));
    if let Some(home) = home.filter(|_| is_new_directory || is_behind) {
        return record_rollback(bucket, listing, &heads, home, occasion, source);
    }
    if let Some(home) = home
        && let Some(successor) = find_successor(listing, &heads, &home)
        && (is_single || successor.is_of_single_server())
    {
        // The successor may have been a copy. Its line stays live, so both servers and each restore report the other.
        return record_move(bucket, listing, &heads, None, vec![home], source);
    }
    if let Some(home) = home
        && has_lost_to_replaced_history(listing, &home)
    {
        put_record(bucket, &next_record(listing, home.writer(), Reason::Restore, source), &[])?;
    }
    match home {
        Some(home) if is_single || is_live(&home) || !listing.has_marker(&line::takeover_marker(&home)) => {
            Ok(Start::continuing(home))
        }
        None if is_from_single_server => {
            let host = source.host().map(|host| hash(&host));
            if let Some(head) = unless_overdue(find_line_before_upgrade(bucket, listing, &heads, host, source))? {
                keep(bucket, &head, source)?;
                return record_move(bucket, listing, &heads, None, vec![head], source);
            }
            // It may be a recovery from a snapshot, so it gets a backup. That shares no file with the owner's.
            let start = Start::new_line(listing, &heads, None, source);
            let record = next_record(listing, Writer { history, line: start.line }, Reason::Second, source);
            put_record(bucket, &record, &[])?;
            Ok(start)
        }
        _ => Err(Error::CopiedCluster(bucket.url())),
    }
}

/// As [`find_home`], but no single server takes a line without a record for its own if it lacks that line's writes.
///
/// A release without records begins such a line when it restarts beside a second writer, and does not note its host again.
fn find_home_unless_foreign(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    occasion: Occasion,
    source: &mut dyn Source,
) -> Result<Option<Point>, Error> {
    let has_recorded_server = single_host(source).is_some() && heads.iter().any(Point::is_of_single_server);
    let mut candidates = heads.to_vec();
    while let Some(home) = find_home(bucket, listing, &candidates, source)? {
        let may_be_foreign = has_recorded_server && home.record.is_none();
        if !may_be_foreign || !occasion.unless_overdue(lacks_writes(bucket, &home, source))? {
            return Ok(Some(home));
        }
        candidates.retain(|head| *head != home);
    }
    Ok(None)
}

/// The head of the server's line, if a takeover has chosen a disk clone in the same place over it. Only their logs differ.
fn find_line_of_replaced_clone(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    source: &mut dyn Source,
) -> Result<Option<Point>, Error> {
    let Some(owner) = owner_record(&listing.points) else { return Ok(None) };
    let Some(owners_head) = heads.iter().find(|head| head.writer() == owner.writer) else { return Ok(None) };
    if !listing.may_have_clones() {
        return Ok(None);
    }
    let tips = branch::tips_and_rollbacks(&listing.points);
    for head in heads.iter().rev().filter(|head| head.is_left_out_by(&owner)) {
        if find_last_in_place(bucket, &[*head], source)?.is_none() || is_of_other_directory(listing, head, source) {
            continue;
        }
        for tip in tips.iter().filter(|tip| tip.is_in_line_of(&head.run) && tip.run != head.run).chain([head]) {
            if is_only_heir(bucket, tip, owners_head, source)? {
                return Ok(Some(*head));
            }
        }
    }
    Ok(None)
}

/// The owner's head, if the backup has passed to it from `home` by moves alone, and not by a restore or a takeover.
fn find_successor(listing: &Listing, heads: &[Point], home: &Point) -> Option<Point> {
    let owner = owner_record(&listing.points)?;
    if home.writer() == owner.writer || home.is_left_out_by(&owner) {
        return None;
    }
    heads.iter().copied().find(|head| head.writer() == owner.writer)
}

/// Whether the server that the restore of `home` replaced has become the owner by a move, and not by a takeover.
fn has_lost_to_replaced_history(listing: &Listing, home: &Point) -> bool {
    let Some(owner) = owner_record(&listing.points) else { return false };
    let is_replaced = owner.writer.history.restores < home.run.history.restores;
    is_replaced && home.record.is_some() && !home.is_left_out_by(&owner)
}

/// Whether the server continues its own line, which has gone beyond `other`. A copy has all the writes of an original that
/// has been idle since, and its restart must not pass for a move.
fn has_left_behind(
    bucket: &Bucket,
    home: Option<Point>,
    other: &Point,
    source: &mut dyn Source,
) -> Result<bool, Error> {
    home.map_or(Ok(false), |home| is_only_heir(bucket, &home, other, source))
}

fn lacks_writes(bucket: &Bucket, point: &Point, source: &mut dyn Source) -> Result<bool, Error> {
    Ok(compare(bucket, point, source)? == Writes::Lacking)
}

/// Begins a line after `base`, whose place the server has taken, and records whether it lacks writes of the owner.
fn record_rollback(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    base: Point,
    occasion: Occasion,
    source: &mut dyn Source,
) -> Result<Start, Error> {
    // An original that returns lacks the writes of its copy, and must not pass for the rollback.
    if let Some(head) = occasion.unless_overdue(find_rolled_back_line(bucket, listing, heads, source))? {
        return record_move(bucket, listing, heads, None, vec![head], source);
    }
    let mut replaced = None;
    if let Some(head) = find_owners_head(listing, heads)
        && occasion.unless_overdue(lacks_writes(bucket, &head, source))?
    {
        keep(bucket, &head, source)?;
        replaced = Some(head.run.line);
    }
    let start = record_move(bucket, listing, heads, None, vec![base], source)?;
    if let Some(replaced) = replaced.filter(|_| start.line != base.run.line) {
        let writer = Writer { line: start.line, ..base.writer() };
        bucket.put_markers(POINTS, [line::rollback_marker(writer, replaced)])?;
    }
    Ok(start)
}

/// Begins a line after the `continued` ones, and ends those.
fn record_move(
    bucket: &Bucket,
    listing: &Listing,
    heads: &[Point],
    home: Option<Point>,
    mut continued: Vec<Point>,
    source: &mut dyn Source,
) -> Result<Start, Error> {
    continued.extend(home.filter(|home| home.line_ended_at.is_none()));
    let base = *continued.last().expect("a move continues a line");
    // What looks like a move may be a copy. The original then needs these points, for its data and to find its line.
    // A single server moves with each deploy of a container, so its points stay only for the retention.
    if single_host(source).is_none() {
        for head in &continued {
            keep(bucket, head, source)?;
        }
    }
    // An uploader of an earlier release would add its points to the first line, and so revive it. A cluster's first
    // member has no such peer, although it has yet to raise the version.
    let topology = source.topology();
    if !topology.supports(V10) && topology.members().count() > 1 {
        return Ok(Start::continuing(base));
    }
    // Moving must not make an owner of a server that the records have already decided against.
    let owner = owner_record(&listing.points);
    let is_second = continued.iter().all(|head| owner.map_or(head.is_second(), |owner| head.is_left_out_by(&owner)));
    let reason = if is_second { Reason::Second } else { Reason::Move };
    let start = Start::new_line(listing, heads, Some(base), source);
    let record = next_record(listing, Writer { history: base.run.history, line: start.line }, reason, source);
    put_record(bucket, &record, &continued)?;
    bucket.put_markers(POINTS, [line::parent_marker(record.writer, base.run.line)])?;
    Ok(start)
}

/// Makes the server the owner, whatever it lacks. `heads` are those of its own history, in which it keeps the others'
/// last points. No cleanup deletes the last point of another history.
fn take_over(
    bucket: &Bucket,
    listing: &Listing,
    history: History,
    heads: &[Point],
    home: Option<Point>,
    source: &mut dyn Source,
) -> Result<Start, Error> {
    let others = Vec::from_iter(heads.iter().filter(|head| Some(**head) != home));
    for head in others.iter().filter(|head| head.line_ended_at.is_none() || Some(**head) == heads.last()) {
        keep(bucket, head, source)?;
    }
    bucket.put_markers(POINTS, others.into_iter().map(line::takeover_marker))?;
    let mut start = match (home, heads.last()) {
        (Some(home), _) => Start::continuing(home),
        (None, Some(newest)) => Start::new_line(listing, heads, Some(*newest), source),
        (None, None) => Start::default(),
    };
    let writer = Writer { history, line: start.line };
    let is_repeated = listing.records.get(&writer).is_some_and(|own| {
        let is_newest = listing.records.values().all(|other| other == own || own.overrules(other));
        own.reason == Reason::Takeover && is_newest && rivals(listing, writer).is_empty()
    });
    if !is_repeated {
        replace_all(bucket, listing, writer, Reason::Takeover, source)?;
        start.needs_point = true;
    }
    if home.is_none()
        && let Some(parent) = find_last_own_line(bucket, listing, heads, source)
    {
        bucket.put_markers(POINTS, [line::parent_marker(writer, parent.run.line)])?;
    }
    Ok(start)
}

/// Whether a single server that starts was rolled back from the owner's point `last`, to a release without records.
pub(super) fn is_rollback(
    bucket: &Bucket,
    listing: &Listing,
    last: &Point,
    occasion: Occasion,
    source: &mut dyn Source,
) -> Result<bool, Error> {
    let Some(path) = single_host(source).and(path(source)) else { return Ok(false) };
    occasion.unless_overdue(is_rolled_back_from_stop(bucket, listing, last, path, source))
}

/// Records the single server whose host a release without records has noted, and returns whether it did. The first server
/// to be upgraded may be a copy, which must not [`adopt`] the original's line.
pub(super) fn record_noted_host(bucket: &Bucket, listing: &Listing, source: &dyn Source) -> Result<bool, Error> {
    if !listing.records.is_empty() {
        return Ok(false);
    }
    let Some(writer) = owner(&listing.points) else { return Ok(false) };
    let markers = bucket.list(&hosts::folder(writer.history))?;
    let host = hosts::last_host(markers.iter().map(|(name, _)| name.as_str()));
    if host.is_none() || !bucket.list(&addresses_folder(writer))?.is_empty() {
        return Ok(false);
    }
    let record = Record { host, is_cluster: false, ..next_record(listing, writer, Reason::First, source) };
    put_record(bucket, &record, &rivals(listing, writer))?;
    Ok(true)
}

/// Records the owner of a backup that is new, was written by an earlier release, or has lost its records. Returns whether
/// it did. A server that a restore would not follow records nothing, so that an upgrade decides no conflict.
pub(super) fn adopt(bucket: &Bucket, listing: &Listing, own: Writer, source: &dyn Source) -> Result<bool, Error> {
    let record = listing.records.get(&own);
    if record.is_some_and(|record| record.reason != Reason::Second) {
        return Ok(false);
    }
    let is_new = listing.points.iter().all(|point| point.kind == Kind::Manual);
    let is_owner = is_new || owner(&listing.points) == Some(own);
    if is_owner {
        replace_all(bucket, listing, own, Reason::First, source)?;
    }
    Ok(is_owner)
}

/// The markers and records that correct what the listing says about a running server, whose newest point is `newest`.
pub(super) fn corrections(listing: &Listing, run: &Run, newest: Option<Point>, is_cluster: bool) -> Vec<String> {
    let mut markers = branch::missing_markers(&listing.points, run.writer());
    if is_cluster && listing.records.get(&run.writer()).is_some_and(|record| !record.is_cluster) {
        markers.push(line::cluster_marker(run.writer()));
    }
    // A run that began in an ended line revives it with its first point.
    let was_live = newest.is_some_and(|point| point.is_in_line_of(run) && point.line_ended_at.is_none());
    if was_live
        && let Some(head) = line::heads(&listing.points).iter().find(|head| head.is_in_line_of(run))
        && let Some(ended_at) = head.line_ended_at
    {
        markers.push(line::running_marker(head, ended_at));
    }
    markers.extend(rollback::demotions(listing, run.writer()));
    markers
}

/// The newest point of every other live line, in all histories.
fn rivals(listing: &Listing, own: Writer) -> Vec<Point> {
    let mut heads = line::heads(&listing.points);
    heads.retain(|head| head.writer() != own && head.kind != Kind::Manual && head.line_ended_at.is_none());
    heads
}

fn replace_all(
    bucket: &Bucket,
    listing: &Listing,
    writer: Writer,
    reason: Reason,
    source: &dyn Source,
) -> Result<(), Error> {
    let record = next_record(listing, writer, reason, source);
    put_record(bucket, &record, &rivals(listing, writer))
}

fn next_record(listing: &Listing, writer: Writer, reason: Reason, source: &dyn Source) -> Record {
    let number = listing.next_record_number();
    let host = single_host(source);
    Record { number, reason, writer, at: source.wall(), host, next_takeover: None, is_cluster: host.is_none() }
}

/// Ends the lines of the `replaced` heads, and then writes a record. In the other order, an interruption would leave
/// lines that seem to have been written to after they were replaced.
fn put_record(bucket: &Bucket, record: &Record, replaced: &[Point]) -> Result<(), Error> {
    let ends =
        replaced.iter().filter(|head| head.line_ended_at.is_none()).map(|head| line::end_marker(head, record.at));
    bucket.put_markers(POINTS, ends.chain([record.name()]))
}

/// Keeps a point from expiring, unless it is damaged.
pub(super) fn keep(bucket: &Bucket, point: &Point, source: &mut dyn Source) -> Result<(), Error> {
    let is_kept = |other: &Point| other.kind == Kind::Kept && (other.id(), other.time) == (point.id(), point.time);
    if bucket.points()?.iter().any(is_kept) {
        return Ok(());
    }
    let manifest = match bucket.manifest(point) {
        Err(error) if error.is_damage() => return Ok(()),
        manifest => manifest?,
    };
    bucket.put_manifest(&Point { kind: Kind::Kept, ..*point }, &salt(source), &manifest)?;
    tracing::warn!(event = "offsite_point_kept", %point, "the bucket may have writes that this server lacks; that restore point will not expire");
    Ok(())
}
