//! What the `check_invariants` methods of the state machines share. The simulator calls them after every step.

use thiserror::Error;

/// An invariant that does not hold.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("`{condition}` is false at {place}: {seen}")]
#[non_exhaustive]
pub struct Broken {
    /// The source text of the condition.
    pub condition: &'static str,
    /// Its file and line.
    pub place: &'static str,
    /// The state that breaks it.
    pub seen: String,
}

impl Broken {
    #[doc(hidden)]
    #[cold]
    #[must_use]
    pub fn new(condition: &'static str, place: &'static str, seen: std::fmt::Arguments<'_>) -> Self {
        Self { condition, place, seen: seen.to_string() }
    }
}

/// As `assert!` with a message, but returns [`Broken`], so that a simulator can report its seed and trace.
#[macro_export]
macro_rules! require {
    ($condition:expr, $($seen:tt)+) => {{
        let holds: bool = $condition;
        if !holds {
            let place = concat!(file!(), ":", line!());
            return Err($crate::Broken::new(stringify!($condition), place, format_args!($($seen)+)));
        }
    }};
}
