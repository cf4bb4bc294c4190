//! Prints tables, JSON and progress for commands. Data goes to standard output, progress to standard error.
//!
//! Tenants choose much of the text that commands print, so control characters are escaped here. This module's
//! `println!` and `eprintln!` replace the standard ones throughout the program.

use anyhow::Result;
use serde::Serialize;
use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

macro_rules! println {
    () => { std::println!() };
    ($($format:tt)+) => { std::println!("{}", $crate::output::escape_message(&format!($($format)+))) };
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
    writeln!(std::io::stdout().lock(), "{text}")?;
    Ok(())
}

/// Prints lines of a name and a value, the values aligned.
pub fn table(rows: &[(&str, String)]) -> Result<()> {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut out = std::io::stdout().lock();
    for (name, value) in rows {
        writeln!(out, "{:width$}  {}", escape(name), escape(&crate::secrets::hide_in_urls(value)))?;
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
