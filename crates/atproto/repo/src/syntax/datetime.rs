//! The syntax of datetime strings.

use highwater_base::rfc3339;

/// The limit on fractional second digits.
const FRACTION_DIGITS_MAX: usize = 20;

/// Parses a fixed-width number and returns it with the rest.
fn number(text: &str, digits: usize) -> Option<(u32, &str)> {
    let (number, rest) = text.split_at_checked(digits)?;
    number.bytes().all(|byte| byte.is_ascii_digit()).then_some(())?;
    Some((number.parse().ok()?, rest))
}

fn zone(text: &str) -> Option<()> {
    let Some(offset) = text.strip_prefix(['+', '-']) else { return (text == "Z").then_some(()) };
    let (hours, rest) = number(offset, 2)?;
    let (minutes, rest) = number(rest.strip_prefix(':')?, 2)?;
    // "-00:00" means an unknown offset.
    (rest.is_empty() && text != "-00:00" && hours < 30 && minutes < 60).then_some(())
}

fn grammar(text: &str) -> Option<()> {
    let field = |rest, separator| Some(number(str::strip_prefix(rest, separator)?, 2)?.1);
    let rest = "--T::".chars().try_fold(number(text, 4)?.1, field)?;
    let Some(fraction) = rest.strip_prefix('.') else { return zone(rest) };
    let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
    zone(&fraction[digits..]).filter(|()| (1..=FRACTION_DIGITS_MAX).contains(&digits))
}

/// Whether `text` has datetime syntax: RFC 3339 with capital letters and a known offset.
#[must_use]
pub fn is_datetime_text(text: &str) -> bool {
    text.len() <= 64 && grammar(text).is_some()
}

/// Whether `text` is also a real date and time, in year 0 or later.
#[must_use]
pub fn is_datetime(text: &str) -> bool {
    is_datetime_text(text) && rfc3339::parse_micros(text).is_some_and(|micros| rfc3339::utc(micros).year() >= 0)
}
