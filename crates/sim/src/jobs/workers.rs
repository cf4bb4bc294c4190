//! The inbox workers of a run. They fail, crash and lose their acks until the faults end.

use super::draws::QUEUE;
use super::ledger::Run;
use super::world::{Running, Waiter, World};
use crate::invariants::{Checked, Invariant, hold};
use highwater_queue::api::{Delivery, Receive, Settle};
use highwater_queue::{Request, Response, retake};

impl World {
    pub(super) fn run_workers(&mut self) -> Checked {
        for worker in 0..self.workers.len() {
            if let Some(running) = self.workers[worker].take_if(|running| running.must_retake) {
                self.workers[worker] = self.retake(running);
            }
            let now = self.now;
            if let Some(running) = self.workers[worker].take_if(|running| running.ends_at <= now) {
                self.finish(running);
            }
            if self.workers[worker].is_none() && now >= self.workers_return_at {
                self.workers[worker] = self.receive();
                let is_held = self.workers[worker].is_none() || now >= self.retakes_until;
                hold(Invariant::JobsOnceInOrder, is_held, || {
                    "a job was delivered while workers could retake it".to_owned()
                })?;
            }
        }
        Ok(())
    }

    /// `None` if the job is cancelled.
    fn retake(&mut self, running: Running) -> Option<Running> {
        let (old_lease, _) = running.message.lease.as_ref()?;
        let response = self.request(QUEUE, retake::request(running.message.id, old_lease, None), Waiter::Nobody);
        let Some(Ok(Response::Messages(mut messages, _))) = response else { return None };
        let message = messages.pop()?;
        self.trace.count("a job was retaken");
        Some(Running { message, must_retake: false, ..running })
    }

    fn receive(&mut self) -> Option<Running> {
        let groups = Vec::from_iter(self.draws.sometimes(10, 0..3).map(|group| group.to_string()));
        let takes_any = groups.is_empty();
        let request = Request::Receive(Receive { max: 1, groups, ..Receive::default() });
        let Some(Ok(Response::Messages(mut messages, is_withheld))) = self.request(QUEUE, request, Waiter::Nobody)
        else {
            return None;
        };
        let Some(message) = messages.pop() else {
            if takes_any && is_withheld.is_some() && self.now >= self.retakes_until && !self.is_moving() {
                self.trace.count("a limit withheld a job");
                self.unlogged_withheld_at = Some(self.now);
            }
            return None;
        };
        self.trace.note(self.now, format_args!("delivered {}", message.id));
        let slowest_ms = if self.has_faults && self.draws.chance(15) { 12_000 } else { self.job_ms };
        let ends_at = self.now + self.draws.between(0..if self.has_faults { slowest_ms } else { 1_000 });
        Some(Running { message, saw_commit: self.database.commit, ends_at, must_retake: false })
    }

    fn finish(&mut self, Running { message, saw_commit, .. }: Running) {
        let how = match if self.has_faults { self.draws.between(0..100) } else { 99 } {
            0..4 => return self.trace.count("a worker crashed before its commit"),
            4..12 => Settle::Nack { delay_seconds: None, reason: None },
            12..15 => Settle::Snooze(self.draws.between(1..10)),
            15..18 => Settle::Release,
            18..20 => Settle::DeadLetter(None),
            20..32 => {
                self.handle(&message, saw_commit);
                return self.trace.count("an ack was lost");
            }
            _ => {
                self.handle(&message, saw_commit);
                Settle::Ack
            }
        };
        let (token, _) = message.lease.expect("a received message has a lease");
        let waiter = if how == Settle::Ack { Waiter::Ack(message.id) } else { Waiter::Nobody };
        self.request(QUEUE, Request::Settle(vec![(token, how)]), waiter);
    }

    /// Runs the inbox's transaction. A handler may enqueue its own next step.
    fn handle(&mut self, message: &Delivery, saw_commit: u64) {
        if !self.database.mark(message.id, message.content.origin.as_deref()) {
            return self.trace.count("the inbox skipped a job");
        }
        self.trace.note(self.now, format_args!("commit {} handles {}", self.database.commit, message.id));
        let unique_key = message.content.unique_key.clone();
        if unique_key.is_some() && self.has_faults && self.draws.chance(30) {
            let mut next = self.draws.message();
            next.content.unique_key.clone_from(&unique_key);
            self.trace.count("a handler enqueued its next step");
            self.enqueue(next);
        }
        self.ledger.runs.push(Run { id: message.id, unique_key, saw_commit });
    }
}
