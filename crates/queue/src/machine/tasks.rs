//! Starts and ends background tasks: redrives, which make dead letters deliverable again, and moves of queues to
//! another spool. Redrives run here; `export` and `import` copy the queues of a move.

use super::{Machine, STEP_MAX};
use crate::api::Response;
use crate::details::Detail;
use crate::error::{Error, conflict, invalid};
use crate::format::Version;
use crate::limits::prefixes_cover;
use crate::mention::Reason;
use crate::queue::Queue;
use crate::record::{Operation, Record};
use crate::task::{Caller, Task, TaskDetails, TaskKind, TaskState};
use std::collections::BTreeSet;

/// Tasks that a spool remembers, running or not.
const TASKS_MAX: usize = 256;

impl Machine {
    /// The task that is moving a queue.
    pub(super) fn move_of(&self, queue: &Queue) -> Option<&Task> {
        self.meta.tasks.get(&queue.stored.moving?)
    }

    pub(super) fn describe_task(&self, id: u64) -> Result<Task, Error> {
        let mut task = self.meta.tasks.get(&id).cloned().ok_or(Error::TaskNotFound)?;
        if let Some(session) = self.exports.get(&id) {
            task.moved = session.copied_messages().min(task.details.total);
            if session.holds_deliveries(self.monotonic) {
                task.details.reason = Some("deliveries wait until the copy has caught up with the workers".to_owned());
            }
        }
        if let Some(failure) = self.export_failures.get(&id) {
            task.details.reason = Some(format!("trying again after: {failure}"));
        }
        Ok(task)
    }

    pub(super) fn describe_tasks(&self, queue: &str) -> Vec<Task> {
        let tasks =
            self.tasks().filter(|task| task.queue == queue || task.details.queues.iter().any(|name| name == queue));
        tasks.filter_map(|task| self.describe_task(task.id).ok()).collect()
    }

    pub(super) fn start(&mut self, number: u64, mut kind: TaskKind, caller: Caller) -> Result<Response, Error> {
        let queue = &self.queues[&number];
        let name = queue.stored.name.clone();
        let mut details = TaskDetails { started_at: self.meta.time, caller, ..TaskDetails::default() };
        let mut moving = BTreeSet::new();
        if let TaskKind::Redrive { to, max, ids, .. } = &mut kind {
            if let Some(to) = to {
                self.resolve_local_queue("to", to)?;
            }
            for id in ids.iter_mut() {
                *id = self.find_dead_letter(number, *id)?;
            }
            ids.sort_unstable();
            ids.dedup();
            let candidates = if ids.is_empty() { queue.failed.len() } else { ids.len() };
            details.total = max.unwrap_or(u64::MAX).min(candidates as u64);
            *max = Some(details.total);
        } else {
            moving = self.linked_queues(number);
            match kind {
                TaskKind::Move(_) if moving.len() > 1 => return Err(Error::OtherSpool("deadLetter".to_owned())),
                TaskKind::LiveMove { linked: false, .. } if moving.len() > 1 => return Err(Error::Linked),
                _ => {}
            }
            if let Some(same) = self.move_of(queue).filter(|task| task.kind == kind) {
                return Ok(Response::Task(Box::new(same.clone())));
            }
            for number in &moving {
                let stored = &self.queues[number].stored;
                self.check_not_moving(*number)?;
                if !prefixes_cover(&details.caller.prefixes, &stored.name) {
                    return Err(Error::NotCovered);
                }
                details.queues.push(stored.name.clone());
                details.total += stored.messages;
            }
            details.staged = matches!(kind, TaskKind::LiveMove { .. });
        }
        self.add_task(name, kind, details, moving)
    }

    pub(super) fn start_message_move(
        &mut self,
        number: u64,
        to: Option<String>,
        rate: Option<u64>,
        caller: Caller,
    ) -> Result<Response, Error> {
        let queue = &self.queues[&number];
        let name = queue.stored.name.clone();
        if queue.failed.is_empty() && self.dead_letter_source(&name).is_none() {
            return Err(invalid("SourceArn", "must name a dead-letter queue"));
        }
        let is_redriving = |task: &Task| task.queue == name && task.is_active() && task.target_spool().is_none();
        if self.tasks().any(is_redriving) {
            return Err(invalid("SourceArn", "names a queue that already has a running message move task"));
        }
        if let Some(to) = &to {
            self.resolve_local_queue("DestinationArn", to)?;
        }
        let total = queue.stored.messages;
        let details = TaskDetails {
            started_at: self.meta.time,
            total,
            caller,
            sent_before: Some(self.next_id(queue)),
            ..TaskDetails::default()
        };
        self.add_task(name, TaskKind::Redrive { to, max: Some(total), rate, ids: Vec::new() }, details, BTreeSet::new())
    }

    /// `moving` are the queues that the task moves to another spool.
    fn add_task(
        &mut self,
        name: String,
        kind: TaskKind,
        details: TaskDetails,
        moving: BTreeSet<u64>,
    ) -> Result<Response, Error> {
        if self.meta.tasks.len() >= TASKS_MAX {
            let oldest_ended = self.tasks().find(|task| !task.has_work_left()).map(|task| task.id);
            let id = oldest_ended.ok_or_else(|| conflict(format!("the spool already runs {TASKS_MAX} tasks")))?;
            self.meta.tasks.remove(&id);
        }
        let id = self.next_number();
        for number in moving {
            self.edit(number).stored.moving = Some(id);
        }
        let stepped_at = self.meta.time;
        let task = Task { id, queue: name, kind, state: TaskState::Running, moved: 0, cursor: 0, stepped_at, details };
        self.meta.tasks.insert(id, task.clone());
        Ok(Response::Task(Box::new(task)))
    }

    fn find_dead_letter(&self, number: u64, public_id: u64) -> Result<u64, Error> {
        let id = self.find_message(number, public_id)?;
        if !self.queues[&number].failed.contains([id]) {
            return Err(conflict(format!("message {public_id} is not a dead letter")));
        }
        Ok(id)
    }

    /// A queue, and all that dead-letter settings connect it to, in either direction.
    fn linked_queues(&self, number: u64) -> BTreeSet<u64> {
        let links = Vec::from_iter(self.queues.iter().filter_map(|(source, queue)| {
            let target = self.names.get(queue.stored.settings.dead_letter.as_ref()?)?;
            Some([*source, *target])
        }));
        let mut linked = BTreeSet::from([number]);
        loop {
            let count = linked.len();
            for link in &links {
                if link.iter().any(|end| linked.contains(end)) {
                    linked.extend(link);
                }
            }
            if linked.len() == count {
                return linked;
            }
        }
    }

    pub(super) fn cancel(&mut self, id: u64, reason: Option<String>) -> Result<Response, Error> {
        self.end_task(id, TaskState::Running, TaskState::Cancelled, reason)?;
        self.task_response(id)
    }

    pub(super) fn abort_move(&mut self, id: u64) -> Result<Response, Error> {
        let reason = "the target spool, or its copy of the queue, is gone".to_owned();
        self.end_task(id, TaskState::Switching, TaskState::Cancelled, Some(reason))?;
        self.task_response(id)
    }

    pub(super) fn finish_move(&mut self, id: u64) -> Result<Response, Error> {
        for number in self.end_task(id, TaskState::Switching, TaskState::Done, None)? {
            self.delete(number);
        }
        self.meta.tasks.get_mut(&id).expect("found above").details.staged = false;
        self.task_response(id)
    }

    pub(super) fn task_response(&self, id: u64) -> Result<Response, Error> {
        let task = self.meta.tasks.get(&id).ok_or(Error::TaskNotFound)?;
        Ok(Response::Task(Box::new(task.clone())))
    }

    /// Ends a task that is in state `from`, and returns the queues that it was moving. An ended task stays as it is.
    fn end_task(&mut self, id: u64, from: TaskState, to: TaskState, reason: Option<String>) -> Result<Vec<u64>, Error> {
        let task = self.meta.tasks.get_mut(&id).ok_or(Error::TaskNotFound)?;
        if task.state == from {
            task.state = to;
            task.details.reason = reason;
        } else if task.is_active() {
            return Err(conflict("the queue is already changing spools"));
        }
        self.exports.remove(&id);
        self.export_failures.remove(&id);
        let moving = self.moving_queues(id);
        for number in &moving {
            self.edit(*number).stored.moving = None;
        }
        Ok(moving)
    }

    pub(super) fn moving_queues(&self, task: u64) -> Vec<u64> {
        let moving = self.queues.iter().filter(|(_, queue)| queue.stored.moving == Some(task));
        moving.map(|(number, _)| *number).collect()
    }

    pub(super) fn cancel_tasks_of(&mut self, queue: &str) {
        for task in self.meta.tasks.values_mut().filter(|task| task.queue == queue && task.is_active()) {
            task.state = TaskState::Cancelled;
            task.details.reason = Some("the queue was deleted, or moved to another spool".to_owned());
        }
    }

    /// A record for each running task that can advance.
    pub(super) fn due_steps(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for task in self.tasks().filter(|task| task.state == TaskState::Running) {
            let count = match task.kind {
                TaskKind::Redrive { rate: None, .. } => u64::MAX,
                TaskKind::Redrive { rate: Some(rate), .. } => {
                    rate * self.now.saturating_sub(task.stepped_at).min(1_000) / 1_000
                }
                TaskKind::Move(_) => {
                    self.number(&task.queue).is_ok_and(|number| self.queues[&number].stored.messages == 0).into()
                }
                TaskKind::LiveMove { .. } => 0,
            };
            if count > 0 {
                records.push(self.record("", Operation::Step(task.id, count.min(STEP_MAX as u64))));
            }
        }
        records
    }

    pub(super) fn step(&mut self, id: u64, count: u64) {
        let Some(mut task) = self.meta.tasks.get(&id).filter(|task| task.state == TaskState::Running).cloned() else {
            return;
        };
        let Ok(number) = self.writable(&task.queue) else { return };
        match task.kind {
            TaskKind::Redrive { .. } => self.step_redrive(&mut task, number, count),
            TaskKind::Move(_) if self.queues[&number].stored.messages == 0 => task.state = TaskState::Switching,
            TaskKind::Move(_) | TaskKind::LiveMove { .. } => {}
        }
        self.meta.tasks.insert(id, task);
    }

    /// The next messages of a redrive.
    fn redrive_batch(&self, task: &Task, queue: &Queue, ids: &[u64], limit: usize) -> Vec<u64> {
        let is_covered = |id: &u64| self.version < Version::Four || self.was_there_at_start(task, *id);
        if task.details.sent_before.is_some() {
            let first = self.next_candidate(queue, None, task.cursor);
            let all = std::iter::successors(first, |id| self.next_candidate(queue, None, id + 1));
            all.filter(is_covered).take(limit).collect()
        } else if ids.is_empty() {
            queue.failed.ids_from(task.cursor).filter(is_covered).take(limit).collect()
        } else {
            ids.iter().filter(|id| **id >= task.cursor && queue.failed.contains([**id])).take(limit).copied().collect()
        }
    }

    /// Whether a message was in its queue when a redrive started. A later one must not take its place in the total.
    fn was_there_at_start(&self, task: &Task, id: u64) -> bool {
        let (_, chunk, _) = self.chunks.find(id).expect("a chunk outlives its messages");
        let detail = self.chunks.detail(id).expect("an indexed message exists");
        match task.details.sent_before {
            Some(end) if detail.failed_in.is_none() && chunk.queue == detail.queue => id < end,
            // A time in the future came with a move from a spool whose clock was ahead.
            _ => detail.since <= task.details.started_at || detail.since > self.meta.time,
        }
    }

    fn step_redrive(&mut self, task: &mut Task, number: u64, count: u64) {
        let TaskKind::Redrive { to, max, rate, ids } = &task.kind else { return };
        let now = self.meta.time;
        let is_version_4 = self.version >= Version::Four;
        let handled = |task: &Task| task.moved + if is_version_4 { task.details.skipped } else { 0 };
        let limit = count.min(max.unwrap_or(u64::MAX).saturating_sub(handled(task))) as usize;
        let batch = self.redrive_batch(task, &self.queues[&number], ids, limit);
        for &id in &batch {
            let detail = self.chunks.detail(id).expect("an indexed message exists");
            match self.redrive_target(&detail, to.as_deref(), &task.details.caller) {
                Ok(queue) => {
                    self.void_lease(id, &detail);
                    // A message that was sent to the dead-letter queue keeps its delay.
                    let is_delayed = detail.failed_in.is_none() && detail.not_before > now;
                    let not_before = if is_delayed { detail.not_before } else { 0 };
                    let Detail { priority, group, .. } = detail;
                    self.replace(
                        id,
                        Some(Detail { queue, since: now, not_before, priority, group, ..Detail::default() }),
                    );
                    self.note_redriven(queue, id);
                    task.moved += 1;
                }
                Err(reason) => {
                    task.details.skipped += 1;
                    task.details.reason = Some(reason);
                }
            }
            task.cursor = id + 1;
        }
        let paced = rate.map_or(now, |rate| task.stepped_at + count * 1_000 / rate.max(1));
        task.stepped_at = paced.max(now.saturating_sub(1_000));
        if (batch.len() as u64) < count || Some(handled(task)) == *max {
            task.state = TaskState::Done;
            let gone = task.details.total.saturating_sub(handled(task));
            if is_version_4 && gone > 0 && task.details.skipped == 0 {
                task.details.reason =
                    Some(format!("{gone} of the messages left the queue before the task reached them"));
            } else if task.moved == 0 && task.details.skipped == 0 {
                task.details.reason = Some(match &self.queues[&number].stored.settings.dead_letter {
                    Some(holder) => Reason::DeadLettersGoTo.naming(holder),
                    None => "the queue holds no dead letters".to_owned(),
                });
            }
        }
    }

    /// The queue that a redrive returns a dead letter to, or why it stays where it is.
    fn redrive_target(&self, detail: &Detail, to: Option<&str>, caller: &Caller) -> Result<u64, String> {
        if to.is_none() && detail.failed_in.is_none() {
            return Err(
                "a message did not fail in another queue, so it has none to return to. Name a target queue".into()
            );
        }
        let source_by_number = || Some(self.queues.get(&detail.failed_in?)?.stored.name.as_str());
        let source = match self.version {
            Version::One => source_by_number(),
            _ => detail.failure.as_ref().map(|failure| failure.queue.as_str()),
        };
        let name = to.or(source).ok_or("the queue in which a message failed was deleted. Name a target queue")?;
        if !prefixes_cover(&caller.prefixes, name) {
            return Err(Reason::NotCovered.naming(name));
        }
        let number = self.writable(name).map_err(|_| Reason::InOtherSpool.naming(name))?;
        let is_draining =
            self.move_of(&self.queues[&number]).is_some_and(|task| matches!(task.kind, TaskKind::Move(_)));
        if is_draining && number != detail.queue {
            return Err(Reason::Moving.naming(name));
        }
        Ok(number)
    }
}
