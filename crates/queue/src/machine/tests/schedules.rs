//! Tests cron schedules, which send a message at each due time (a *tick*), across failovers and clock changes.

use super::*;
use crate::schedule::{Definition, TICK_ATTRIBUTE};

fn hourly(settings: Settings) -> Spool {
    let mut spool = Spool::new(settings);
    put_hourly(&mut spool);
    spool
}

fn put_hourly(spool: &mut Spool) {
    let definition = Definition { cron: "0 * * * *".into(), time_zone: "UTC".into(), ..Definition::default() };
    spool.run("q", Request::PutSchedule("report".into(), Box::new(definition))).expect("valid");
}

/// The hour of each message's tick. The clock starts at 04:00.
fn hours(spool: &Spool) -> Vec<String> {
    spool
        .browse("q", None)
        .iter()
        .map(|message| message.content.attributes[TICK_ATTRIBUTE][11..13].to_owned())
        .collect()
}

#[test]
fn each_tick_is_sent_once_across_failovers() {
    let mut spool = hourly(Settings::default());
    let lost = spool.advance(3_600);
    assert_eq!(lost.len(), 1);
    spool.fail_over();
    put_hourly(&mut spool);
    spool.advance_and_commit(0);
    for late_copy in lost {
        spool.commit(late_copy).expect("no effect");
    }
    spool.wall -= 2_000;
    spool.fail_over();
    spool.advance_and_commit(10);
    spool.advance_and_commit(3_600);
    assert_eq!(hours(&spool), ["05", "06"]);
}

#[test]
fn missed_ticks_give_one_message() {
    let mut spool = hourly(Settings { max_messages: Some(1), ..Settings::default() });
    spool.advance_and_commit(5 * 3_600);
    spool.advance_and_commit(3_600);
    spool.advance_and_commit(10);
    assert_eq!(hours(&spool), ["05"], "the next tick should wait while the queue is full");
    assert_eq!(spool.describe("q").overdue_schedules, 1);
    spool.manage("q", Manage::DeleteMessage(1)).expect("deleted");
    spool.advance_and_commit(1);
    assert_eq!(hours(&spool), ["10"]);
}

#[test]
fn schedule_recovers_from_a_clock_that_was_ahead() {
    let mut spool = hourly(Settings::default());
    spool.wall += 48 * HOUR_MS;
    spool.advance_and_commit(1);
    spool.wall -= 47 * HOUR_MS;
    spool.advance_and_commit(1);
    spool.advance_and_commit(3_600);
    assert_eq!(hours(&spool), ["05", "06"]);
}
