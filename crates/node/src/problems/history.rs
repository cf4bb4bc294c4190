//! Remembers when each problem began, and decides which beginnings and ends are logged.

use super::kind::NO_MAJORITY;
use crate::api::{Problem, Severity};
use std::collections::BTreeMap;

/// Shorter problems, such as an election, are not logged.
const LOG_AFTER_MS: u64 = 5_000;

struct Seen {
    problem: Problem,
    since_monotonic: u64,
    is_logged: bool,
}

/// An event for the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ProblemChange {
    Began(Problem),
    Ended(Problem),
}

/// The current problems, by code and scope.
#[derive(Default)]
pub(crate) struct ProblemHistory(BTreeMap<(String, String), Seen>);

impl ProblemHistory {
    /// Fills in each problem's start time, and forgets the problems that are no longer listed.
    pub fn observe(&mut self, problems: &mut [Problem], monotonic: u64, wall_ms: u64) -> Vec<ProblemChange> {
        let is_partial = problems.iter().any(|problem| problem.code == NO_MAJORITY.code);
        let mut earlier = std::mem::take(&mut self.0);
        let mut changes = Vec::new();
        for problem in problems {
            let key = (problem.code.clone(), problem.scope.clone());
            let known = earlier.remove(&key);
            problem.since_ms = known.as_ref().map_or(Some(wall_ms), |known| known.problem.since_ms);
            let since_monotonic = known.as_ref().map_or(monotonic, |known| known.since_monotonic);
            let is_logged = problem.severity != Severity::Notice && monotonic >= since_monotonic + LOG_AFTER_MS;
            let was_logged = known.is_some_and(|known| known.is_logged);
            if is_logged && !was_logged {
                changes.push(ProblemChange::Began(problem.clone()));
            }
            self.0.insert(key, Seen { problem: problem.clone(), since_monotonic, is_logged: is_logged || was_logged });
        }
        // Without a majority, the list leaves out problems that have not ended.
        if is_partial {
            self.0.append(&mut earlier);
        }
        let ended = earlier.into_values().filter(|seen| seen.is_logged);
        changes.extend(ended.map(|seen| ProblemChange::Ended(seen.problem)));
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::super::kind::NODE_DOWN;
    use super::super::list::List;
    use super::*;

    fn down(node: &str) -> Vec<Problem> {
        let mut list = List::default();
        list.add(&NODE_DOWN, node, "down");
        list.finish()
    }

    #[test]
    fn losing_the_majority_ends_no_problem() {
        let mut history = ProblemHistory::default();
        history.observe(&mut down("node 2"), 0, 100);
        history.observe(&mut down("node 2"), 6_000, 6_100);
        let mut list = List::default();
        list.add(&NO_MAJORITY, "cluster", "no majority");
        assert_eq!(history.observe(&mut list.finish(), 7_000, 7_100), []);
        let mut problems = down("node 2");
        assert_eq!(history.observe(&mut problems, 8_000, 8_100), []);
        assert_eq!(problems[0].since_ms, Some(100));
    }

    #[test]
    fn problem_keeps_its_start_and_is_logged_once_unless_it_is_brief() {
        let mut history = ProblemHistory::default();
        assert_eq!(history.observe(&mut down("node 3"), 0, 100), []);
        assert_eq!(history.observe(&mut down("node 2"), 1_000, 1_100), []);
        let mut problems = down("node 2");
        let began = history.observe(&mut problems, 6_000, 6_100);
        assert_eq!((began, problems[0].since_ms), (vec![ProblemChange::Began(problems[0].clone())], Some(1_100)));
        assert_eq!(history.observe(&mut down("node 2"), 7_000, 7_100), []);
        assert_eq!(history.observe(&mut [], 8_000, 8_100), [ProblemChange::Ended(problems[0].clone())]);
    }
}
