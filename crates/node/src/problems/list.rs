//! Collects problems without duplicates, in order, and within a limit.

use super::kind::{self, Kind};
use crate::api::{Problem, Severity};
use std::collections::BTreeMap;

/// Further problems of one kind are only counted. A lost node can affect thousands of spools.
const PER_KIND_MAX: usize = 10;

#[derive(Default)]
pub(super) struct List {
    problems: Vec<Problem>,
    unlisted: BTreeMap<&'static str, (Kind, usize)>,
}

impl List {
    pub fn add(&mut self, kind: &Kind, scope: impl Into<String>, message: impl Into<String>) {
        self.add_with_command(kind, scope, message, kind.command);
    }

    /// The first problem of a kind and scope wins.
    pub fn add_with_command(
        &mut self,
        kind: &Kind,
        scope: impl Into<String>,
        message: impl Into<String>,
        command: impl Into<String>,
    ) {
        let scope = scope.into();
        let mut of_kind = self.problems.iter().filter(|problem| problem.code == kind.code);
        let count = of_kind.clone().count();
        if of_kind.any(|problem| problem.scope == scope) {
            return;
        }
        if count < PER_KIND_MAX {
            self.problems.push(problem(kind, scope, message.into(), command.into()));
        } else {
            self.unlisted.entry(kind.code).or_insert((*kind, 0)).1 += 1;
        }
    }

    pub fn has(&self, matches: impl Fn(&Problem) -> bool) -> bool {
        self.problems.iter().any(matches)
    }

    pub fn has_outage(&self) -> bool {
        self.has(|problem| problem.severity == Severity::Outage)
    }

    pub fn finish(mut self) -> Vec<Problem> {
        for (kind, count) in self.unlisted.into_values() {
            let message = format!("{count} more problems of the kind {}", kind.code);
            self.problems.push(problem(&kind, "others".to_owned(), message, kind.command.to_owned()));
        }
        self.problems.sort_by_key(|problem| kind::ALL.iter().position(|kind| kind.code == problem.code));
        self.problems
    }
}

fn problem(kind: &Kind, scope: String, message: String, command: String) -> Problem {
    Problem { code: kind.code.to_owned(), severity: kind.severity, scope, since_ms: None, message, command }
}

pub(super) fn node_scope(id: u64) -> String {
    format!("node {id}")
}

/// Appends an account's name, if there is one, to the name of a spool or a queue.
pub(super) fn of_account(name: &str, account: &str) -> String {
    if account.is_empty() { name.to_owned() } else { format!("{name} of account {account}") }
}

/// Appends the flag that selects an account, if there is one, to a command.
pub(super) fn for_account(command: &str, account: &str) -> String {
    if account.is_empty() { command.to_owned() } else { format!("{command} --account {account}") }
}
