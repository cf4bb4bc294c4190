//! Does the waits of a round, which the machine decides.

use super::Captures;
use crate::machine::{Decision, Input, Member, Round, TICK_MS, Unlogged};
use crate::member::Database;
use crate::rotation::Awaited;
use highwater_sqlite::capture::Capture;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A round that has followed its databases from file to file for this long is explained in the log.
const LONG_PURSUIT: Duration = Duration::from_secs(5);

impl Captures {
    /// Whether [`Self::await_replication`] would return `true` at once. This never waits, and is `false` if in doubt.
    pub fn has_nothing_pending(&self) -> bool {
        // The files come first: one that is empty again by now has left its contents in a commit.
        self.files.as_ref().is_none_or(|files| files.barrier().has_nothing_pending())
            && self.driver.try_lock().is_ok_and(|driver| driver.has_nothing_pending())
    }

    /// Waits until the streams have every commit so far. `false` after `timeout` without progress, or a stop.
    pub fn await_replication(&self, timeout: Duration) -> bool {
        // As in `has_nothing_pending`, the events of files are read before the databases are examined.
        self.files.iter().for_each(|files| files.barrier().events(|_| ()));
        let (mut input, mut postponed_at) = (Input::Responses, None);
        let started = Instant::now();
        loop {
            let is_pursuing = matches!(input, Input::Replicated(_, Some(_)) | Input::Passed(..));
            input = match self.step(input) {
                Decision::Release => {
                    return !self.registry.renames.has_late_log() || self.record_renames(timeout).is_ok();
                }
                Decision::Reset => return false,
                Decision::AwaitSpace => {
                    if postponed_at.get_or_insert_with(Instant::now).elapsed() >= timeout {
                        return false;
                    }
                    std::thread::sleep(Duration::from_millis(TICK_MS));
                    Input::Responses
                }
                Decision::AwaitReplication(round, mut members) => {
                    if is_pursuing && started.elapsed() >= LONG_PURSUIT {
                        self.explain_pursuit();
                    }
                    // A wait for a database that waits for another would see no progress, and time out.
                    members.sort_by_cached_key(|member| self.registry.rotations.rank(&member.handle.name.relative));
                    let wait = self.files.as_ref().map(|files| files.barrier().begin_wait());
                    let result = match self.await_all(&members, timeout) {
                        Some(failed) => Input::Replicated(round, Some(failed.clone())),
                        None => self.find_unlogged(&members, is_pursuing).into_input(round),
                    };
                    let is_replicated = matches!(result, Input::Replicated(_, None));
                    if is_replicated && wait.is_some_and(|wait| !wait.finish(timeout, &|| self.list())) {
                        return false;
                    }
                    result
                }
                Decision::AwaitOwnership(round, oldest) => self.check_ownership(round, oldest, timeout),
            };
        }
    }

    fn explain_pursuit(&self) {
        self.pursuit_notice.call_once(|| {
            log!(
                "the gate holds responses, because databases are replaced, renamed or deleted before they are \
                 replicated. If some are only temporary files, --exclude avoids that"
            );
        });
    }

    /// Among the members that a wait has just passed. Those that had left before it have passed their debts on.
    fn find_unlogged(&self, members: &[Member<Arc<Database>>], is_pursuing: bool) -> Unlogged {
        let mut unlogged = Unlogged::default();
        let Some(directory) = &self.directory else { return unlogged };
        for member in members.iter().filter(|member| !member.has_left && member.handle.capture.has_left_unlogged()) {
            let path = member.handle.capture.last_path();
            unlogged.add(member, path.is_some_and(|path| path != member.file && directory.covers(&path)));
        }
        // The wait for a file without a commit passes, and the program may have emptied it just before.
        let has_passed_empty = members.iter().any(|it| !it.has_left && it.handle.capture.logged_commit() == 0);
        if is_pursuing || has_passed_empty {
            self.step(Input::Tick);
            let names = self.registry.rotations.unsent_arrivals(|| self.list());
            unlogged.possible_copies = names.iter().map(|name| directory.root.join(name)).collect();
        }
        unlogged
    }

    fn check_ownership(
        &self,
        round: Round,
        oldest: Option<Member<Arc<Database>>>,
        timeout: Duration,
    ) -> Input<Arc<Database>> {
        if !self.check_last_start(timeout) {
            return Input::Owned(round, false);
        }
        match oldest.filter(|member| !member.handle.capture.confirm_ownership(timeout)) {
            Some(member) if !member.handle.capture.has_left() => Input::Owned(round, false),
            // Its capture has ended meanwhile, which says nothing of other machines. After a start in an outage, only
            // another member can show them.
            Some(member) if self.registry.listed.get().is_none() => Input::Replicated(round, Some(member)),
            // A renamed database is a new one too, and the response confirms that its old name is gone.
            _ => Input::Owned(round, self.record_renames(timeout).is_ok()),
        }
    }

    /// Returns the member for which the wait failed.
    fn await_all<'a>(
        &self,
        members: &'a [Member<Arc<Database>>],
        timeout: Duration,
    ) -> Option<&'a Member<Arc<Database>>> {
        let (left, members): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.has_left);
        // All tickets first, so that the databases replicate at the same time.
        let tickets = Vec::from_iter(members.iter().map(|member| member.handle.capture.ticket_for_response()));
        Capture::send_together(members.iter().map(|member| &member.handle.capture).zip(tickets.iter().copied()));
        // The successor of such a member waits for it, and so would show no progress.
        if let Some(member) = left.into_iter().find(|member| !member.handle.capture.await_end(timeout)) {
            return Some(member);
        }
        let mut held = members.into_iter().zip(tickets);
        held.find(|(member, ticket)| !self.await_ticket(&member.handle, *ticket, timeout)).map(|(member, _)| member)
    }

    /// Its commits may wait for files or for other databases, so an upload of those is progress too.
    fn await_ticket(&self, database: &Database, ticket: u64, timeout: Duration) -> bool {
        let progress = || {
            let databases =
                self.registry.rotations.awaited_bytes(&database.name.relative, Awaited::All, || self.list());
            (self.files.as_ref().map(|files| files.barrier().progress()), databases)
        };
        loop {
            let (before, started) = (progress(), Instant::now());
            if database.capture.wait(ticket, timeout) {
                return true;
            }
            if started.elapsed() < timeout || progress() == before || database.capture.health().cause.is_some() {
                return false;
            }
        }
    }
}
