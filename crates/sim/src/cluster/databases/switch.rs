//! Watches the leader's view of a database, follows its stream, and starts production's state machines to change its
//! writer.

use super::first_commit::FirstCommitDriver;
use super::link::{Reply, Task};
use super::process::{Context, Process};
use super::step_down::StepDownDriver;
use super::takeover::TakeoverDriver;
use super::{requests, standby};
use crate::invariants::Checked;
use highwater_api::copies::{Cursor, Exchange, Report, View, WAIT_MS_MAX};
use highwater_sqlite::handover::machine::step_down::Lock;
use highwater_sqlite::handover::policy::is_asked_to_resign;

enum Handover {
    Takeover(Box<TakeoverDriver>),
    FirstCommit(Box<FirstCommitDriver>),
    StepDown(StepDownDriver),
}

#[derive(Default)]
pub(super) struct Switch {
    handover: Option<Handover>,
    watcher: Option<u64>,
    cursors: Vec<Cursor>,
    pub view: View,
    /// The transaction that began a claim may commit, and does so before anything else happens.
    pub must_commit: bool,
}

impl Switch {
    /// A write transaction wants to begin on a standby.
    pub fn request(&mut self, process: &Process, cx: &Context<'_>) {
        if self.is_steady() && process.engine.is_standby() {
            self.handover = Some(if cx.ledger.has_roles {
                Handover::Takeover(Box::new(TakeoverDriver::new(process, cx)))
            } else {
                Handover::FirstCommit(Box::new(FirstCommitDriver::new(process, cx)))
            });
        }
    }

    pub fn is_steady(&self) -> bool {
        self.handover.is_none()
    }

    fn holds(&self, lock: Lock) -> bool {
        match &self.handover {
            Some(Handover::Takeover(_)) => matches!(lock, Lock::Handover | Lock::Write),
            Some(Handover::FirstCommit(_)) => matches!(lock, Lock::Write),
            Some(Handover::StepDown(driver)) => driver.holds(lock),
            None => false,
        }
    }

    pub fn may_write(&self, process: &Process) -> bool {
        !process.engine.is_standby() && !self.holds(Lock::Handover)
    }

    /// Whether a `synced()` call can begin now.
    pub fn may_confirm(&self) -> bool {
        !self.holds(Lock::StepDown)
    }

    pub fn run(&mut self, process: &mut Process, cx: &mut Context<'_>) -> Checked {
        self.watch(process, cx);
        let may_resign = cx.ledger.has_roles && self.is_steady();
        if may_resign && is_asked_to_resign(&self.view, &standby::id(process), process.engine.progress().epoch) {
            self.handover = Some(Handover::StepDown(StepDownDriver::new(process, cx.cluster.now())));
        }
        match &mut self.handover {
            Some(Handover::Takeover(driver)) => {
                driver.run(process, cx)?;
                if driver.is_done() {
                    self.handover = None;
                }
            }
            Some(Handover::FirstCommit(driver)) => {
                driver.run(process, cx)?;
                if let Some(may_commit) = driver.verdict {
                    self.must_commit = may_commit;
                    self.handover = None;
                }
            }
            Some(Handover::StepDown(driver)) => {
                driver.run(process, cx)?;
                if driver.is_done() {
                    self.handover = None;
                    // It reports at once, and acts again only on a new view.
                    process.link.abandon(Task::Watcher);
                    self.view = View::default();
                }
            }
            None => self.follow(process, cx)?,
        }
        Ok(())
    }

    fn watch(&mut self, process: &mut Process, cx: &mut Context<'_>) {
        match process.link.take(Task::Watcher, cx.cluster.now()) {
            Some(Reply::Copies(mut update)) => {
                self.cursors = update.cursors;
                self.view = update.databases.pop().unwrap_or_default();
            }
            Some(_) => {
                self.cursors.clear();
                self.view = View::default();
            }
            None => {}
        }
        if !process.link.is_waiting(Task::Watcher) {
            let exchange = Exchange {
                watcher: Some(*self.watcher.get_or_insert_with(|| cx.cluster.next_token())),
                cursors: self.cursors.clone(),
                reports: vec![Report { switching: self.holds(Lock::Handover), ..standby::report(process, cx) }],
                wait_ms: WAIT_MS_MAX,
                ..Exchange::default()
            };
            process.link.send(cx.cluster, Task::Watcher, requests::copies(&cx.ledger.stream, exchange), 0);
        }
    }

    fn follow(&self, process: &mut Process, cx: &mut Context<'_>) -> Checked {
        if let Some(Reply::Read(read)) = process.link.take(Task::Follower, cx.cluster.now())
            && let Some(read) = read.done()
        {
            process.failing_since = None;
            standby::apply(&read, process, cx)?;
        }
        let is_behind = process.engine.is_standby() && self.view.offset > process.engine.progress().stream_end.0;
        if is_behind && !process.link.is_waiting(Task::Follower) {
            standby::read(None, process, cx);
        }
        Ok(())
    }
}
