//! Tests where a firehose subscription starts after events have expired or a restore has skipped sequence numbers.
//! `transcripts/cursors.txt` has the other cases.

use crate::server::Server;
use highwater_pds::boot;
use highwater_pds::cursor::{Start, start};
use highwater_pds::lifecycle::Announce;
use highwater_pds::restore::Marker;

const HOUR: u64 = 3_600;

/// A server that has sent this many frames, one per second.
fn server_with_events(frames: usize) -> Server {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    send_events(&mut server, frames - 3);
    server
}

/// Sends frames, one per second.
fn send_events(server: &mut Server, frames: usize) {
    let account = server.account("a").clone();
    let block = server.directory.blocks[&account.head.expect("exists").commit].clone();
    for _ in 0..frames / 2 {
        server.now = server.now.plus_seconds(2);
        let draft = boot::resync(&account, &block, server.now).expect("it is live");
        server.append(&draft).expect("no crash is scheduled");
    }
}

#[test]
fn only_cursors_before_the_window_are_outdated() {
    let mut server = server_with_events(3_003);
    let newest = server.state.events.newest.expect("frames").0;
    assert!(server.state.expire(server.now, 1_500, u64::MAX).is_some(), "events older than the window should expire");
    let oldest = server.state.events.oldest().expect("frames").seq.0;
    assert!((1_000..2_000).contains(&oldest), "{oldest}");
    let start = |cursor| start(cursor, &server.state.events, &server.state.sequence);
    let replay_after = |seq, outdated| Start::Behind { seq, outdated };
    for (cursor, expected) in [
        (None, Start::Live),
        (Some(0), replay_after(0, false)),
        (Some(1), replay_after(0, true)),
        (Some(oldest - 2), replay_after(0, true)),
        (Some(oldest - 1), replay_after(oldest - 1, false)),
        (Some(oldest), replay_after(oldest, false)),
        (Some(newest - 1), replay_after(newest - 1, false)),
        (Some(newest), Start::Live),
        (Some(newest + 1), Start::Future { ceiling: newest }),
        (Some(u64::MAX), Start::Future { ceiling: newest }),
    ] {
        assert_eq!(start(cursor), expected, "{cursor:?}");
    }
    // A reader finds the start of the retained events.
    let (_, frames) = server.subscribe(Some(1));
    assert_eq!(frames.len() as u64, newest - oldest + 1);
    let point = server.state.events.start_after(oldest - 1).expect("a point");
    assert_eq!(point.seq.0, oldest);
}

/// A restore raises the floor, which all later sequence numbers exceed. A cursor up to the floor is valid even before
/// the next event is sent.
#[test]
fn cursor_below_a_raised_floor_is_not_in_the_future() {
    let mut server = Server::new();
    server.create("a", None);
    server.directory.marker = Some(Marker::default());
    server.boot().expect("it starts");
    let (state, floor) = (&server.state, server.directory.floor);
    assert_eq!(floor, 1_000_000_000_000);
    assert_eq!(start(Some(41), &state.events, &state.sequence), Start::Behind { seq: floor, outdated: true });
    assert_eq!(start(Some(floor), &state.events, &state.sequence), Start::Behind { seq: floor, outdated: true });
    assert_eq!(start(Some(floor + 1), &state.events, &state.sequence), Start::Future { ceiling: floor });
}

/// Only the restore's events repair a relay's copy, so the size limit must not expire them early.
#[test]
fn size_limit_keeps_restore_events() {
    let mut server = server_with_events(1_003);
    server.directory.marker = Some(Marker::default());
    server.boot().expect("it starts");
    let restored = server.directory.floor + 1;
    send_events(&mut server, 2_000);
    let bytes_max = 1;
    server.state.expire(server.now, 72 * HOUR, bytes_max);
    let oldest = server.state.events.oldest().expect("frames").seq.0;
    assert!(oldest <= restored, "{oldest}");
    let before_the_gap = start(Some(5_000), &server.state.events, &server.state.sequence);
    assert_eq!(before_the_gap, Start::Behind { seq: restored - 1, outdated: true });
    let later = server.now.plus_seconds(73 * HOUR);
    server.state.expire(later, 72 * HOUR, bytes_max);
    assert!(server.state.events.oldest().expect("frames").seq.0 > restored);
    // The gap is now older than the retained events.
    let start = start(Some(5_000), &server.state.events, &server.state.sequence);
    assert_eq!(start, Start::Behind { seq: 0, outdated: true });
}

#[test]
fn replay_omits_erased_accounts_except_their_status() {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    server.create("b", Some(Announce::OnActivation));
    server.write("a", "x", 1).expect("written");
    server.change("a", highwater_pds::lifecycle::Change::Erase).expect("erased");
    let (_, frames) = server.subscribe(Some(0));
    // Two #account frames of the erased account, and all three frames of the other.
    assert_eq!(frames.len(), 5);
}
