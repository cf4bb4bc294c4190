//! Passes lines for the operator to the executable, which escapes and prints them.

use std::sync::OnceLock;

static PRINTER: OnceLock<fn(&str)> = OnceLock::new();

macro_rules! log {
    ($($format:tt)+) => { $crate::log::line(&format!($($format)+)) };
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
