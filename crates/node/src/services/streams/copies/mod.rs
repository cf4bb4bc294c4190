//! Lets the copies of a database coordinate a change of writer (`docs/adr/0047-planned-handover.md`).
//!
//! The state is in the leader's memory only. A new leader starts empty, and the copies report again.

mod database;
mod roster;
mod takeovers;
#[cfg(test)]
mod tests;

use super::Streams;
use crate::api::Unavailable;
use crate::api::databases::DatabaseFacts;
use crate::runtime::answer::Answer;
use crate::runtime::input::{Now, Output};
use highwater_api::copies::{Exchange, View};
use highwater_stream::{Command, owner};
use roster::Roster;

/// Requests that wait in one group. Further ones get their response at once.
const WAITING_MAX: usize = 4_096;
/// Ticks between two sweeps: one second.
const SWEEP_TICKS: u64 = 10;

pub(super) struct Copies<T> {
    roster: Roster,
    /// Requests whose streams are being loaded.
    loading: Vec<(T, Exchange)>,
    /// Requests that wait for news, with their deadlines.
    waiting: Vec<(T, Exchange, u64)>,
    ticked_at: u64,
}

impl<T> Copies<T> {
    pub fn new() -> Self {
        Self { roster: Roster::default(), loading: Vec::new(), waiting: Vec::new(), ticked_at: 0 }
    }

    pub fn lead(&mut self, group: u32, term: u64, now: Now) {
        self.roster = Roster::new(group, term, now.monotonic);
    }

    pub fn step_down(&mut self, why: &Unavailable, out: &mut Vec<Output<T>>) {
        let Self { loading, waiting, .. } = std::mem::replace(self, Self::new());
        let tokens = loading.into_iter().map(|(token, _)| token).chain(waiting.into_iter().map(|(token, ..)| token));
        out.extend(tokens.map(|token| Output::Answer(token, Answer::Copies(Err(why.clone())))));
    }

    pub fn tick(&mut self, ticks: u64, now: Now, out: &mut Vec<Output<T>>) {
        self.ticked_at = now.monotonic;
        if ticks.is_multiple_of(SWEEP_TICKS) {
            self.roster.sweep(now.monotonic);
        }
        self.roster.has_news = true;
        self.respond(now, out);
    }

    /// Ends the waits that are over.
    pub fn respond(&mut self, Now { monotonic: now, .. }: Now, out: &mut Vec<Output<T>>) {
        if !std::mem::take(&mut self.roster.has_news) {
            return;
        }
        let roster = &self.roster;
        let over =
            self.waiting.extract_if(.., |(_, exchange, deadline)| *deadline <= now || roster.is_urgent(exchange, now));
        out.extend(
            over.map(|(token, exchange, _)| Output::Answer(token, Answer::Copies(Ok(roster.update(&exchange, now))))),
        );
    }
}

impl<T> Streams<T> {
    pub(super) fn exchange_copies(&mut self, token: T, mut exchange: Exchange, now: Now, out: &mut Vec<Output<T>>) {
        let mut is_loaded = true;
        for report in &exchange.reports {
            if self.copies.roster.has(&report.path) {
                continue;
            }
            if self.must_load(&report.path) {
                is_loaded = false;
            } else if let Some(head) = self.state.machine.database(&report.path, now.wall) {
                self.copies.roster.add(&report.path, head, now.monotonic);
            }
        }
        let Copies { roster, loading, waiting, .. } = &mut self.copies;
        if !is_loaded && loading.len() < WAITING_MAX {
            return loading.push((token, exchange));
        }
        roster.record(&exchange, now.monotonic);
        if exchange.wait_ms == 0 || waiting.len() >= WAITING_MAX || roster.is_urgent(&exchange, now.monotonic) {
            out.push(Output::Answer(token, Answer::Copies(Ok(roster.update(&exchange, now.monotonic)))));
        } else {
            exchange.reports.truncate(1);
            let deadline = now.monotonic + exchange.wait_ms;
            waiting.push((token, exchange, deadline));
        }
        self.copies.respond(now, out);
    }

    pub(super) fn resume_copies(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        for (token, exchange) in std::mem::take(&mut self.copies.loading) {
            self.exchange_copies(token, exchange, now, out);
        }
    }

    /// Called on the leader for each command that has had an effect.
    pub(super) fn notify_copies(&mut self, command: &Command, now: Now) {
        let roster = &mut self.copies.roster;
        let claim = owner::claim(&command.operation);
        if let Some((epoch, lineage)) = claim {
            roster.record_claim(&command.path, epoch, lineage, now.monotonic);
        }
        if roster.has(&command.path) {
            let head = self.state.machine.database(&command.path, command.at);
            roster.advance(&command.path, head, claim.map(|(_, lineage)| lineage), now.monotonic);
        }
    }

    pub fn copies_of(&self, path: &str) -> Option<View> {
        self.copies.roster.view(path, self.copies.ticked_at)
    }

    pub fn add_database_facts(&self, facts: &mut DatabaseFacts) {
        self.copies.roster.add_facts(facts);
    }
}
