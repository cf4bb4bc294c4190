//! Keeps a condition that affects every connection from flooding the log.

use highwater_base::Lock as _;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(60);

/// One kind of warning.
#[derive(Default)]
pub(super) struct Warning {
    printed_at: Mutex<Option<Instant>>,
}

impl Warning {
    /// Prints "the gate" and the text, at most once in [`INTERVAL`].
    pub fn print(&self, text: impl Display) {
        let mut printed_at = self.printed_at.locked();
        if printed_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            *printed_at = Some(Instant::now());
            log!("the gate {text}");
        }
    }
}
