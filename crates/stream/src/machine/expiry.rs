//! Expires streams, and staged parts (uploads for a snapshot) that no snapshot has used.
//!
//! Only commands change the state. An index says which streams are due, and the leader proposes their expiry.

use super::{Machine, Transition};
use crate::effect::Effect;
use crate::outage::{HEARTBEAT_INTERVAL_MS, Outage};
use crate::outcome::{Outcome, StreamRejection};
use crate::state::{Lifetime, Stream};
use highwater_base::planted::{Bug, active};
use highwater_base::{Incarnation, Millis};

/// The delay before a due stream is reported again, in case its command was lost.
const RETRY_MS: u64 = 1_000;

/// A stream that an expire command would change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Due {
    /// Its path.
    pub path: String,
    /// Its incarnation ID.
    pub incarnation: Incarnation,
}

impl Machine {
    /// Returns up to `count_max` streams that an expire command would change. Each is reported at most once
    /// a second. Those that are `stored` but not in memory go to `missing`, to be checked by a later call once loaded.
    pub fn take_due(
        &mut self,
        at: Millis,
        count_max: usize,
        stored: &dyn Fn(u64) -> bool,
        missing: &mut Vec<u64>,
    ) -> Vec<Due> {
        let (mut due, mut unseen) = (Vec::new(), Vec::new());
        self.cleanups.clear();
        while due.len() + unseen.len() + self.cleanups.len() < count_max {
            let Some(&(time, object)) = self.due.first().filter(|(time, _)| *time <= at) else { break };
            self.due.remove(&(time, object));
            let Some(stream) = self.streams.get(&object) else {
                if self.needs_load(object, stored) {
                    unseen.push((time, object));
                }
                continue;
            };
            // It may have been touched since, and its parts may be in a snapshot.
            let Some(next) = self.due_at(stream) else { continue };
            if next > at {
                self.due.insert((next, object));
                continue;
            }
            self.due.insert((at.plus(RETRY_MS), object));
            let cleanups = self.cleanups_due(object, at);
            self.cleanups.extend(cleanups);
            if !stream.owns_path() {
                continue;
            }
            let incarnation = stream.identity(&self.group).incarnation;
            due.push(Due { path: stream.path.as_ref().to_owned(), incarnation });
        }
        missing.extend(unseen.iter().map(|(_, object)| *object));
        self.due.extend(unseen);
        due
    }

    /// Returns the stream's incarnation ID if a touch at `at` would extend its deadline enough to be worth a command.
    #[must_use]
    pub fn touch_due(&self, path: &str, at: Millis) -> Option<Incarnation> {
        let (_, stream) = self.find(path, at)?;
        let Some(Lifetime::Sliding { ttl_s, .. }) = stream.lifetime() else { return None };
        let deadline = stream.lifetime()?.deadline(&self.group);
        // The current deadline's slack is used up.
        let worth = at.plus(ttl_s.saturating_mul(1_000)) >= deadline;
        worth.then(|| stream.identity(&self.group).incarnation)
    }

    /// Whether the stream has a sliding expiry, so that waiting readers keep it alive.
    #[must_use]
    pub fn slides(&self, path: &str) -> bool {
        let stream = self.object_at(path).and_then(|object| self.streams.get(&object));
        stream.is_some_and(|stream| stream.slides())
    }

    /// Whether the group has data that depends on a record of its outages. A sliding expiry needs none, because it
    /// restarts with each leader.
    #[must_use]
    pub fn tracks_outages(&self) -> bool {
        self.totals.databases > 0 || !self.fixed.is_empty()
    }

    /// Whether the leader should propose a heartbeat.
    #[must_use]
    pub fn is_heartbeat_due(&self, at: Millis) -> bool {
        self.tracks_outages() && at.0.abs_diff(self.group.heartbeat.0) >= HEARTBEAT_INTERVAL_MS
    }

    /// The latest outage, if there has been one.
    #[must_use]
    pub fn outage(&self) -> Option<Outage> {
        Some(self.group.outage).filter(|outage| outage.length_ms > 0)
    }

    /// The number of streams that are past their fixed expiry, and stay because it fell into an outage.
    #[must_use]
    pub fn streams_overdue(&self) -> u64 {
        let Some(outage) = self.outage().filter(|outage| outage.start < outage.end) else { return 0 };
        self.fixed.range((outage.start.plus(1), 0)..=(outage.end, u64::MAX)).count() as u64
    }

    pub(super) fn heartbeat(&mut self, at: Millis, after_outage: bool) -> Transition {
        let group = &mut self.group;
        // The clocks were ahead, and what they recorded has not happened.
        if group.lead.since(at) > HEARTBEAT_INTERVAL_MS {
            group.lead = at;
        }
        if group.outage.end.since(at) > HEARTBEAT_INTERVAL_MS {
            group.outage = Outage::default();
        }
        if after_outage && at > group.heartbeat && !active(Bug::DowntimeExpires) {
            group.outage = group.outage.followed_by(group.heartbeat, at);
        }
        // The encoding takes 0 for "no heartbeat yet".
        group.heartbeat = at.max(Millis(1));
        (Outcome::Led, vec![Effect::Led])
    }

    pub(super) fn touch(
        &mut self,
        path: &str,
        at: Millis,
        requested: Incarnation,
    ) -> Result<Transition, StreamRejection> {
        let (object, _) = self.find_checked(path, at, Some(requested))?;
        let stream = self.streams.get_mut(&object).ok_or(StreamRejection::StreamNotFound)?;
        if !stream.touch(at) {
            return Ok((Outcome::Touched, Vec::new()));
        }
        self.mark_changed(object);
        Ok((Outcome::Touched, vec![Effect::Touched { object }]))
    }

    pub(super) fn expire(
        &mut self,
        path: &str,
        at: Millis,
        requested: Incarnation,
    ) -> Result<Transition, StreamRejection> {
        let object = self.object_at(path).ok_or(StreamRejection::StreamNotFound)?;
        let stream = self.streams.get(&object).ok_or(StreamRejection::StreamNotFound)?;
        crate::append::check_incarnation(stream, &self.group, Some(requested))?;
        if stream.ended(at, &self.group) {
            return Ok((Outcome::Expired { stream: true }, self.retire(object, at)));
        }
        let staged_ms_max = self.options.staged_ms_max;
        let old = stream.staged().filter(|(_, staged)| at.since(staged.at) >= staged_ms_max).map(|(part, _)| part);
        let mut effects = self.unstage(object, old.collect());
        effects.extend(self.tick_retention(object, at));
        self.postpone_audit(object, at);
        Ok((Outcome::Expired { stream: false }, effects))
    }

    /// Schedules the stream's next expiry check.
    pub(super) fn schedule_expiry(&mut self, object: u64, stream: &Stream) {
        if let Some(at) = self.due_at(stream) {
            self.due.insert((at, object));
        }
    }

    fn due_at(&self, stream: &Stream) -> Option<Millis> {
        let ends = stream.lifetime().map(|lifetime| lifetime.deadline(&self.group));
        let oldest = stream.staged().map(|(_, staged)| staged.at).min();
        let parts_end = oldest.map(|oldest| oldest.plus(self.options.staged_ms_max));
        let cleanup = stream.lineage().and_then(|lineage| lineage.waiting).map(|(_, next)| next);
        let retention = stream.retention().filter(|_| stream.retained < stream.next);
        let tick = retention.and_then(|retention| Some(retention.ticked.plus(retention.tick_ms()?)));
        ends.into_iter().chain(parts_end).chain(cleanup).chain(tick).min()
    }
}
