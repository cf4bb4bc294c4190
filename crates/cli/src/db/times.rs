//! Points in time and retention windows, as people type and read them.

use crate::values;
use highwater_base::{Clock, Millis, rfc3339};
use highwater_disk::SystemClock;
use jiff::civil::DateTime;

const MILLISECONDS: (&str, u128) = ("milliseconds", 1);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error(transparent)]
    Duration(#[from] values::Invalid),
    #[error("{0}, or forever")]
    Window(values::Invalid),
    #[error("a branch must expire after at least 1 second and at most 3650 days")]
    Lifetime,
    #[error("that time is in the future; it is {now} now, and a time without a zone is UTC")]
    Future { now: String },
    #[error("expected a time such as \"2026-03-01 14:30\" (UTC), 2026-03-01T14:30:00+01:00 or \"10m ago\"")]
    Time,
}

/// A retention window in milliseconds. `None` keeps history forever.
#[derive(Debug, Clone, Copy)]
pub struct Window(pub Option<u64>);

pub fn window(text: &str) -> Result<Window, Invalid> {
    match text.trim() {
        "0" => Ok(Window(Some(0))),
        text if text.eq_ignore_ascii_case("forever") => Ok(Window(None)),
        text => values::duration(text, MILLISECONDS).map(|ms| Window(Some(ms))).map_err(Invalid::Window),
    }
}

/// The lifetime of a branch in seconds, within the server's limits.
pub fn lifetime(text: &str) -> Result<u64, Invalid> {
    let seconds = values::duration(text, ("seconds", 1_000))?;
    if (1..=3_650 * 86_400).contains(&seconds) { Ok(seconds) } else { Err(Invalid::Lifetime) }
}

/// Like [`time()`], but not in the future, which usually means a missing time zone.
pub fn past_time(text: &str) -> Result<Millis, Invalid> {
    let at = time(text)?;
    let now = SystemClock::new().wall();
    if at > now {
        let now = show(Some(now)).unwrap_or_default();
        return Err(Invalid::Future { now });
    }
    Ok(at)
}

/// Like [`time()`], with a warning for a time in the future.
pub fn restore_time(text: &str) -> Result<Millis, Invalid> {
    // The command line may be parsed more than once.
    static WARNING: std::sync::Once = std::sync::Once::new();
    let at = time(text)?;
    if let Err(future) = past_time(text) {
        let at = show(Some(at)).unwrap_or_default();
        WARNING.call_once(|| eprintln!("highwater: warning: {at} selects the newest state, because {future}"));
    }
    Ok(at)
}

pub fn show_window(ms: Option<u64>) -> String {
    ms.map_or("forever".into(), highwater_protect::show_duration)
}

/// Parses an absolute time, or a relative one such as `10m ago`. A time without a zone is UTC.
pub fn time(text: &str) -> Result<Millis, Invalid> {
    if let Some(ago) = text.trim().strip_suffix("ago") {
        return Ok(Millis(SystemClock::new().wall().0.saturating_sub(values::duration(ago, MILLISECONDS)?)));
    }
    let text = text.trim().to_uppercase().replace("UTC", "Z").replace('T', " ").replace(',', ".");
    let text = if text.contains(':') { text } else { text + " 00:00" };
    absolute_ms(&text).and_then(|ms| ms.try_into().ok()).map(Millis).ok_or(Invalid::Time)
}

fn absolute_ms(text: &str) -> Option<i128> {
    let text = text.replace('\u{2212}', "-").replace(char::is_whitespace, " ");
    let minutes = text.find(':')?;
    let (local, zone) = text.split_at(text[minutes..].find(['Z', '+', '-']).map_or(text.len(), |at| minutes + at));
    let (local, fraction) = local.trim().split_once('.').unwrap_or((local.trim(), "0"));
    // The calendar repeats every 400 years, and jiff's ends with 9999.
    let (year, rest) = local.split_once('-')?;
    let year: u32 = year.parse().ok().filter(|year| *year <= 9_999 || local.starts_with('+'))?;
    let local = format!("{}-{rest}", 2_000 + year % 400);
    let cycles_seconds = (i128::from(year / 400) - 5) * 146_097 * 86_400;
    let time = DateTime::strptime("%F %T", &local).ok();
    let time = time.or_else(|| DateTime::strptime("%F %R", &local).ok().filter(|_| !text.contains('.')))?;
    let leap_second = i64::from(local.ends_with("60"));
    let seconds = time.duration_since(rfc3339::utc(0)).as_secs() + leap_second;
    let zone = match zone.replace([' ', ':'], "") {
        zone if zone.is_empty() || zone == "Z" => "Z".to_owned(),
        zone if zone.len() == 3 => zone + ":00",
        zone => format!("{}:{}", zone.get(..3)?, zone.get(3..)?),
    };
    let shift_micros = rfc3339::parse_micros(&format!("1970-01-01T00:00:00.{fraction}{zone}"))?;
    Some((cycles_seconds + i128::from(seconds)) * 1_000 + i128::from(shift_micros.div_euclid(1_000)))
}

pub fn show(time: Option<Millis>) -> Option<String> {
    time.map(rfc3339::format)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_time_formats() {
        for text in [
            "2026-03-01",
            "2026-03-01 00:00",
            "2026-3-1 0:00",
            "2026-03-01 00:00:00.0000000001Z",
            "2026-03-01 01:00:00 +01 00",
            "2026-02-28 19:00:00\u{2212}05:00",
            "2026-03-01 02:00:00.000000000+02",
            " 2026-03-01 00:00:00 UTC",
            "2026-03-01t00:00:00.000z",
            "2026-03-01T01:00+01:00",
            "2026-02-28 19:00:00,0 -0500",
        ] {
            assert_eq!(show(time(text).ok()).as_deref(), Some("2026-03-01T00:00:00.000Z"), "{text}");
        }
        assert!(time("9999-12-31 23:59:59").is_ok());
        assert!(time("+10000-01-01").is_ok());
        assert!(time("1h30m ago").unwrap() < time("10 minutes ago").unwrap());
        for text in ["", "14:30", "03/01/2026", "2026-02-30", "2026-03-01 00:00 CET", "1969-01-01", "ago"] {
            assert!(time(text).is_err(), "{text}");
        }
        assert!(window("7").is_err(), "a guessed unit could delete history");
    }
}
