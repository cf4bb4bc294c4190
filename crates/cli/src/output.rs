//! Prints tables, JSON and progress for commands. Data goes to standard output, progress to standard error.
//!
//! Tenants choose much of the text that commands print, so control characters are escaped here. This module's
//! `println!` and `eprintln!` replace the standard ones throughout the program.

use anyhow::Result;
use highwater_base::Lock as _;
use serde::Serialize;
use std::io::{IsTerminal as _, Write as _};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

macro_rules! println {
    () => { println!("") };
    ($($format:tt)+) => { $crate::output::line_or_exit(&$crate::output::escape_message(&format!($($format)+))) };
}

macro_rules! eprintln {
    ($($format:tt)+) => {
        $crate::stderr::write_line(($crate::output::escape_message(&$crate::secrets::hide(&format!($($format)+))) + "\n").as_bytes())
    };
}

// After the macros, which it uses.
mod progress;

pub use progress::Progress;

static IS_ONE_LINE: AtomicBool = AtomicBool::new(false);

/// What a failed write to standard output does.
enum OnFailure {
    Stop,
    /// With the first failure, which is reported at the end.
    Continue(Option<std::io::Error>),
}

static ON_FAILURE: Mutex<OnFailure> = Mutex::new(OnFailure::Stop);

/// Runs a command to its end even if its report cannot be printed, so that `| head` leaves no change half done.
pub(crate) fn finish_regardless(command: impl FnOnce() -> Result<()>) -> Result<()> {
    *ON_FAILURE.locked() = OnFailure::Continue(None);
    let result = command();
    match std::mem::replace(&mut *ON_FAILURE.locked(), OnFailure::Stop) {
        OnFailure::Continue(Some(error)) => result.and(Err(error.into())),
        _ => result,
    }
}

fn line(text: &str) -> std::io::Result<()> {
    let Err(error) = writeln!(std::io::stdout().lock(), "{text}") else { return Ok(()) };
    match &mut *ON_FAILURE.locked() {
        OnFailure::Stop => Err(error),
        OnFailure::Continue(first) => {
            first.get_or_insert(error);
            Ok(())
        }
    }
}

/// The panic is that of the standard `println!`, which `exit` turns into a quiet end if the reader is gone.
pub(crate) fn line_or_exit(text: &str) {
    if let Err(error) = line(text) {
        panic!("failed printing to stdout: {error}");
    }
}

/// From now on those macros escape line breaks too, so that no name in a message can forge a line.
pub fn keep_messages_on_one_line() {
    IS_ONE_LINE.store(true, Ordering::Relaxed);
}

pub fn escape_message(text: &str) -> String {
    if IS_ONE_LINE.load(Ordering::Relaxed) { escape(text) } else { escape_lines(text) }
}

/// Escapes what could control a terminal, begin a line or reverse the text. The escapes are also valid in JSON strings.
pub fn escape(text: &str) -> String {
    escape_except(text, &[])
}

/// The same for text that may have several lines.
pub fn escape_lines(text: &str) -> String {
    escape_except(text, &['\n', '\t'])
}

fn escape_except(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        let changes_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match character {
            _ if kept.contains(&character) => escaped.push(character),
            '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
            _ if character.is_control() || changes_layout => escaped += &format!("\\u{:04x}", u32::from(character)),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Prints stored data: exactly to a file or a pipe, and escaped to a terminal.
pub fn data(bytes: &[u8]) -> Result<()> {
    let mut out = std::io::stdout().lock();
    if out.is_terminal() {
        out.write_all(escape_lines(&String::from_utf8_lossy(bytes).replace("\r\n", "\n")).as_bytes())?;
    } else {
        out.write_all(bytes)?;
    }
    Ok(out.flush()?)
}

/// Prints one JSON value and a newline.
pub fn json(value: &impl Serialize) -> Result<()> {
    // Raw values may have whitespace between their tokens, where an escape would be invalid.
    let text = escape_lines(&serde_json::to_string(value)?.replace('\r', " "));
    Ok(line(&text)?)
}

/// Prints lines of a name and a value, the values aligned.
pub fn table(rows: &[(&str, String)]) -> Result<()> {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    for (name, value) in rows {
        line(&format!("{:width$}  {}", escape(name), escape(&crate::secrets::hide_in_urls(value))))?;
    }
    Ok(())
}

/// Formats a byte count for display.
pub fn bytes(count: u64) -> String {
    indicatif::HumanBytes(count).to_string()
}

/// Formats Unix milliseconds as a UTC time.
pub fn time(ms: u64) -> String {
    highwater_http::Validity { from: highwater_base::Millis(0), until: highwater_base::Millis(ms) }.end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_text_is_one_inert_line_and_escaped_json_keeps_its_value() {
        let text = "é\u{1b}[31m\u{9b}\u{7f}\u{202e}\r\nx";
        assert_eq!(escape(text), r"é\u001b[31m\u009b\u007f\u202e\r\nx");
        assert_eq!(escape(&escape(text)), escape(text));
        assert_eq!(escape_lines("a\n\tb\r"), "a\n\tb\\r");
        let json = escape_lines(&serde_json::to_string(text).unwrap());
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }
}
