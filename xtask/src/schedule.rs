//! Runs the steps of `cargo xtask test` concurrently. A failure skips only the steps that depend on it.

use anyhow::Result;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::time::Instant;

/// Shared steps that run at once. With more, tests that have timeouts fail on a machine with two cores.
const SHARED_MAX: usize = 2;

/// What may run beside a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Concurrency {
    /// Keeps the machine busy. Only a background step runs beside it.
    Exclusive,
    /// Often waits, so it runs beside another shared step.
    Shared,
    /// Has no timeouts, so it runs at the lowest priority and uses idle time. One runs at a time.
    Background,
}

/// One step of CI.
pub struct Step {
    /// Its name on the command line and in the report.
    pub name: &'static str,
    pub concurrency: Concurrency,
    /// Steps that must pass before this one starts. They must come earlier in the list.
    pub needs: &'static [&'static str],
    pub run: fn() -> Result<()>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    Waiting,
    Running,
    Passed,
    Failed(String),
    /// A step that it needs did not pass.
    Skipped,
}

/// Decides which step starts next. A step that is not in the list counts as passed.
struct Schedule<'a> {
    steps: &'a [&'a Step],
    states: Vec<State>,
}

impl<'a> Schedule<'a> {
    fn new(steps: &'a [&'a Step]) -> Self {
        Self { steps, states: vec![State::Waiting; steps.len()] }
    }

    fn state(&self, name: &str) -> &State {
        let index = self.steps.iter().position(|step| step.name == name);
        index.map_or(&State::Passed, |index| &self.states[index])
    }

    fn running(&self, concurrency: Concurrency) -> usize {
        let steps = self.steps.iter().zip(&self.states);
        steps.filter(|(step, state)| step.concurrency == concurrency && **state == State::Running).count()
    }

    fn has_capacity(&self, concurrency: Concurrency) -> bool {
        match concurrency {
            Concurrency::Exclusive => self.running(Concurrency::Exclusive) + self.running(Concurrency::Shared) == 0,
            Concurrency::Shared => {
                self.running(Concurrency::Exclusive) == 0 && self.running(Concurrency::Shared) < SHARED_MAX
            }
            Concurrency::Background => self.running(Concurrency::Background) == 0,
        }
    }

    /// Marks the first step that can start as running, and returns its index.
    fn start_next(&mut self) -> Option<usize> {
        for (index, step) in self.steps.iter().enumerate() {
            if self.states[index] != State::Waiting {
                continue;
            }
            let needs: Vec<_> = step.needs.iter().map(|name| self.state(name)).collect();
            if needs.iter().any(|state| matches!(state, State::Failed(_) | State::Skipped)) {
                self.states[index] = State::Skipped;
            } else if needs.iter().all(|state| **state == State::Passed) && self.has_capacity(step.concurrency) {
                self.states[index] = State::Running;
                return Some(index);
            }
        }
        None
    }
}

/// Calls `execute` for each step on a thread of its own. Returns each step's final state and its seconds.
pub fn run(steps: &[&Step], execute: impl Fn(&Step) -> Result<()> + Sync) -> Vec<(State, u64)> {
    let mut schedule = Schedule::new(steps);
    let mut seconds = vec![0; steps.len()];
    let (sender, finished) = mpsc::channel();
    std::thread::scope(|scope| {
        loop {
            while let Some(index) = schedule.start_next() {
                let (sender, execute) = (sender.clone(), &execute);
                scope.spawn(move || {
                    let started = Instant::now();
                    let state = match catch_unwind(AssertUnwindSafe(|| execute(steps[index]))) {
                        Ok(Ok(())) => State::Passed,
                        Ok(Err(error)) => State::Failed(format!("{error:#}")),
                        Err(_) => State::Failed("it panicked".to_owned()),
                    };
                    sender.send((index, state, started.elapsed().as_secs())).expect("the scheduler is waiting");
                });
            }
            if !schedule.states.contains(&State::Running) {
                break;
            }
            let (index, state, elapsed) = finished.recv().expect("a step is running");
            schedule.states[index] = state;
            seconds[index] = elapsed;
        }
    });
    schedule.states.into_iter().zip(seconds).collect()
}

#[cfg(test)]
mod tests {
    use super::Concurrency::*;
    use super::*;
    use anyhow::bail;

    fn step(name: &'static str, concurrency: Concurrency, needs: &'static [&'static str]) -> Step {
        Step { name, concurrency, needs, run: || Ok(()) }
    }

    /// Passes the named step, and returns the steps that then start.
    fn pass(schedule: &mut Schedule, name: &str) -> Vec<&'static str> {
        if let Some(index) = schedule.steps.iter().position(|step| step.name == name) {
            assert_eq!(schedule.states[index], State::Running);
            schedule.states[index] = State::Passed;
        }
        let steps = schedule.steps;
        std::iter::from_fn(|| schedule.start_next()).map(|index| steps[index].name).collect()
    }

    #[test]
    fn concurrency_classes_limit_overlap() {
        let steps = [
            step("build", Exclusive, &[]),
            step("tests", Exclusive, &["build"]),
            step("a", Shared, &["build"]),
            step("b", Shared, &["build"]),
            step("c", Shared, &["build", "not selected"]),
            step("downloads", Background, &[]),
            step("docs", Background, &["build"]),
        ];
        let steps = steps.each_ref();
        let schedule = &mut Schedule::new(&steps);
        assert_eq!(pass(schedule, ""), ["build", "downloads"]);
        assert_eq!(pass(schedule, "build"), ["tests"]);
        assert_eq!(pass(schedule, "downloads"), ["docs"]);
        assert_eq!(pass(schedule, "tests"), ["a", "b"]);
        assert_eq!(pass(schedule, "b"), ["c"]);
    }

    #[test]
    fn failure_skips_only_the_steps_that_need_it() {
        let steps = [
            Step { run: || bail!("broken"), ..step("build", Exclusive, &[]) },
            step("tests", Exclusive, &["build"]),
            step("bench", Shared, &["tests"]),
            Step { run: || panic!("a bug in a step"), ..step("docs", Background, &[]) },
            step("format", Background, &[]),
        ];
        let results = run(&steps.each_ref(), |step| (step.run)());
        let states: Vec<_> = results.into_iter().map(|(state, _)| state).collect();
        let failed = |why: &str| State::Failed(why.to_owned());
        assert_eq!(states, [failed("broken"), State::Skipped, State::Skipped, failed("it panicked"), State::Passed]);
    }
}
