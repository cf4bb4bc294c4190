//! Restore points, and how they follow each other. The names in one listing say all that this needs.

use super::record::{Reason, Record};
use super::writer::{Line, NUMBER_MAX, Writer, history_name};
use crate::api::offsite::History;
use highwater_base::Millis;
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

/// How far the times of two nodes of a cluster may differ.
const SKEW_MS: u64 = 2_000;

/// The rounds of one process in one term as the uploader, or those of them between two deletions of databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Run {
    pub history: History,
    /// The number of its history's newest point when it began.
    pub after: u64,
    pub began_ms: u64,
    pub id: u32,
    pub line: Line,
}

impl Run {
    pub fn writer(&self) -> Writer {
        Writer { history: self.history, line: self.line }
    }
}

/// What a restore point is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// It has every write that was acknowledged before its round.
    Complete,
    /// A partition is missing or older.
    Partial,
    /// The last one before the data directory was rolled back or copied. It never expires.
    Kept,
    /// From `highwater backup`. It never expires.
    Manual,
}

impl Kind {
    /// Its name in listings.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Partial => "partial",
            Self::Kept => "kept",
            Self::Manual => "manual",
        }
    }
}

/// A manifest in the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    pub(super) run: Run,
    /// Orders the points of a history, whatever the clocks said.
    pub(super) number: u64,
    /// When its last checkpoint was taken. It has no later write.
    pub time: Millis,
    /// What it is.
    pub kind: Kind,
    /// The size of the manifest.
    pub(super) bytes: u64,
    /// When another line continued or replaced its own, if that has had no point since.
    pub(super) line_ended_at: Option<Millis>,
    /// The newest ownership record of its writer. Earlier releases write none, and a manual backup only a second writer's.
    pub(super) record: Option<Record>,
    /// Whether a marker says that a clone began to write to its line during its run.
    pub(super) is_branched: bool,
    /// Whether it is a second writer's, and has as good a claim as the owner's points. Only the operator can decide.
    pub(super) disputes_owner: bool,
    pub(super) past: Past,
}

impl Point {
    /// A point before its manifest is written, and before a listing has shown what became of its line.
    pub(super) fn new(run: Run, number: u64, time: Millis, kind: Kind) -> Self {
        Self {
            run,
            number,
            time,
            kind,
            bytes: 0,
            line_ended_at: None,
            record: None,
            is_branched: false,
            disputes_owner: false,
            past: Past::default(),
        }
    }

    pub(super) fn writer(&self) -> Writer {
        self.run.writer()
    }

    /// Whether its writer backs up beside the owner.
    #[doc(hidden)]
    #[must_use]
    pub fn is_second(&self) -> bool {
        self.record.is_some_and(|record| record.reason == Reason::Second)
    }

    /// Whether the record of its line names a single server, which has not become a cluster since.
    pub(super) fn is_of_single_server(&self) -> bool {
        self.record.is_some_and(|record| !record.is_cluster)
    }

    /// Whether a restore takes it only with `--point`, while `owner` names the owner.
    pub(super) fn is_left_out_by(&self, owner: &Record) -> bool {
        self.is_second() || self.record.is_some_and(|record| owner.overrules(&record))
    }

    /// What `--point` takes.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{:08x}-{}", self.run.id, self.number)
    }

    /// The name of its history. Each restore begins a new one.
    #[must_use]
    pub fn history(&self) -> String {
        history_name(self.run.history)
    }

    /// The name of its line within its history. A server or cluster begins a new one when it runs somewhere new.
    #[must_use]
    pub fn line(&self) -> String {
        format!("{:05x}", self.run.line.0)
    }

    /// Whether it is one of these, whatever markers were added between their listings.
    pub(super) fn is_among(&self, points: &[Self]) -> bool {
        points.iter().any(|other| (other.run.id, other.number) == (self.run.id, self.number))
    }

    pub(super) fn is_in_line_of(&self, run: &Run) -> bool {
        self.writer() == run.writer()
    }

    pub(super) fn name(&self) -> String {
        let Run { after, began_ms, .. } = self.run;
        format!("{}-{after}-{began_ms}-{}-{}-{}", self.history(), self.id(), self.time.0, self.kind.name())
    }

    pub(super) fn parse(name: &str, bytes: u64) -> Option<Self> {
        let fields = Vec::from_iter(name.split('-'));
        let [restores, nonce, after, began_ms, id, number, time, kind] = fields[..] else { return None };
        let decimal = |text: &str| text.parse().ok().filter(|number: &u64| *number <= NUMBER_MAX);
        let history = History { restores: decimal(restores)?, nonce: u64::from_str_radix(nonce, 16).ok()? };
        let id = u32::from_str_radix(id, 16).ok()?;
        let run = Run { history, after: decimal(after)?, began_ms: decimal(began_ms)?, id, line: Line::FIRST };
        let kinds = [Kind::Complete, Kind::Partial, Kind::Kept, Kind::Manual];
        let kind = kinds.into_iter().find(|known| known.name() == kind)?;
        let point = Self { bytes, ..Self::new(run, decimal(number)?, Millis(decimal(time)?), kind) };
        (point.name() == name).then_some(point)
    }

    /// Its order within its history.
    pub(super) fn order(&self) -> (u64, Millis) {
        (self.number, self.time)
    }

    /// The time that orders it among the points of other histories. A manual point that follows an owner's point with a
    /// later time has that time as the start of its run.
    pub(super) fn ordered_at(&self) -> Millis {
        if self.kind == Kind::Manual { self.time.max(Millis(self.run.began_ms)) } else { self.time }
    }

    /// Whether `other` is an earlier point of the same server.
    pub(super) fn follows(&self, other: &Self) -> bool {
        let end = if other.run == self.run { self.number } else { self.run.after + 1 };
        // A takeover also ends lines that ran beside this one, whose data must not be mixed into it.
        let may_be_continued = other.line_ended_at.is_some() && other.is_second() == self.is_second();
        let may_lead_here = other.run.line == self.run.line || (may_be_continued && self.run.line != Line::FIRST);
        other.run.history == self.run.history && may_lead_here && other.number < end
    }

    /// Whether `run` took over from this point in the same line.
    fn is_continued_by(&self, run: &Run) -> bool {
        self.is_in_line_of(run) && self.precedes(run)
    }

    /// Whether this was the last point before `run`. A deposed leader's last manifest may arrive after that began.
    pub(super) fn precedes(&self, run: &Run) -> bool {
        let arrived_late = self.number == run.after + 1 && self.time.0 <= run.began_ms + SKEW_MS && *run > self.run;
        self.run.history == run.history && (self.number == run.after || arrived_late)
    }

    /// Whether its history began with a later restore than that of `other`.
    pub(super) fn is_restored_after(&self, other: &Self) -> bool {
        self.run.history.restores > other.run.history.restores
    }

    /// Whether another server wrote this while `run` was writing.
    pub(super) fn overlaps(&self, run: &Run) -> bool {
        self.run != *run && self.kind != Kind::Manual && self.time.0 > run.began_ms
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(self.time.0));
        write!(f, "{} ({time}, history {}, line {})", self.id(), self.history(), self.line())
    }
}

pub(super) fn last_of_each_run(points: &[Point]) -> BTreeMap<Run, Point> {
    let mut last = BTreeMap::new();
    for point in points {
        let newest = last.entry(point.run).or_insert(*point);
        if point.order() > newest.order() {
            *newest = *point;
        }
    }
    last
}

/// The newest point of each server: those that no other run has continued.
pub(super) fn tips(points: &[Point]) -> Vec<Point> {
    tips_at(points, None)
}

/// As [`tips`]. A line that ended after the time `at` was still live then.
pub(super) fn tips_at(points: &[Point], at: Option<Millis>) -> Vec<Point> {
    let last = last_of_each_run(points);
    let is_continued = |point: &Point| {
        let first = Run {
            history: point.run.history,
            after: point.number.saturating_sub(1),
            began_ms: 0,
            id: 0,
            line: Line::FIRST,
        };
        let end = Run { after: point.number + 1, ..first };
        last.range(first..end).any(|(run, _)| point.is_continued_by(run))
    };
    let is_superseded = |point: &Point| {
        let ended_at = |point: &Point| point.line_ended_at.filter(|ended_at| at.is_none_or(|at| *ended_at <= at));
        // Until its successor has a point, a line that has ended is the newest that there is.
        let outlives = |other: &Point, end| {
            other.run.history == point.run.history && ended_at(other).is_none_or(|later| later > end)
        };
        ended_at(point).is_some_and(|end| last.values().any(|other| outlives(other, end)))
    };
    last.values().filter(|point| !is_continued(point) && !is_superseded(point)).copied().collect()
}

/// The name of a server's history in this bucket. A new one counts more restores than any other, even if it began with
/// an old point. That orders the histories without a clock, also for a release that reads no ownership record.
pub(super) fn ranked(points: &[Point], own: History) -> History {
    let all = || points.iter().map(|point| point.run.history);
    let next = all().filter(|_| own.restores > 0).map(|other| other.restores + 1).fold(own.restores, u64::max);
    all().filter(|other| other.nonce == own.nonce).max().unwrap_or(History { restores: next, ..own })
}

/// What only a restore to an earlier time needs to know of a point.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Past {
    /// Its writer's record when it was written.
    pub claim: Option<Claim>,
    /// The number of the newest takeover by its writer, or by a line that descends from its own.
    pub takeover: Option<u64>,
    /// When its line was ended at this point, unless its server reported that it still ran. Later points leave it set.
    pub replaced_at: Option<Millis>,
}

/// The fields in which the records of one writer differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Claim {
    pub number: u64,
    pub reason: Reason,
    pub at: Millis,
    pub next_takeover: Option<u64>,
}

/// The newest record that made a writer of these points the owner. So a record takes effect with its writer's first
/// point, and a restore to an earlier time follows the owner of that time.
pub(super) fn owner_record(points: &[Point]) -> Option<Record> {
    points.iter().filter(|point| !point.is_second()).filter_map(|point| point.record).max()
}
