//! Sets and enforces retention policies ([`crate::retention`]).

use super::{Machine, Transition};
use crate::effect::Effect;
use crate::outcome::{Outcome, StreamRejection};
use crate::retention::Policy;
use highwater_base::{Incarnation, Millis, Offset};

impl Machine {
    /// A stream's retention policy; `None` if it has never had one.
    /// # Errors
    /// `StreamNotFound`, `IncarnationMismatch`.
    pub fn retention_policy(
        &self,
        path: &str,
        at: Millis,
        requested: Option<Incarnation>,
    ) -> Result<Option<Policy>, StreamRejection> {
        let (object, _) = self.find_checked(path, at, requested)?;
        Ok(self.streams[&object].retention().map(|retention| retention.policy))
    }

    /// The number of streams whose policy limits age.
    #[must_use]
    pub fn streams_aging(&self) -> u64 {
        self.totals.aging
    }

    pub(super) fn set_retention(
        &mut self,
        (path, requested): (&str, Incarnation),
        at: Millis,
        policy: Policy,
        boundaries: &[Offset],
    ) -> Result<Transition, StreamRejection> {
        let (object, incarnation) = self.find_checked(path, at, Some(requested))?;
        let stream = &self.streams[&object];
        if stream.is_database() {
            return Err(StreamRejection::NotOwner);
        }
        let mut effects = Vec::new();
        if stream.retention().map(|retention| retention.policy).unwrap_or_default() != policy {
            effects = self.update(object, at, |stream| {
                let readable = stream.retained..=stream.next;
                let retention = stream.extras_mut().retention.get_or_insert_default();
                retention.policy = policy;
                retention.ticked = at;
                for boundary in boundaries.iter().filter(|boundary| readable.contains(*boundary)) {
                    retention.split(*boundary);
                }
                retention.split(*readable.end());
            });
            effects.extend(self.tick_retention(object, at));
        }
        Ok((Outcome::Retained { offset: self.streams[&object].retained, incarnation }, effects))
    }

    /// Enforces the policy after an append that began at `start`.
    #[cold]
    pub(super) fn retain_after_append(&mut self, object: u64, at: Millis, start: Offset, effects: &mut Vec<Effect>) {
        let Some(stream) = self.streams.get_mut(&object) else { return };
        let (next, was_empty) = (stream.next, stream.retained == start);
        let Some(retention) = stream.retention_mut() else { return };
        retention.appended(next);
        // An empty stream gets no ticks, and neither does one whose last tick came from a clock that was ahead.
        if let Some(tick_ms) = retention.tick_ms()
            && (was_empty || retention.ticked > at.plus(tick_ms))
        {
            retention.ticked = at;
            self.due.insert((at.plus(tick_ms), object));
        }
        effects.extend(self.trim(object, at));
    }

    /// Ages a stream's data, if it has a policy.
    pub(super) fn tick_retention(&mut self, object: u64, at: Millis) -> Vec<Effect> {
        let Some(stream) = self.streams.get_mut(&object) else { return Vec::new() };
        let next = stream.next;
        let Some(retention) = stream.retention_mut() else { return Vec::new() };
        retention.tick(at, self.group.lead, next);
        let mut effects = self.trim(object, at);
        effects.push(Effect::Touched { object });
        effects
    }

    fn trim(&mut self, object: u64, at: Millis) -> Vec<Effect> {
        let Some(stream) = self.streams.get_mut(&object) else { return Vec::new() };
        let (retained, next) = (stream.retained, stream.next);
        let expired = stream.retention_mut().and_then(|retention| retention.take_expired(next));
        // A reader of the snapshot needs everything after it.
        let offset = expired.unwrap_or(retained).min(stream.snapshot().map_or(next, |snapshot| snapshot.head.offset));
        self.mark_changed(object);
        if offset > retained { self.update(object, at, |stream| stream.retained = offset) } else { Vec::new() }
    }
}
