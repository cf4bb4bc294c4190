//! Finds subscriptions that do not work, for the status, the metrics and the log.

use crate::core::metrics::{family, label};
use crate::error::Error;
use highwater_api::subscriptions::{Fault, Summary};
use highwater_stream::subscription::Subscription;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// How a subscription fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Its key no longer permits it.
    Stopped,
    /// Its last delivery failed.
    Failing,
    /// It has reached its limit on linked streams, and does not follow further matches.
    AtLimit,
}

impl State {
    fn name(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Failing => "failing",
            Self::AtLimit => "at_limit",
        }
    }
}

#[derive(Debug)]
pub(super) struct Problem {
    state: State,
    account: Option<String>,
    pub reason: String,
}

impl Problem {
    /// `permitted` is the result of checking the subscription's owner.
    pub fn of(subscription: &Subscription, permitted: Result<(), Error>) -> Option<Self> {
        let (state, reason) = match (permitted, &subscription.failure) {
            // A 503 says that this node cannot check keys, and nothing about the subscription.
            (Err(error), _) if error.status() < 500 => (State::Stopped, stopped_reason(&error)),
            (_, Some((_, why))) if subscription.due().is_some() => (State::Failing, why.clone()),
            _ if subscription.overflowed => {
                (State::AtLimit, "the limit on linked streams is reached; new matches are not followed".to_owned())
            }
            _ => return None,
        };
        Some(Self { state, account: subscription.owner.account.clone(), reason })
    }
}

pub(super) fn stopped_reason(error: &Error) -> String {
    format!("{}; repeat the subscription's PUT with a valid key", error.message())
}

/// The recent health of every subscription, by ID. `None` means healthy.
#[derive(Debug, Default)]
pub(super) struct Health(pub BTreeMap<String, Option<Problem>>);

impl Health {
    fn problems(&self) -> impl Iterator<Item = (&String, &Problem)> {
        self.0.iter().filter_map(|(id, problem)| Some((id, problem.as_ref()?)))
    }

    pub fn log_changes(&self, before: &Self) {
        for (id, problem) in &self.0 {
            let (id, was) = (id.as_str(), before.0.get(id).and_then(Option::as_ref).map(|problem| problem.state));
            match problem {
                Some(Problem { state, account, reason }) if was != Some(*state) => tracing::warn!(
                    event = "subscription_failed",
                    subscription = id,
                    state = state.name(),
                    account = account.as_deref(),
                    reason = reason.as_str(),
                    "a subscription does not work"
                ),
                None if was.is_some() => {
                    tracing::info!(event = "subscription_recovered", subscription = id, "a subscription works again");
                }
                _ => {}
            }
        }
    }

    pub fn status(&self) -> Value {
        let problems = self.problems().map(|(id, Problem { state, account, reason })| Fault {
            id: id.clone(),
            state: state.name().to_owned(),
            account: account.clone(),
            reason: reason.clone(),
        });
        json!(Summary { count: self.0.len(), problems: problems.collect() })
    }

    /// Appends the subscription metrics. Like those of queues, they are omitted while there are no subscriptions.
    pub fn render(&self, out: &mut String) {
        if self.0.is_empty() {
            return;
        }
        let count =
            |state| self.0.values().filter(|problem| problem.as_ref().map(|problem| problem.state) == state).count();
        let states = [None, Some(State::Stopped), Some(State::Failing), Some(State::AtLimit)];
        let samples = states.map(|state| (label("state", state.map_or("active", State::name)), count(state) as u64));
        family(out, "highwater_subscriptions", "gauge", "Subscriptions by state.", samples);
    }
}
