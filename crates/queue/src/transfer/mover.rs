//! The state machine that coordinates a live move of queues between spools, by choosing the next request to send.
//!
//! It copies pages to the target, freezes the source, logs the switch, activates the copies, and *binds* each queue:
//! lists it under the target spool in the control group. It has no durable state: after any failure, a new `Mover`
//! starts from the task in the source's log.

use super::protocol::{Export, ExportStep, Import, ImportStep, Manifest, Page, ReplyKind, Translation};
use crate::api::{Manage, Request, Response};
use crate::error::{Error, conflict};
use crate::task::{Attempt, Task, TaskState};
use bytes::Bytes;
use highwater_base::planted::{self, Bug};

/// What the control group says about a move at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// Whether the target spool exists.
    pub target_exists: bool,
    /// Those of the move's queues that are listed in the source spool.
    pub at_source: Vec<String>,
}

/// What the driver of a [`Mover`] does next.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Send this to the source spool.
    Source(Request),
    /// Send this to the target spool.
    Target(Request),
    /// List this queue in the target spool, if it is listed in the source.
    Bind(String),
}

#[derive(Debug)]
enum State {
    Open,
    Begin(Manifest),
    Read(Translation, u64),
    Write {
        translation: Translation,
        page: Box<Page>,
        payload: Bytes,
        caught_up: bool,
    },
    Freeze(Translation, u64),
    Switch,
    Confirm,
    Activate,
    /// The index of the next queue to list.
    Bind(usize),
    Finish,
    Abort,
    Fail(String),
    Discard,
    Done,
}

/// How often a page is sent again before the copy starts over.
const REPEATS_MAX: u32 = 12;

/// The coordinator of one live move.
#[derive(Debug)]
pub struct Mover {
    task: Task,
    attempt: Attempt,
    frozen: bool,
    /// How often the current step has had no response.
    repeats: u32,
    state: State,
}

fn export(step: ExportStep) -> Step {
    Step::Source(Request::Export(Export(step)))
}

fn manage(manage: Manage) -> Step {
    Step::Source(Request::Manage(manage))
}

impl Mover {
    /// Continues a task of the spool with this number.
    #[must_use]
    pub fn new(spool: u32, task: Task) -> Self {
        let attempt = Attempt { spool, task: task.id, ..Attempt::default() };
        let state = if task.state == TaskState::Running { State::Open } else { State::Confirm };
        Self { task, attempt, frozen: false, repeats: 0, state }
    }

    /// Whether the next step needs a listing with every change that the control group has committed so far. With an
    /// older one, the source could delete a queue that is not listed at the target, or keep one that is.
    #[must_use]
    pub fn needs_current_listing(&self) -> bool {
        matches!(self.state, State::Open | State::Activate | State::Bind(_) | State::Abort)
    }

    /// Checks that a copy begins only with queues that are listed in the source. They stay so until the move lists them
    /// in the target.
    /// # Errors
    /// `Conflict`, as while the move that brought one of them here is unfinished.
    pub fn check_listing(&self, listing: &Listing) -> Result<(), Error> {
        let is_listed = listing.at_source.len() == self.task.details.queues.len();
        if matches!(self.state, State::Open) && !is_listed && !planted::active(Bug::MoveByStaleListing) {
            return Err(conflict("the cluster does not list every queue of the move in this spool yet"));
        }
        Ok(())
    }

    /// The request to the source whose response is the task's current state.
    #[must_use]
    pub fn confirmation(&self) -> Request {
        Request::Export(Export(ExportStep::Confirm(self.task.id)))
    }

    /// The next step, or `None` at the end. Its result goes to [`Self::advance`].
    pub fn step(&mut self, listing: &Listing) -> Option<Step> {
        self.follow_listing(listing);
        let attempt = self.attempt;
        let import = |step, payload| Step::Target(Request::Import(Box::new(Import { attempt, step, payload })));
        Some(match &self.state {
            State::Open => export(ExportStep::Open { spool: attempt.spool, task: attempt.task }),
            State::Begin(manifest) => import(ImportStep::Begin(manifest.clone()), Bytes::new()),
            State::Read(translation, page) => {
                export(ExportStep::Read { attempt, translation: translation.clone(), page: *page })
            }
            State::Write { page, payload, .. } => import(ImportStep::Page(Page::clone(page)), payload.clone()),
            State::Freeze(..) => export(ExportStep::Freeze(attempt)),
            State::Switch => export(ExportStep::Switch(attempt)),
            State::Confirm => export(ExportStep::Confirm(self.task.id)),
            State::Activate => import(ImportStep::Activate(self.task.details.queues.clone()), Bytes::new()),
            State::Bind(index) => Step::Bind(self.task.details.queues[*index].clone()),
            State::Finish => manage(Manage::FinishMove(self.task.id)),
            State::Abort => manage(Manage::AbortMove(self.task.id)),
            State::Fail(reason) => manage(Manage::Fail(self.task.id, reason.clone())),
            State::Discard => import(ImportStep::Discard, Bytes::new()),
            State::Done => return None,
        })
    }

    fn follow_listing(&mut self, listing: &Listing) {
        let queues = &self.task.details.queues;
        match self.state {
            State::Open if !listing.target_exists => {
                self.state = State::Fail("the target spool was deleted".to_owned())
            }
            State::Discard if !listing.target_exists => self.state = State::Finish,
            // A queue is listed at the target only after the activation, and may have been deleted or moved on since.
            State::Activate | State::Abort if listing.at_source.len() < queues.len() => self.state = State::Bind(0),
            State::Activate if !listing.target_exists => self.state = State::Abort,
            _ => {}
        }
        if let State::Bind(from) = self.state {
            let unbound = (from..queues.len()).find(|index| listing.at_source.contains(&queues[*index]));
            self.state = match unbound {
                None => State::Finish,
                Some(_) if !listing.target_exists => State::Abort,
                Some(index) => State::Bind(index),
            };
        }
    }

    /// The last step had no response. Returns whether to repeat it. If not, the driver calls [`Self::give_up`].
    pub fn may_repeat(&mut self) -> bool {
        self.repeats += 1;
        matches!(self.state, State::Write { .. }) && !self.frozen && self.repeats <= REPEATS_MAX
    }

    /// Takes the result of the last step. A successful [`Step::Bind`] is `Response::Done`.
    /// # Errors
    /// A rejection that may be temporary. The driver then calls [`Self::give_up`].
    pub fn advance(&mut self, result: Result<Response, Error>) -> Result<(), Error> {
        let state = std::mem::replace(&mut self.state, State::Done);
        let is_repeat = std::mem::take(&mut self.repeats) > 0;
        self.state = match (state, result) {
            // The target probably has the page already. If not, it rejects the next one too.
            (State::Write { translation, page, .. }, Err(Error::Conflict(_))) if is_repeat => {
                State::Read(translation, page.number + 1)
            }
            (State::Begin(_), Err(Error::QueueExists)) => {
                State::Fail("the target spool holds another queue with the same name".to_owned())
            }
            // The target has lost its copy, as after a restore. The source still has everything.
            (State::Activate, Err(Error::QueueNotFound)) => State::Abort,
            (_, Err(error)) => return Err(error),
            (state, Ok(Response::Transfer(reply))) => self.after_reply(state, reply.0),
            (State::Write { translation, page, caught_up, .. }, Ok(_)) => {
                if !page.queues.is_empty() {
                    State::Switch
                } else if caught_up && !self.frozen {
                    State::Freeze(translation, page.number + 1)
                } else {
                    State::Read(translation, page.number + 1)
                }
            }
            (State::Freeze(translation, page), Ok(_)) => {
                self.frozen = true;
                State::Read(translation, page)
            }
            (State::Switch | State::Confirm | State::Abort | State::Fail(_), Ok(Response::Task(task))) => {
                self.after_task_is_confirmed(*task)
            }
            (State::Activate, Ok(_)) => State::Bind(0),
            (State::Bind(index), Ok(_)) => State::Bind(index + 1),
            (State::Discard, Ok(_)) => State::Finish,
            (_, Ok(_)) => State::Done,
        };
        Ok(())
    }

    fn after_reply(&mut self, state: State, reply: ReplyKind) -> State {
        match (state, reply) {
            (State::Open, ReplyKind::Manifest(attempt, manifest)) => {
                self.attempt = attempt;
                State::Begin(manifest)
            }
            (State::Begin(_), ReplyKind::Translation(translation)) => State::Read(translation, 0),
            (State::Read(translation, _), ReplyKind::Page { page, caught_up, payload, .. }) => {
                State::Write { translation, page: Box::new(page), payload, caught_up }
            }
            _ => State::Done,
        }
    }

    fn after_task_is_confirmed(&mut self, task: Task) -> State {
        self.attempt = task.details.attempt.unwrap_or(self.attempt);
        self.task = task;
        match self.task.state {
            TaskState::Switching => State::Activate,
            TaskState::Cancelled => State::Discard,
            TaskState::Running | TaskState::Done => State::Done,
        }
    }

    /// After a step failed or got no response: the request that unfreezes the source's queues at once.
    #[must_use]
    pub fn give_up(self, reason: String) -> Request {
        Request::Export(Export(ExportStep::Close(self.attempt, reason)))
    }
}
