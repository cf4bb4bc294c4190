//! Passes lines for the operator to the executable, which escapes and prints them.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

static PRINTER: OnceLock<fn(&str)> = OnceLock::new();
static IS_QUIET: AtomicBool = AtomicBool::new(false);

macro_rules! log {
    ($($format:tt)+) => { $crate::log::line(&format!($($format)+)) };
}

/// Like `log!`, for a line that reports no problem.
macro_rules! note {
    ($($format:tt)+) => { $crate::log::note(&format!($($format)+)) };
}

/// Sets where lines go. They contain file names, and so any character. Only the first call has an effect.
pub fn log_to(printer: fn(&str)) {
    PRINTER.get_or_init(|| printer);
}

pub(crate) fn line(text: &str) {
    if let Some(print) = PRINTER.get() {
        print(text);
    }
}

/// From now on, only the lines about problems are passed on.
pub fn log_only_problems() {
    IS_QUIET.store(true, Ordering::Relaxed);
}

pub(crate) fn is_quiet() -> bool {
    IS_QUIET.load(Ordering::Relaxed)
}

pub(crate) fn note(text: &str) {
    if !is_quiet() {
        line(text);
    }
}
