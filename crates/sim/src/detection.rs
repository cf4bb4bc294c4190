//! Reports the state machines' own invariants, and which kind of check notices a planted bug first.

use crate::invariants::{Checked, Invariant, violated};
use highwater_base::Broken;
use std::cell::RefCell;
use std::fmt;

/// The kind of check that first noticed the failure of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Detector {
    /// A state machine's `check_invariants`.
    Assertion(Broken),
    /// A check of responses, of messages or of a scenario's step.
    RunningCheck,
    /// The check of the final state.
    FinalCheck,
}

impl fmt::Display for Detector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Assertion(broken) => write!(f, "an assertion ({})", broken.place),
            Self::RunningCheck => f.write_str("a running check"),
            Self::FinalCheck => f.write_str("the final check"),
        }
    }
}

thread_local! {
    /// Set during `watch`. It belongs to the thread, as the planted bug does.
    static DETECTOR: RefCell<Option<Detector>> = const { RefCell::new(None) };
}

/// Makes a run with a planted bug. A failed assertion is recorded and does not end the run, so that the checks of
/// what clients see must still find the bug by themselves.
pub fn watch<R>(run: impl FnOnce() -> R) -> (R, Detector) {
    DETECTOR.set(Some(Detector::RunningCheck));
    let result = run();
    (result, DETECTOR.take().expect("runs are not nested"))
}

/// Takes the result of a `check_invariants`.
pub(crate) fn assert_state(result: Result<(), Broken>) -> Checked {
    let Err(broken) = result else { return Ok(()) };
    DETECTOR.with_borrow_mut(|detector| match detector {
        None => violated(Invariant::StateIsConsistent, broken.to_string()),
        Some(Detector::Assertion(_)) => Ok(()),
        Some(detector) => {
            *detector = Detector::Assertion(broken);
            Ok(())
        }
    })
}

pub(crate) fn begin_final_check() {
    DETECTOR.with_borrow_mut(|detector| {
        if *detector == Some(Detector::RunningCheck) {
            *detector = Some(Detector::FinalCheck);
        }
    });
}
