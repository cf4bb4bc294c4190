//! RFC 3339 timestamps.

use highwater_base::Millis;

/// Seconds of a day.
pub(crate) const DAY_S: i64 = 86_400;

/// Reads a time with any zone. What lies before 1970 counts as its beginning; digits beyond milliseconds are dropped.
pub(crate) fn moment(text: &str) -> Option<Millis> {
    let (date, rest) = text.split_at_checked(10)?;
    let (year, month, day) = (digits(date.get(..4)?)?, digits(date.get(5..7)?)?, digits(date.get(8..)?)?);
    let clock = rest.strip_prefix(['T', 't'])?;
    let (hour, minute, second) = (digits(clock.get(..2)?)?, digits(clock.get(3..5)?)?, digits(clock.get(6..8)?)?);
    let marks = [date.get(4..5)?, date.get(7..8)?, clock.get(2..3)?, clock.get(5..6)?];
    let in_range = (1..=12).contains(&month) && (1..=days_of(year, month)).contains(&day);
    // A leap second is the sixty-first of its minute.
    if marks != ["-", "-", ":", ":"] || !in_range || hour > 23 || minute > 59 || second > 60 {
        return None;
    }
    let (milliseconds, zone) = fraction(clock.get(8..)?)?;
    let offset_s = zone_s(zone)?;
    let seconds = days(year, month, day) * DAY_S + hour * 3_600 + minute * 60 + second - offset_s;
    Some(Millis(u64::try_from(seconds * 1_000 + milliseconds).unwrap_or(0)))
}

/// The milliseconds of a fraction, if there is one, and what stands behind it.
fn fraction(text: &str) -> Option<(i64, &str)> {
    let Some(rest) = text.strip_prefix('.') else { return Some((0, text)) };
    let end = rest.bytes().position(|byte| !byte.is_ascii_digit())?;
    let (fraction, zone) = rest.split_at(end);
    let milliseconds = format!("{fraction:0<3}");
    (end > 0).then(|| Some((digits(milliseconds.get(..3)?)?, zone))).flatten()
}

/// Seconds by which a zone is ahead.
fn zone_s(text: &str) -> Option<i64> {
    if matches!(text, "Z" | "z") {
        return Some(0);
    }
    let (sign, clock) = text.split_at_checked(1)?;
    let (hours, minutes) = clock.split_once(':')?;
    let (hours, minutes) = (two_digits(hours)?, two_digits(minutes)?);
    let ahead_s = hours * 3_600 + minutes * 60;
    match sign {
        _ if hours > 23 || minutes > 59 => None,
        "+" => Some(ahead_s),
        "-" => Some(-ahead_s),
        _ => None,
    }
}

fn two_digits(text: &str) -> Option<i64> {
    if text.len() == 2 { digits(text) } else { None }
}

fn digits(text: &str) -> Option<i64> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}

fn days_of(year: i64, month: i64) -> i64 {
    match month {
        4 | 6 | 9 | 11 => 30,
        2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
        2 => 28,
        _ => 31,
    }
}

/// Days from 1970-01-01 to a date of the Gregorian calendar. Years are counted from March, so that the day that some
/// of them have more is the last of theirs.
pub(crate) fn days(year: i64, month: i64, day: i64) -> i64 {
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let leaps = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    // Five months from March on have 153 days together, as have the next five.
    year * 365 + leaps + (153 * month + 2) / 5 + day - 1 - EPOCH_DAYS
}

/// Days from the first of March of the year 0 to 1970-01-01.
const EPOCH_DAYS: i64 = 719_468;

/// As a clock in UTC shows it, to the millisecond.
pub(crate) fn render(at: Millis) -> String {
    let milliseconds = i64::try_from(at.0).unwrap_or(i64::MAX);
    let (seconds, milliseconds) = (milliseconds / 1_000, milliseconds % 1_000);
    let (day, second) = (seconds / DAY_S, seconds % DAY_S);
    // A first guess of the year is late by one at the most.
    let mut year = 1970 + day / 365;
    while days(year, 1, 1) > day {
        year -= 1;
    }
    let mut left = day - days(year, 1, 1);
    let mut month = 1;
    while left >= days_of(year, month) {
        left -= days_of(year, month);
        month += 1;
    }
    let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
    format!("{year:04}-{month:02}-{:02}T{hour:02}:{minute:02}:{second:02}.{milliseconds:03}Z", left + 1)
}
