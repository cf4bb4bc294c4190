//! Tests which firehose events the state machine sends after a restart or a restore, as `docs/internals/relay-sync.md`
//! specifies.
//!
//! To *announce* a status is to send it on the firehose, and to *lift* a lock is to unlock the account. The *lost run*
//! is what the server did after the backup was taken.

/// Events sent after a restart.
mod account_announce_restart {
    use crate::server::Server;
    use highwater_pds::frame::Kind;
    use highwater_pds::lifecycle::{Announce, Change};

    fn server() -> Server {
        let mut server = Server::new();
        for name in ["a", "b", "c"] {
            server.create(name, Some(Announce::OnActivation));
            server.write(name, "x", 1).expect("written");
        }
        server
    }

    /// The handle and type of each event after sequence number `after_seq`.
    fn sent(server: &Server, after_seq: u64) -> Vec<(String, Kind)> {
        let events = server.directory.events.iter().filter(|sent| sent.seq > after_seq);
        events.map(|sent| (server.state.accounts[&sent.account].handle.to_string(), sent.kind)).collect()
    }

    fn newest(server: &Server) -> u64 {
        server.directory.events.last().map_or(0, |sent| sent.seq)
    }

    #[test]
    fn clean_restart_sends_nothing() {
        let mut server = server();
        server.change("b", Change::Lock).expect("locked");
        server.checkpoint();
        let before = newest(&server);
        server.boot().expect("no crash is scheduled");
        assert_eq!(sent(&server, before), []);
        assert_eq!(server.directory.log.len(), 0, "nothing is stored either");
    }

    #[test]
    fn startup_sends_only_the_missed_lift() {
        let mut server = server();
        server.change("b", Change::Lock).expect("locked");
        server.full = true;
        server.change("b", Change::Lift).expect("lifted");
        server.full = false;
        let (before, signed) = (newest(&server), server.signed.len());
        server.boot().expect("no crash is scheduled");
        let of_b = |kind| ("b-bot.pds.test".to_owned(), kind);
        assert_eq!(sent(&server, before), [of_b(Kind::Account), of_b(Kind::Sync)]);
        assert_eq!(server.signed.len(), signed, "startup should reuse the commit that the lift signed");
    }

    #[test]
    fn missed_lock_is_sent_with_the_next_change() {
        let mut server = server();
        server.full = true;
        server.change("a", Change::Lock).expect("locked");
        assert!(server.write("a", "x", 2).is_err(), "it takes effect immediately");
        server.full = false;
        let before = newest(&server);
        // This change alone would not alter the announced status.
        server.change("a", Change::Deactivate).expect("deactivated");
        assert_eq!(sent(&server, before), [("a-bot.pds.test".to_owned(), Kind::Account)]);
    }

    #[test]
    fn missed_lock_is_sent_at_startup() {
        let mut server = server();
        server.full = true;
        server.change("a", Change::Lock).expect("locked");
        server.full = false;
        let before = newest(&server);
        server.boot().expect("no crash is scheduled");
        assert_eq!(sent(&server, before), [("a-bot.pds.test".to_owned(), Kind::Account)]);
        let before = newest(&server);
        server.boot().expect("no crash is scheduled");
        assert_eq!(sent(&server, before), []);
    }

    #[test]
    fn rows_without_announced_status_are_sent_once() {
        let mut server = server();
        server.change("b", Change::Lock).expect("locked");
        server.change("c", Change::Erase).expect("erased");
        server.state.accounts.values_mut().for_each(|account| account.announced = None);
        server.checkpoint();
        let before = newest(&server);
        server.boot().expect("no crash is scheduled");
        let frames = sent(&server, before);
        assert_eq!(frames.len(), 3);
        assert!(frames.iter().all(|(_, kind)| *kind == Kind::Account));
        let before = newest(&server);
        server.boot().expect("no crash is scheduled");
        assert_eq!(sent(&server, before), []);
    }
}

/// Events sent after a restore.
mod restore {
    use crate::server::{Sent, Server, key};
    use highwater_consumer::frame::Frame;
    use highwater_pds::frame::Kind;
    use highwater_pds::lifecycle::{Announce, Change};
    use highwater_pds::restore::Marker;
    use highwater_repo::{Commit, Tid, car};

    /// Restores a backup with an active, a locked and a decommissioned account. Also returns the highest number that
    /// the lost run assigned, including to writes that did not fit.
    fn restored(accounts: usize) -> (Server, u64) {
        let mut server = Server::new();
        for number in 0..accounts {
            server.create(&format!("a{number}"), Some(Announce::OnActivation));
        }
        server.write("a0", "x", 1).expect("written");
        server.change("a1", Change::Lock).expect("locked");
        server.change("a2", Change::Decommission).expect("moved");
        let copy = server.directory.clone();
        server.write("a0", "y", 2).expect("written");
        server.full = true;
        assert_eq!(server.write("a0", "y", 3), Ok(false));
        server.full = false;
        let last_seq = server.sequence.take().expect("sequence numbers remain").0;
        server.directory = copy;
        server.directory.marker = Some(Marker::default());
        server.now = server.now.plus_seconds(60);
        (server, last_seq)
    }

    fn sent_after(server: &Server, last_seq: u64) -> Vec<&Sent> {
        server.directory.events.iter().filter(|sent| sent.seq > last_seq).collect()
    }

    #[test]
    fn restore_numbers_start_above_the_lost_run() {
        let (mut server, last_seq) = restored(3);
        let kept = server.directory.events.len();
        server.boot().expect("no crash is scheduled");
        let first = server.directory.events[kept].seq;
        assert!(first > last_seq + 999_999_000_000, "{first}");
        assert_eq!(first, server.directory.floor + 1, "numbering should start just above the stored floor");
    }

    #[test]
    fn restore_sends_account_then_sync_for_active_accounts() {
        let (mut server, last_seq) = restored(3);
        let id = highwater_pds::AccountId(1);
        let lost: Option<Tid> = server.signed.keys().filter(|(account, _)| *account == id).map(|(_, rev)| *rev).max();
        server.replay();
        let data = server.account("a0").head.expect("exists").data;
        server.boot().expect("no crash is scheduled");
        let of_a0: Vec<&Sent> = sent_after(&server, last_seq).into_iter().filter(|sent| sent.account == id).collect();
        assert_eq!(of_a0.iter().map(|sent| sent.kind).collect::<Vec<_>>(), [Kind::Account, Kind::Sync]);
        let Ok(Frame::Sync(sync)) = Frame::decode(of_a0[1].frame.clone()) else { panic!("no #sync") };
        let mut archive = car::Reader::new();
        archive.push(&sync.blocks);
        let (_, block) = archive.block().expect("intact").expect("a block");
        let commit = Commit::decode(block).expect("a commit");
        assert_eq!(commit.verify(&key(id).public()), Ok(()));
        assert_eq!((commit.data, commit.rev), (data, sync.rev));
        assert!(Some(commit.rev) > lost, "the revision should exceed every lost one");
    }

    #[test]
    fn restore_skips_decommissioned_accounts() {
        let (mut server, last_seq) = restored(3);
        server.boot().expect("no crash is scheduled");
        let of_a2 = server.id("a2");
        assert!(sent_after(&server, last_seq).iter().all(|sent| sent.account != of_a2));
    }

    /// The next startup resumes and repeats no event.
    #[test]
    fn interrupted_restore_keeps_marker_and_resumes() {
        let (mut server, last_seq) = restored(3);
        server.crash_after = Some(2);
        assert!(server.boot().is_err());
        assert!(server.directory.marker.is_some());
        let before = sent_after(&server, last_seq).len();
        assert!(before > 0, "it died part way");
        server.crash_after = None;
        server.boot().expect("no crash is scheduled");
        assert_eq!(server.directory.marker, None);
        let kinds: Vec<(u64, Kind)> =
            sent_after(&server, last_seq).iter().map(|sent| (sent.account.0, sent.kind)).collect();
        assert_eq!(kinds, [(1, Kind::Account), (1, Kind::Sync), (2, Kind::Account)]);
    }

    #[test]
    fn startup_without_marker_signs_no_commit() {
        let (mut server, _) = restored(3);
        server.directory.marker = None;
        let signed = server.signed.len();
        server.boot().expect("no crash is scheduled");
        assert_eq!(server.signed.len(), signed);
    }

    #[test]
    fn restore_larger_than_the_ring_is_fully_replayed() {
        let (mut server, last_seq) = restored(2_100);
        server.boot().expect("no crash is scheduled");
        let expected = 2 * 2_098 + 1;
        assert_eq!(sent_after(&server, last_seq).len(), expected);
        let (_, frames) = server.subscribe(Some(last_seq));
        assert_eq!(frames.len(), expected);
    }
}
