//! Lets the copies of a database coordinate a change of writer (`docs/internals/handover.md`).
//!
//! The state is in the leader's memory only. A new leader starts empty, and the copies report again. A capture that has
//! vanished cannot, so `handle::capture_reports` repeats its report.

mod database;
mod registry;
mod requests;
mod takeovers;
#[cfg(test)]
mod tests;

use crate::api::Unavailable;
use crate::runtime::answer::Answer;
use crate::runtime::input::{Now, Output};
use highwater_api::copies::Exchange;
use registry::CopyRegistry;

/// Ticks between two sweeps: one second.
const SWEEP_TICKS: u64 = 10;

pub(super) struct Copies<T> {
    registry: CopyRegistry,
    /// Requests whose streams are being loaded.
    loading: Vec<(T, Exchange)>,
    /// Requests that wait for news, with their deadlines.
    waiting: Vec<(T, Exchange, u64)>,
    ticked_at: u64,
}

impl<T> Copies<T> {
    pub fn new() -> Self {
        Self { registry: CopyRegistry::default(), loading: Vec::new(), waiting: Vec::new(), ticked_at: 0 }
    }

    pub fn lead(&mut self, group: u32, term: u64, now: Now) {
        self.registry = CopyRegistry::new(group, term, now.monotonic);
    }

    pub fn step_down(&mut self, why: &Unavailable, out: &mut Vec<Output<T>>) {
        let Self { loading, waiting, .. } = std::mem::replace(self, Self::new());
        let tokens = loading.into_iter().map(|(token, _)| token).chain(waiting.into_iter().map(|(token, ..)| token));
        out.extend(tokens.map(|token| Output::Answer(token, Answer::Copies(Err(why.clone())))));
    }

    pub fn tick(&mut self, ticks: u64, now: Now, out: &mut Vec<Output<T>>) {
        self.ticked_at = now.monotonic;
        if ticks.is_multiple_of(SWEEP_TICKS) {
            self.registry.sweep(now.monotonic);
        }
        self.registry.has_news = true;
        self.respond(now, out);
    }

    /// Ends the waits that are over.
    pub fn respond(&mut self, Now { monotonic: now, .. }: Now, out: &mut Vec<Output<T>>) {
        if !std::mem::take(&mut self.registry.has_news) {
            return;
        }
        let registry = &self.registry;
        let over = self
            .waiting
            .extract_if(.., |(_, exchange, deadline)| *deadline <= now || registry.is_urgent(exchange, now));
        out.extend(
            over.map(|(token, exchange, _)| Output::Answer(token, Answer::Copies(Ok(registry.update(&exchange, now))))),
        );
    }
}
