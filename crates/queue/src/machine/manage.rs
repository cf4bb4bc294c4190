//! Applies changes to queues, and runs their tasks.

use super::Machine;
use crate::api::{DedupKey, Manage, Response, Task, TaskKind, TaskState};
use crate::chunk::Detail;
use crate::error::{Error, invalid};
use crate::queue::{Queue, Stored};
use crate::settings::Settings;

/// Milliseconds after which an unlisted queue is taken for the remains of an interrupted creation.
const ORPHAN_MS: u64 = 10_000;

/// Tasks that a spool remembers, running or not.
const TASKS_MAX: usize = 256;

impl Machine {
    pub(super) fn manage(&mut self, name: String, manage: Manage) -> Result<Response, Error> {
        let queue = self.number(&name);
        match manage {
            Manage::Put { settings, unlisted } => self.put(name, settings, unlisted),
            Manage::Patch(changes) => {
                let queue = self.not_moving(queue?)?;
                let mut settings = self.queues[&queue].stored.settings.clone();
                changes.into_iter().for_each(|change| settings.set(change));
                self.check_settings(&name, &settings)?;
                self.edit(queue).stored.settings = settings;
                Ok(Response::Queue(Box::new(self.describe(queue)), false))
            }
            Manage::Delete => {
                if let Some(source) = self.dead_letter_source(&name) {
                    return Err(Error::Conflict(format!(
                        "this is the dead-letter queue of {source}. Change that setting first"
                    )));
                }
                self.delete(self.not_moving(queue?)?);
                Ok(Response::Done)
            }
            Manage::DeleteMessage(id) => {
                self.detail_in(queue?, id).ok_or(Error::MessageNotFound)?;
                self.replace(id, None);
                Ok(Response::Done)
            }
            Manage::Purge { clear_dedup } => Ok(Response::Purged(self.purge(queue?, clear_dedup), self.meta.last_id)),
            Manage::Start(kind) => self.start(queue?, name, kind),
            Manage::Cancel(id) => self.end_task(id, TaskState::Running, TaskState::Cancelled),
            Manage::AbortMove(id) => self.end_task(id, TaskState::Switching, TaskState::Cancelled),
            Manage::FinishMove(id) => {
                let moved = queue.ok().filter(|queue| self.queues[queue].stored.moving == Some(id));
                let response = self.end_task(id, TaskState::Switching, TaskState::Done)?;
                moved.inspect(|queue| self.delete(*queue));
                Ok(response)
            }
            Manage::ImportKeys(keys) => {
                let (queue, now) = (queue?, self.meta.time);
                keys.into_iter()
                    .for_each(|key| self.add_key(queue, DedupKey { at: now.saturating_sub(key.at), ..key }));
                Ok(Response::Done)
            }
        }
    }

    fn not_moving(&self, queue: u64) -> Result<u64, Error> {
        let moving = self.queues[&queue].stored.moving;
        moving.map_or(Ok(queue), |_| {
            Err(Error::Conflict("the queue is moving to another spool. Wait for that task or cancel it".to_owned()))
        })
    }

    fn dead_letter_source(&self, name: &str) -> Option<&str> {
        let mut queues = self.queues.values().map(|queue| &queue.stored);
        queues.find(|queue| queue.settings.dead_letter.as_deref() == Some(name)).map(|queue| queue.name.as_str())
    }

    /// The queue that a field names, which must stay in this spool.
    fn target(&self, field: &str, name: &str) -> Result<u64, Error> {
        self.number(name).and_then(|queue| self.not_moving(queue)).map_err(|_| Error::OtherSpool(field.to_owned()))
    }

    fn check_settings(&self, name: &str, settings: &Settings) -> Result<(), Error> {
        let mut next = &settings.dead_letter;
        while let Some(target) = next {
            if target == name {
                return Err(invalid("deadLetter", "must not lead back to this queue"));
            }
            next = &self.queues[&self.target("deadLetter", target)?].stored.settings.dead_letter;
        }
        settings.check()
    }

    fn put(&mut self, name: String, settings: Settings, unlisted: bool) -> Result<Response, Error> {
        self.check_settings(&name, &settings)?;
        if let Ok(queue) = self.number(&name) {
            let stored = &self.queues[&queue].stored;
            if unlisted {
                self.not_moving(queue)?;
            }
            if stored.settings == settings {
                return Ok(Response::Queue(Box::new(self.describe(queue)), false));
            }
            if !unlisted || stored.messages > 0 || self.meta.time < stored.created + ORPHAN_MS {
                return Err(Error::QueueExists);
            }
            self.delete(queue);
        }
        let queue = self.next_number();
        self.names.insert(name.clone(), queue);
        self.queues.insert(queue, Queue::default());
        self.edit(queue).stored = Stored { name, settings, created: self.meta.time, ..Stored::default() };
        Ok(Response::Queue(Box::new(self.describe(queue)), true))
    }

    fn delete(&mut self, queue: u64) {
        self.purge(queue, true);
        let Some(Queue { stored, .. }) = self.queues.remove(&queue) else { return };
        self.names.remove(&stored.name);
        let tasks = self.meta.tasks.values_mut().filter(|task| task.queue == stored.name && task.is_active());
        tasks.for_each(|task| task.state = TaskState::Cancelled);
    }

    fn purge(&mut self, number: u64, clear_dedup: bool) -> u64 {
        let queue = self.edit(number);
        let (purged, open) = (queue.stored.messages, queue.stored.open.take());
        for id in Vec::from_iter(queue.detailed.iter().chain(queue.schedule.leases.keys()).copied()) {
            self.replace(id, None);
        }
        for key in std::mem::take(&mut self.edit(number).chunks) {
            self.edit_chunk(key).plain.fill(0);
            self.collect(key);
        }
        open.inspect(|key| self.collect(*key));
        let queue = self.edit(number);
        (queue.stored.messages, queue.stored.bytes, queue.schedule) = Default::default();
        if clear_dedup {
            queue.keys.clear();
            let pages = std::mem::take(&mut queue.key_pages);
            self.changed.extend(pages.into_keys().map(|object| (object, number)));
        }
        purged
    }

    fn start(&mut self, queue: u64, name: String, mut kind: TaskKind) -> Result<Response, Error> {
        let Queue { stored, failed, .. } = &self.queues[&queue];
        match &mut kind {
            TaskKind::Redrive { to, max, .. } => {
                to.as_ref().map(|to| self.target("to", to)).transpose()?;
                *max = Some(max.unwrap_or(u64::MAX).min(failed.len() as u64));
            }
            TaskKind::Move(_) if stored.settings.dead_letter.is_some() || self.dead_letter_source(&name).is_some() => {
                return Err(Error::OtherSpool("deadLetter".to_owned()));
            }
            TaskKind::Move(_) => {
                if let Some(same) =
                    stored.moving.and_then(|id| self.meta.tasks.get(&id)).filter(|task| task.kind == kind)
                {
                    return Ok(Response::Task(same.clone()));
                }
                self.not_moving(queue)?;
            }
        }
        if self.meta.tasks.len() >= TASKS_MAX
            && self.meta.tasks.extract_if(.., |_, task| !task.is_active()).next().is_none()
        {
            return Err(Error::Conflict(format!("the spool already runs {TASKS_MAX} tasks")));
        }
        let id = self.next_number();
        if matches!(kind, TaskKind::Move(_)) {
            self.edit(queue).stored.moving = Some(id);
        }
        let task =
            Task { id, queue: name, kind, state: TaskState::Running, moved: 0, cursor: 0, stepped_at: self.meta.time };
        Ok(Response::Task(self.meta.tasks.entry(id).or_insert(task).clone()))
    }

    fn end_task(&mut self, id: u64, from: TaskState, to: TaskState) -> Result<Response, Error> {
        let task = self.meta.tasks.get_mut(&id).ok_or(Error::TaskNotFound)?;
        if task.state == from {
            task.state = to;
        } else if task.is_active() {
            return Err(Error::Conflict("the queue is already changing spools".to_owned()));
        }
        let task = task.clone();
        if let Ok(queue) = self.number(&task.queue) {
            self.edit(queue).stored.moving.take_if(|moving| *moving == id);
        }
        Ok(Response::Task(task))
    }

    pub(super) fn step(&mut self, id: u64, count: u64) {
        let Some(mut task) = self.meta.tasks.get(&id).filter(|task| task.state == TaskState::Running).cloned() else {
            return;
        };
        let (Ok(queue), now) = (self.number(&task.queue), self.meta.time) else { return };
        match &task.kind {
            TaskKind::Move(_) if self.queues[&queue].stored.messages == 0 => task.state = TaskState::Switching,
            TaskKind::Move(_) => {}
            TaskKind::Redrive { to, max, rate } => {
                let left = max.unwrap_or(u64::MAX) - task.moved;
                let ids = Vec::from_iter(
                    self.queues[&queue].failed.range(task.cursor..).take(count.min(left) as usize).copied(),
                );
                for &id in &ids {
                    let Some(detail) = self.chunks.detail(id) else { continue };
                    let target = to.as_ref().map_or(detail.failed_in, |to| self.number(to).ok());
                    // A message whose queue is gone, or is moving away, stays where it is.
                    let open = |target: &u64| {
                        *target == queue || self.queues.get(target).is_some_and(|target| target.stored.moving.is_none())
                    };
                    if let Some(queue) = target.filter(open) {
                        self.void_lease(id, &detail);
                        self.replace(
                            id,
                            Some(Detail {
                                queue,
                                since: now,
                                priority: detail.priority,
                                group: detail.group,
                                ..Detail::default()
                            }),
                        );
                        task.moved += 1;
                    }
                    task.cursor = id + 1;
                }
                task.stepped_at = rate
                    .map_or(now, |rate| task.stepped_at + count * 1_000 / rate.max(1))
                    .max(now.saturating_sub(1_000));
                if (ids.len() as u64) < count || Some(task.moved) == *max {
                    task.state = TaskState::Done;
                }
            }
        }
        self.meta.tasks.insert(id, task);
    }
}
