//! What one listing of `points/` shows: the restore points, their lines and the ownership records.

use super::branch;
use super::line;
use super::past;
use super::point::{Point, owner_record};
use super::record::{Reason, Record};
use super::writer::Writer;
use highwater_base::Millis;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Listing {
    /// By their time.
    pub points: Vec<Point>,
    /// The newest record of each writer, including those that have no point yet.
    pub records: BTreeMap<Writer, Record>,
    /// All names that are no points.
    markers: BTreeSet<String>,
}

impl Listing {
    /// Takes names and sizes.
    pub fn parse(objects: impl IntoIterator<Item = (String, u64)>) -> Self {
        let mut points = Vec::new();
        let mut markers = BTreeSet::new();
        for (name, bytes) in objects {
            if let Some(point) = Point::parse(&name, bytes) {
                points.push(point);
            } else {
                markers.insert(name);
            }
        }
        line::apply_markers(&mut points, &markers);
        let mut records = BTreeMap::new();
        let mut all = Vec::from_iter(markers.iter().filter_map(|name| Record::parse(name)));
        all.sort();
        let takeovers = BTreeSet::from_iter(all.iter().filter(|it| it.reason == Reason::Takeover).map(|it| it.number));
        for record in &mut all {
            record.next_takeover = takeovers.range(record.number + 1..).next().copied();
            record.is_cluster |= markers.contains(&line::cluster_marker(record.writer));
            records.insert(record.writer, *record);
        }
        past::apply_markers(&mut points, &all, &markers);
        for point in &mut points {
            point.record = records.get(&point.writer()).copied();
            point.is_branched = markers.contains(&branch::marker(&point.run));
        }
        points.sort_by_key(|point| (point.time, point.number));
        let mut listing = Self { points, records, markers };
        let disputing = listing.disputing_writers();
        for point in &mut listing.points {
            point.disputes_owner = disputing.contains(&point.writer());
        }
        listing
    }

    /// The second writers that may be the real server. A takeover settles that.
    fn disputing_writers(&self) -> BTreeSet<Writer> {
        let Some(owner) = owner_record(&self.points) else { return BTreeSet::new() };
        let owners_lines = self.lines_since_rollback(owner.writer);
        let is_marked = |writer| owners_lines.iter().any(|line| self.has_marker(&line::dispute_marker(writer, *line)));
        let unsettled = self.records.values().filter(|record| record.is_unsettled_second());
        let last = self.points.iter().filter(|point| point.writer() == owner.writer).max_by_key(|point| point.order());
        let disputes = |writer: &Writer| {
            is_marked(*writer) || last.is_some_and(|last| self.may_be_rollback_after_crash(*writer, last))
        };
        unsettled.map(|record| record.writer).filter(disputes).collect()
    }

    /// Whether a second writer began on an older disk of the owner, which has neither shut down nor added a point since.
    ///
    /// That is how both a rollback after a crash and staging beside an idle owner look. An owner that runs adds a point.
    fn may_be_rollback_after_crash(&self, second: Writer, owners_last: &Point) -> bool {
        let owner = owners_last.writer();
        if !line::share_directory(second, owner, &self.markers) || line::has_stopped(owners_last, &self.markers) {
            return false;
        }
        // Its first line counts, so that a deploy of staging does not begin the dispute again.
        let records = Vec::from_iter(self.predecessors(second).filter_map(|writer| self.records.get(&writer)));
        let Some(first) = records.last().filter(|_| records.iter().all(|record| record.is_unsettled_second())) else {
            return false;
        };
        // Either shows a later point of the owner, because a clock may be wrong and each line counts for itself.
        let has_later_time = owners_last.time > first.at;
        let has_later_number =
            self.points.iter().any(|point| point.writer() == first.writer && point.run.after < owners_last.number);
        !has_later_time && !has_later_number
    }

    pub fn has_marker(&self, name: &str) -> bool {
        self.markers.contains(name)
    }

    pub fn has_directory_of(&self, writer: Writer) -> bool {
        let prefix = line::directory_prefix(writer);
        self.markers.iter().any(|name| name.starts_with(&prefix))
    }

    pub(crate) fn is_written_from(&self, writer: Writer, directory: u64) -> bool {
        self.has_marker(&line::directory_marker(writer, directory))
    }

    /// Whether the line of `writer` continues that of `ancestor`, directly or through others.
    pub fn descends_from(&self, writer: Writer, ancestor: Writer) -> bool {
        let lines = std::iter::successors(Some(writer), |writer| line::parent(*writer, &self.markers));
        // Markers are not authenticated, so they may form a cycle.
        lines.take(self.markers.len()).any(|line| line == ancestor)
    }

    /// The owner that `writer` replaced although it lacked some of its writes.
    pub(crate) fn rolled_back_by(&self, writer: Writer) -> Option<Writer> {
        line::rolled_back_by(writer, &self.markers)
    }

    /// When later data was last found not to continue this manual point.
    pub(crate) fn left_at(&self, manual: &Point) -> Option<Millis> {
        line::left_at(manual.writer(), &self.markers)
    }

    /// This writer, and then each one that the last has rolled back or continued.
    pub(crate) fn predecessors(&self, writer: Writer) -> impl Iterator<Item = Writer> {
        let before = |writer: &Writer| self.rolled_back_by(*writer).or_else(|| line::parent(*writer, &self.markers));
        std::iter::successors(Some(writer), before).take(self.markers.len())
    }

    /// The lines whose writes this writer has: its own and those that it continues, back to its last rollback.
    pub(crate) fn lines_since_rollback(&self, writer: Writer) -> Vec<Writer> {
        let mut lines = Vec::new();
        for line in self.predecessors(writer) {
            lines.push(line);
            if self.rolled_back_by(line).is_some() {
                break;
            }
        }
        lines
    }

    /// Whether an operator has taken the backup over at this time or later.
    pub(crate) fn has_takeover_since(&self, at: Millis) -> bool {
        self.records.values().any(|record| record.reason == Reason::Takeover && record.at >= at)
    }

    /// Whether two disks with the same identity may have written from one place.
    pub(crate) fn may_have_clones(&self) -> bool {
        let has_rollback = self.records.keys().any(|writer| self.rolled_back_by(*writer).is_some());
        has_rollback || !branch::tips_and_rollbacks(&self.points).is_empty()
    }

    /// The retention that a line's server asked for. A line without one gets the longest of any server.
    pub fn keep_ms_of(&self, writer: Writer) -> u64 {
        let noted = |writer: &Writer| line::keep_ms(*writer, &self.markers);
        noted(&writer).or_else(|| self.records.keys().filter_map(noted).max()).unwrap_or(0)
    }

    pub fn has_points_of(&self, writer: Writer) -> bool {
        self.points.iter().any(|point| point.writer() == writer)
    }

    pub fn next_record_number(&self) -> u64 {
        self.records.values().map(|record| record.number).fold(0, u64::max) + 1
    }

    fn expired_stops(&self, writer: Writer) -> Vec<String> {
        let prefix = line::stop_prefix(writer);
        let number_in = |name: &str| name.strip_prefix(&prefix)?.split_once('-')?.0.parse::<u64>().ok();
        let numbers = BTreeSet::from_iter(self.points.iter().filter(|it| it.writer() == writer).map(|it| it.number));
        let is_expired = |name: &&String| number_in(name).is_some_and(|number| !numbers.contains(&number));
        self.markers.iter().filter(is_expired).cloned().collect()
    }

    /// The markers of the writers before `own` in its history whose points have all expired. A container begins a line
    /// with each deploy. Records come last, so that an interrupted cleanup finds the rest again.
    /// The stops of `own` go with their points too.
    pub fn unused_markers(&self, own: Writer) -> Vec<String> {
        let Some(own) = self.records.get(&own) else { return Vec::new() };
        let is_earlier = |record: &&Record| record.writer.history == own.writer.history && record.number < own.number;
        let mut unused = self.expired_stops(own.writer);
        for Record { writer, reason, .. } in self.records.values().filter(is_earlier) {
            // A takeover stays, because it also speaks for the owners after it.
            if self.has_points_of(*writer) || *reason == Reason::Takeover {
                continue;
            }
            let prefix = writer.line.marker(writer.history);
            let is_its_record = |name: &&String| Record::parse(name).is_some_and(|record| record.writer == *writer);
            unused.extend(self.markers.iter().filter(|name| name.starts_with(&prefix)).cloned());
            unused.extend(self.markers.iter().filter(is_its_record).cloned());
        }
        unused
    }
}
