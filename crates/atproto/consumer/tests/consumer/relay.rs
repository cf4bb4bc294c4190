//! Tests the model of the network's relay in virtual time: its rate and account limits, reconnection, cursors, and
//! which events it drops. A *host* is the PDS that the relay reads.

use crate::network::{Network, account, dids, sync};
use crate::stream::{BEGIN, Server, create, did, update};
use highwater_base::Millis;
use highwater_consumer::frame::{Position, Status};
use highwater_consumer::relay::{Dropped, HostStatus, Input, Output, Relay, Verdict};
use highwater_repo::Tid;
use std::collections::BTreeSet;

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;

fn rev(ms: u64) -> Tid {
    Tid::new((BEGIN.0 + ms) * 1_000, 0)
}

/// Restores a host that a relay has read before. Also returns the milliseconds until every message was processed.
fn restored(accounts: usize, limit: u64, begin: Millis) -> (Network, u64) {
    let mut network = Network::new(Relay::resuming(begin, limit, 5_000), begin);
    network.ceiling = 4_000;
    let dids = dids(accounts);
    network.restore(&dids, rev(0));
    let last = network.ceiling;
    for minute in 1..=300 {
        network.run_until(begin.0 + minute * MINUTE);
        // Accounts continue to write occasionally.
        network.publish(|sequence| account(&dids[minute as usize], sequence, Position::ACTIVE));
        let done: BTreeSet<u64> = network.verdicts().into_iter().map(|(sequence, _)| sequence).collect();
        if network.relay.host().1 >= last {
            let missing = network.window.range(..=last).find(|(sequence, _)| !done.contains(sequence));
            assert_eq!(missing.map(|(sequence, _)| sequence), None, "a message was skipped");
            let took = network.outputs.iter().rev().find_map(|(at, output)| match output {
                Output::Processed { sequence, .. } if *sequence == last => Some(at - begin.0),
                _ => None,
            });
            return (network, took.expect("it was processed"));
        }
    }
    panic!(
        "it is at {:?} of {last} after five hours, having dialed {} times",
        network.relay.host(),
        network.dials().len()
    );
}

/// 1,000 accounts send 2,000 messages, which take just over 40 s at the relay's per-second limit.
#[test]
fn restore_of_1000_accounts_is_read_within_a_minute() {
    let (network, took) = restored(1_000, 100, BEGIN);
    assert!((39 * SECOND..60 * SECOND).contains(&took), "{took} ms");
    assert_eq!((network.too_slow, network.dials().len()), (0, 1));
    let held = network.relay.account(&did("bot-00042")).expect("it came");
    assert_eq!((held.rev, held.throttled), (Some(rev(0)), false));
    // Accounts over the limit cost the same, but are not forwarded.
    assert!(network.relay.account(&did("bot-00900")).expect("it came").throttled);
    assert_eq!(network.relay.account_count(), 1_000);
}

/// 3,000 accounts exceed the hourly limit. The relay stalls, disconnects and rereads the backlog for hours, but loses
/// nothing and never gets `ConsumerTooSlow`.
#[test]
fn restore_of_3000_accounts_eventually_completes() {
    let (network, took) = restored(3_000, 100, Millis(BEGIN.0 / HOUR * HOUR + 10 * MINUTE));
    assert!((HOUR..3 * HOUR).contains(&took), "{} min", took / MINUTE);
    assert!(network.dials().len() > 1, "the reader came back later than the deadline allows");
    let mut cursors = network.dials();
    cursors.sort();
    assert_eq!(cursors, network.dials(), "each connection resumes from the previous cursor");
    assert_eq!(network.too_slow, 0);
    assert!(network.outputs.iter().all(|(_, output)| !matches!(output, Output::Host(_))), "it stays active");
}

/// With a sufficient limit, every account is forwarded.
#[test]
fn raised_limit_admits_every_account() {
    let (network, took) = restored(3_000, 3_000, BEGIN);
    assert!(took < 2 * HOUR, "{} min", took / MINUTE);
    for did in dids(3_000) {
        assert_eq!(network.relay.account(&did).map(|held| (held.rev, held.throttled)), Some((Some(rev(0)), false)));
    }
    assert_eq!(network.too_slow, 0);
}

/// A relay that resumes at cursor 100.
fn resumed() -> Network {
    let mut network = Network::new(Relay::resuming(BEGIN, 100, 100), BEGIN);
    network.ceiling = 100;
    network
}

/// If a server's sequence numbers restart below the relay's cursor, every crawl request redials with that same cursor
/// and fails. The relay recovers only once the server's numbers exceed the cursor.
#[test]
fn future_cursor_sticks_until_numbers_pass_it() {
    let mut network = resumed();
    network.ceiling = 7;
    network.publish(|sequence| account(&did("one"), sequence, Position::ACTIVE));
    network.run(MINUTE);
    assert_eq!(network.relay.host(), (HostStatus::Idle, 100));
    assert_eq!((network.dials(), network.relay.is_subscribed()), (vec![Some(100)], false), "it does not dial again");
    for crawl in 2..5 {
        network.crawl();
        network.run(HOUR);
        assert_eq!(network.dials(), vec![Some(100); crawl], "a crawl dials with the cursor that it stored");
        assert_eq!(network.relay.host(), (HostStatus::Idle, 100));
    }
    network.input(Input::Restart);
    network.run(MINUTE);
    assert_eq!(network.dials().len(), 4, "a host that is idle is not dialed after a restart either");
    network.restore(&[did("one")], rev(0));
    network.crawl();
    network.run(MINUTE);
    assert_eq!(network.relay.host(), (HostStatus::Active, network.ceiling));
    assert_eq!(network.relay.account(&did("one")).and_then(|held| held.rev), Some(rev(0)));
}

#[test]
fn unreachable_host_is_dropped_after_16_dials() {
    let mut network = resumed();
    network.reachable = false;
    network.run(HOUR);
    assert_eq!((network.dials().len(), network.relay.host()), (16, (HostStatus::Offline, 100)));
    let dials: Vec<u64> = network
        .outputs
        .iter()
        .filter(|(_, output)| matches!(output, Output::Dial { .. }))
        .map(|(at, _)| at - BEGIN.0)
        .collect();
    assert!(dials[10] < 10 * SECOND, "{dials:?}");
    assert!((2 * MINUTE..4 * MINUTE).contains(&dials[15]), "{dials:?}");
    network.reachable = true;
    network.run(24 * HOUR);
    assert_eq!(network.dials().len(), 16, "a dropped host should not be dialed again");
    network.crawl();
    network.publish(|sequence| account(&did("one"), sequence, Position::ACTIVE));
    network.run(MINUTE);
    assert_eq!(network.relay.host(), (HostStatus::Active, 101));
}

/// Failures accumulate while the cursor does not move, so several short outages can drop a quiet host.
#[test]
fn failures_reset_only_when_the_cursor_moves() {
    let outage = |network: &mut Network, ms: u64| {
        network.reachable = false;
        network.disconnect();
        network.run(ms);
        network.reachable = true;
        network.run(MINUTE);
    };
    let mut quiet = resumed();
    quiet.run(MINUTE);
    for _ in 0..3 {
        outage(&mut quiet, 90 * SECOND);
    }
    assert_eq!(quiet.relay.host().0, HostStatus::Offline);
    let mut busy = resumed();
    busy.run(MINUTE);
    for _ in 0..10 {
        busy.publish(|sequence| account(&did("one"), sequence, Position::ACTIVE));
        busy.run(MINUTE);
        outage(&mut busy, 90 * SECOND);
    }
    assert_eq!(busy.relay.host(), (HostStatus::Active, 110));
}

#[test]
fn crawl_request_is_ignored_while_subscribed() {
    let mut network = resumed();
    network.run(MINUTE);
    network.crawl();
    network.run(MINUTE);
    assert_eq!(network.dials().len(), 1);
    network.reachable = false;
    network.disconnect();
    network.run(MINUTE);
    let dials = network.dials().len();
    let next = network.relay.due();
    network.crawl();
    assert_eq!((network.dials().len(), network.relay.due()), (dials, next));
}

/// A new relay connects without a cursor.
#[test]
fn new_relay_sees_only_live_events() {
    let mut network = Network::new(Relay::new(BEGIN, 100), BEGIN);
    network.publish(|sequence| account(&did("one"), sequence, Position::ACTIVE));
    network.run(MINUTE);
    assert_eq!(network.dials(), [] as [Option<u64>; 0]);
    network.crawl();
    network.run(MINUTE);
    assert_eq!(network.dials(), [None]);
    assert_eq!((network.relay.account(&did("one")), network.relay.host().1), (None, 0));
    network.publish(|sequence| account(&did("two"), sequence, Position::ACTIVE));
    network.run(MINUTE);
    assert!(network.relay.account(&did("two")).is_some());
    assert_eq!(network.relay.host(), (HostStatus::Active, 2));
}

#[test]
fn restarted_relay_resumes_from_its_stored_cursor() {
    let mut network = resumed();
    network.run(10 * SECOND);
    network.publish(|sequence| account(&did("one"), sequence, Position::ACTIVE));
    network.run(SECOND);
    assert_eq!((network.verdicts().len(), network.relay.host().1), (1, 100));
    network.input(Input::Restart);
    network.run(SECOND);
    assert_eq!(network.dials(), [Some(100), Some(100)], "the relay should resume from its stored cursor");
    network.run(4 * SECOND);
    assert_eq!((network.verdicts().len(), network.relay.host().1), (2, 101));
    network.disconnect();
    network.run(SECOND);
    assert_eq!(network.dials().last(), Some(&Some(101)));
}

/// The relay uses the account's status at processing time, not at sending time.
#[test]
fn relay_checks_status_of_inactive_account_on_commit() {
    let suspended = Position::inactive(Status::Suspended);
    for (answer, verdict) in [
        (Some(Position::ACTIVE), Verdict::Forwarded),
        (Some(suspended), Verdict::Dropped(Dropped::Inactive)),
        (None, Verdict::Dropped(Dropped::Inactive)),
    ] {
        let mut network = resumed();
        network.publish(|sequence| account(&did("one"), sequence, suspended));
        let sequence = network.publish(|sequence| sync(&did("one"), sequence, rev(0)));
        network.positions.extend(answer.map(|position| (did("one"), position)));
        network.run(MINUTE);
        assert_eq!(network.verdicts().last(), Some(&(sequence, verdict)));
        let requests =
            network.outputs.iter().filter(|(_, output)| matches!(output, Output::GetRepoStatus { .. })).count();
        assert_eq!(requests, 1);
        let held = network.relay.account(&did("one")).expect("it came").position;
        assert_eq!(held, answer.unwrap_or(suspended));
    }
}

#[test]
fn accounts_over_the_limit_are_throttled_until_it_is_raised() {
    let mut network = Network::new(Relay::resuming(BEGIN, 2, 1), BEGIN);
    network.ceiling = 1;
    for did in dids(4) {
        network.publish(|sequence| sync(&did, sequence, rev(0)));
    }
    network.run(MINUTE);
    let verdicts = |network: &Network| network.verdicts().into_iter().map(|(_, verdict)| verdict).collect::<Vec<_>>();
    let (taken, not) = (Verdict::Forwarded, Verdict::Dropped(Dropped::Throttled));
    assert_eq!((verdicts(&network), network.relay.account_count()), (vec![taken, taken, not, not], 4));
    network.relay.set_account_limit(3);
    for did in dids(4) {
        network.publish(|sequence| sync(&did, sequence, rev(1)));
    }
    network.run(MINUTE);
    assert_eq!(verdicts(&network)[4..], [taken, taken, taken, not]);
}

/// A bad revision drops a commit. A broken chain only causes a warning.
#[test]
fn relay_drops_bad_revisions_and_warns_of_broken_chains() {
    let mut server = Server::with(&["one"]);
    let mut network = Network::new(Relay::resuming(BEGIN, 100, 1), BEGIN);
    network.ceiling = 1;
    let event = [
        server.prepare("one", &[create(1, 1)]),
        server.prepare("one", &[update(1, 2)]),
        server.prepare("one", &[update(1, 3)]),
        server.prepare("one", &[update(1, 4)]),
    ];
    let mut first_again = event[3].clone();
    first_again.since = None;
    first_again.previous_data = None;
    server.now = BEGIN.plus(10 * MINUTE);
    let future = server.prepare("one", &[update(1, 5)]);
    for (event, verdict) in [
        (&event[0], Verdict::Forwarded),
        (&event[2], Verdict::Warned),
        (&event[1], Verdict::Dropped(Dropped::Old)),
        (&event[2], Verdict::Dropped(Dropped::Old)),
        (&first_again, Verdict::Dropped(Dropped::NoPreviousData)),
        (&event[3], Verdict::Forwarded),
        (&future, Verdict::Dropped(Dropped::Future)),
    ] {
        server.sequence = network.ceiling;
        let message = server.send_commit(event);
        let sequence = network.publish(|_| message);
        network.run(SECOND);
        assert_eq!(network.verdicts().last(), Some(&(sequence, verdict)));
    }
    // A #sync is accepted at any revision, so a server's mistake becomes the relay's state.
    network.publish(|sequence| sync(&did("one"), sequence, rev(0)));
    network.run(SECOND);
    assert_eq!(network.relay.account(&did("one")).and_then(|held| held.rev), Some(rev(0)));
}

/// A non-increasing number is skipped within a connection, but accepted on the next one.
#[test]
fn sequence_order_is_checked_per_connection() {
    let mut relay = Relay::resuming(BEGIN, 100, 100);
    let open = |relay: &mut Relay| {
        let dialed = relay.step(BEGIN, Input::Tick);
        assert!(matches!(dialed.last(), Some(Output::Dial { .. })), "{dialed:?}");
        relay.step(BEGIN, Input::Dialed(true));
    };
    let numbers = |relay: &mut Relay, sequence: u64| {
        let outputs = relay.step(BEGIN, Input::Message(account(&did("one"), sequence, Position::ACTIVE)));
        outputs.iter().filter(|output| matches!(output, Output::Processed { .. })).count()
    };
    open(&mut relay);
    assert_eq!([102, 102, 101, 103].map(|sequence| numbers(&mut relay, sequence)), [1, 0, 0, 1]);
    let closed = relay.step(BEGIN, Input::Closed);
    assert_eq!(closed, [Output::Close, Output::Dial { cursor: Some(103) }]);
    relay.step(BEGIN, Input::Dialed(true));
    assert_eq!(numbers(&mut relay, 5), 1);
    // A malformed message ends the connection.
    let ended = relay.step(BEGIN, Input::Message(b"text".as_slice().into()));
    assert_eq!(ended.first(), Some(&Output::Close));
}

/// The reader times out one minute after the last pong.
#[test]
fn idle_stream_stays_up_while_pongs_arrive() {
    let mut network = resumed();
    network.run(24 * HOUR);
    assert_eq!((network.dials().len(), network.relay.connections()), (1, 1));
    network.pongs = false;
    network.run(2 * MINUTE);
    assert_eq!(network.dials().len(), 2, "it dials again");
    // Before the first pong of a connection there is no deadline at all.
    network.run(24 * HOUR);
    assert_eq!(network.dials().len(), 2);
}
