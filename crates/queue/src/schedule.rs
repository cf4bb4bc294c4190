//! Recurring messages: a cron expression, a time zone, and the message to send at each tick.

use crate::error::{Error, check_text, invalid};
use crate::limits::{LABEL_CHARS_MAX, SCHEDULE_BYTES_MAX};
use crate::message::{Content, Message};
use croner::parser::{CronParser, FixedTimeRule};
use highwater_base::Millis;
use jiff::Timestamp;
use jiff::tz::TimeZoneDatabase;
use serde::{Deserialize, Serialize};

/// The attribute that names the schedule of a recurring message.
pub const NAME_ATTRIBUTE: &str = "highwater.schedule";

/// The attribute that holds the time of its tick, in RFC 3339.
pub const TICK_ATTRIBUTE: &str = "highwater.tick";

/// Longer than a tick normally waits, even for a failover.
const OVERDUE_MS: u64 = 10_000;

/// What a user sets of a schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// Five cron fields, or six with seconds first, or a name such as `@daily`.
    pub cron: String,
    /// An IANA time zone.
    pub time_zone: String,
    /// The message. Its time is set at each tick.
    pub content: Content,
    /// The time to live of each message.
    pub ttl_seconds: Option<u64>,
}

/// A schedule and its progress. Its times are wall-clock times, not log times.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// What it sends, and when.
    pub definition: Definition,
    /// The next tick, unless there is none.
    pub next: Option<Millis>,
    /// The latest tick that was sent.
    pub last: Option<Millis>,
    /// When `next` was computed.
    pub(crate) planned_at: Millis,
}

impl Schedule {
    pub(crate) fn is_overdue(&self, now: Millis) -> bool {
        self.next.is_some_and(|next| next.0 + OVERDUE_MS <= now.0)
    }
}

impl Definition {
    /// The first tick after `time`, if there is one.
    /// # Errors
    /// `Invalid` for the expression or the time zone.
    pub fn tick_after(&self, time: Millis) -> Result<Option<Millis>, Error> {
        // As in cron(8), a job at fixed times runs once when the clocks change.
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).sloppy_ranges(true).build();
        let cron = parser.parse(self.cron.trim()).map_err(|error| invalid("cron", format!("is not valid: {error}")))?;
        let zone = TimeZoneDatabase::bundled().get(self.time_zone.trim());
        let zone = zone.map_err(|_| invalid("timeZone", "must be an IANA time zone, such as UTC or Europe/Berlin"))?;
        let Ok(start) = Timestamp::from_second((time.0 / 1_000) as i64) else { return Ok(None) };
        let Ok(tick) = cron.find_next_occurrence(&start.to_zoned_datetime(zone), false) else { return Ok(None) };
        Ok(u64::try_from(tick.timestamp().as_millisecond()).ok().map(Millis))
    }

    /// Checks the sizes and the message. [`Self::tick_after`] checks the syntax.
    pub(crate) fn check(&self) -> Result<(), Error> {
        check_text("cron", Some(&self.cron), 1..=LABEL_CHARS_MAX)?;
        check_text("timeZone", Some(&self.time_zone), 1..=LABEL_CHARS_MAX)?;
        if self.content.size() > SCHEDULE_BYTES_MAX {
            return Err(invalid("body", format!("and attributes must be at most {SCHEDULE_BYTES_MAX} bytes")));
        }
        self.message("", Millis(0), Millis(0)).check()
    }

    /// The message of one tick.
    pub(crate) fn message(&self, name: &str, tick: Millis, now: Millis) -> Message {
        let mut content = Content { sent_at: now, ..self.content.clone() };
        let tick = Timestamp::from_millisecond(tick.0 as i64).unwrap_or(Timestamp::MAX);
        content.attributes.insert(NAME_ATTRIBUTE.to_owned(), name.to_owned());
        content.attributes.insert(TICK_ATTRIBUTE.to_owned(), tick.to_string());
        Message { content, delay_ms: None, ttl_seconds: self.ttl_seconds }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticks(cron: &str, time_zone: &str, after: &str, count: usize) -> Result<Vec<String>, Error> {
        let definition = Definition { cron: cron.into(), time_zone: time_zone.into(), ..Definition::default() };
        let mut time = Millis(after.parse::<Timestamp>().expect("a time").as_millisecond() as u64);
        let mut ticks = Vec::new();
        while ticks.len() < count
            && let Some(tick) = definition.tick_after(time)?
        {
            ticks.push(Timestamp::from_millisecond(tick.0 as i64).expect("in range").to_string());
            time = tick;
        }
        Ok(ticks)
    }

    #[test]
    fn daily_tick_comes_once_when_the_clocks_change() {
        let spring = ticks("30 2 * * *", "Europe/Berlin", "2027-03-27T12:00:00Z", 2).expect("valid");
        assert_eq!(spring, ["2027-03-28T01:00:00Z", "2027-03-29T00:30:00Z"]);
        let autumn = ticks("30 2 * * *", "Europe/Berlin", "2027-10-30T12:00:00Z", 2).expect("valid");
        assert_eq!(autumn, ["2027-10-31T00:30:00Z", "2027-11-01T01:30:00Z"]);
    }

    #[test]
    fn accepts_what_people_type() {
        for (cron, zone) in [(" 0 9 * * mon-fri\n", "utc"), ("0  9 * * 1-5", " UTC"), ("0 0 9 * * MON", "etc/utc")] {
            assert_eq!(ticks(cron, zone, "2027-01-02T00:00:00.5Z", 1).expect(cron), ["2027-01-04T09:00:00Z"]);
        }
        assert_eq!(ticks("@daily", "UTC", "2027-01-02T00:00:00Z", 1).expect("valid"), ["2027-01-03T00:00:00Z"]);
    }

    #[test]
    fn error_names_the_field() {
        for (cron, zone, expected) in [("61 * * * *", "UTC", "cron"), ("* * * * *", "Mars/Olympus", "timeZone")] {
            let error = ticks(cron, zone, "2027-01-01T00:00:00Z", 1);
            assert!(matches!(&error, Err(Error::Invalid { field, .. }) if field == expected), "{error:?}");
        }
        assert_eq!(ticks("0 0 30 2 *", "UTC", "2027-01-01T00:00:00Z", 1), Ok(Vec::new()));
    }
}
