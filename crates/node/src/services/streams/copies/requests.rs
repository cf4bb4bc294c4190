//! Serves the copies' requests, and tells them of applied commands.

use super::Copies;
use crate::api::databases::DatabaseFacts;
use crate::runtime::answer::Answer;
use crate::runtime::input::{Now, Output};
use crate::services::streams::Streams;
use highwater_api::copies::{Exchange, View};
use highwater_stream::{Command, owner};

/// Requests that wait in one group. Further ones get their response at once.
const WAITING_MAX: usize = 4_096;

impl<T> Streams<T> {
    pub fn exchange_copies(&mut self, token: T, mut exchange: Exchange, now: Now, out: &mut Vec<Output<T>>) {
        let mut is_loaded = true;
        for report in &exchange.reports {
            if self.copies.registry.has(&report.path) {
                continue;
            }
            if self.must_load(&report.path) {
                is_loaded = false;
            } else if let Some(head) = self.state.machine.database(&report.path, now.wall) {
                self.copies.registry.add(&report.path, head, now.monotonic);
            }
        }
        let Copies { registry, loading, waiting, .. } = &mut self.copies;
        if !is_loaded && loading.len() < WAITING_MAX {
            return loading.push((token, exchange));
        }
        registry.record(&exchange, now.monotonic);
        if exchange.wait_ms == 0 || waiting.len() >= WAITING_MAX || registry.is_urgent(&exchange, now.monotonic) {
            out.push(Output::Answer(token, Answer::Copies(Ok(registry.update(&exchange, now.monotonic)))));
        } else {
            exchange.reports.truncate(1);
            let deadline = now.monotonic + exchange.wait_ms;
            waiting.push((token, exchange, deadline));
        }
        self.copies.respond(now, out);
    }

    pub fn resume_copies(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        for (token, exchange) in std::mem::take(&mut self.copies.loading) {
            self.exchange_copies(token, exchange, now, out);
        }
    }

    /// Called on the leader for each command that has had an effect.
    pub fn notify_copies(&mut self, command: &Command, now: Now) {
        let registry = &mut self.copies.registry;
        let claim = owner::claim(&command.operation);
        if let Some((epoch, lineage)) = claim {
            registry.record_claim(&command.path, epoch, lineage, now.monotonic);
        }
        if registry.has(&command.path) {
            let head = self.state.machine.database(&command.path, command.at);
            registry.advance(&command.path, head, claim.map(|(_, lineage)| lineage), now.monotonic);
        }
    }

    pub fn copies_of(&self, path: &str) -> Option<View> {
        self.copies.registry.view(path, self.copies.ticked_at)
    }

    /// The term since which this leader has collected reports.
    pub fn copies_term(&self) -> u64 {
        self.copies.registry.term()
    }

    pub fn open_captures(&self) -> Vec<Exchange> {
        self.copies.registry.open_captures()
    }

    pub fn add_database_facts(&self, facts: &mut DatabaseFacts) {
        self.copies.registry.add_facts(facts);
    }
}
