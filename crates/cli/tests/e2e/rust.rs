//! The Rust interfaces for applications, through failures. Their doctests cover the plain cases.

use crate::content::stock;
use crate::fixture::{self, WAIT_TIMEOUT, folder};
use crate::tcp_proxy::{self, Verdict};
use highwater_client::queue::{self, QueueError, Receive, Settle};
use highwater_client::{Error, Key, Offset, Position, Server};
use highwater_sqlite::db::{self, Event, NewMessage, Options, RestoreMode, Role};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

fn connect(port: u16) -> Server {
    Server::new(&format!("http://127.0.0.1:{port}")).expect("a valid URL")
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn follower_continues_after_an_outage_and_stops_at_another_history() {
    let folder = folder();
    let mut running = fixture::Server::start(folder.path());
    let server = connect(running.port);
    assert!(matches!(server.open_stream("a/none"), Err(Error::Rejected { status: 404, .. })));
    assert!(matches!(server.open_stream(""), Err(Error::Setup(_))));
    let with_tls = Server::new(&format!("https://127.0.0.1:{}", running.port)).unwrap();
    assert!(matches!(with_tls.open_stream("a/b"), Err(Error::Setup(_))));

    let stream = server.create_stream("a/b c?", "application/json").unwrap();
    stream.append("1").unwrap();
    let mut follower = stream.follow(Position::Now).unwrap().retry_for(Duration::ZERO);
    stream.append("2").unwrap();
    assert_eq!(follower.next().unwrap().unwrap().body, "[2]");
    running.kill();
    assert!(follower.next().unwrap().unwrap_err().is_transient());
    assert!(matches!(stream.append("3"), Err(Error::NotSent(_))));

    let mut follower = follower.retry_for(WAIT_TIMEOUT);
    std::thread::scope(|scope| {
        let next = scope.spawn(|| follower.next());
        running.restart();
        stream.append("4").unwrap();
        assert_eq!(next.join().unwrap().unwrap().unwrap().body, "[4]");
    });
    stream.delete().unwrap();
    let recreated = server.create_stream("a/b c?", "application/json").unwrap();
    assert!(matches!(stream.read(Position::At(Offset(4))), Err(Error::Rejected { status: 412, .. })));
    recreated.append("[5, 6, 7, 8]").unwrap();
    assert!(matches!(follower.next(), Some(Err(Error::Rejected { status: 412, .. }))));
    assert!(follower.next().is_none());
}

#[test]
#[first_tier(AppendsAreStoredOnce)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn keyed_append_is_stored_once_after_an_unknown_outcome() {
    static LOSES_RESPONSE: AtomicBool = AtomicBool::new(false);
    let folder = folder();
    let running = fixture::Server::start(folder.path());
    let respond = |_: &mut (), _: &mut [u8]| Verdict::pass_if(!LOSES_RESPONSE.swap(false, SeqCst));
    let server = connect(tcp_proxy::start(running.port, |_, _| Verdict::Pass, respond));
    let stream = server.create_stream("a/b", "text/plain").unwrap();
    let key = Key { id: "writer".to_owned(), epoch: 1, seq: 0 };
    LOSES_RESPONSE.store(true, SeqCst);
    assert!(matches!(stream.append_keyed("once", &key), Err(Error::Unknown(_))));
    assert!(stream.append_keyed("once", &key).unwrap().repeat);
    assert_eq!(stream.read(Position::Start).unwrap().body, "once");
}

#[test]
#[first_tier(CommitsArriveOnce)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_sends_committed_jobs_and_is_restored_and_followed() {
    let folder = folder();
    let file = |name: &str| folder.path().join(name);
    let running = fixture::Server::start(folder.path());
    let url = running.url("shop/db");
    let queues = connect(running.port).queues();
    queues.create("jobs").unwrap();
    let mut options = Options::default();
    let mut shop = db::open(&url, file("shop?.db"), &options).unwrap();
    shop.execute_batch("CREATE TABLE t (n); INSERT INTO t VALUES (7)").unwrap();
    db::enqueue(&shop.transaction().unwrap(), "jobs", &NewMessage::new("rolled back")).unwrap();
    let job = NewMessage { attributes: [("a".to_owned(), "b".to_owned())].into(), ..NewMessage::new([0xff]) };
    assert!(db::enqueue(&shop, "no such name", &job).unwrap_err().code().is_some());
    db::synced(&shop, Duration::MAX).unwrap();

    running.pause();
    db::enqueue(&shop, "jobs", &job).unwrap();
    assert_eq!(db::synced(&shop, Duration::from_millis(100)).unwrap_err().code(), Some("synced_timeout"));
    running.resume();
    let received = queues.receive("jobs", &Receive { wait_seconds: 60, ..Receive::default() }).unwrap();
    assert_eq!((&received[0].body, &received[0].attributes), (&job.body, &job.attributes));

    db::restore(&url, file("copy.db"), RestoreMode::Detached, &options).unwrap();
    let absent = db::restore(&running.url("shop/none"), file("none.db"), RestoreMode::Detached, &options);
    assert_eq!(absent.unwrap_err().code(), Some("not_found"));
    options.role = Some(Role::Replica);
    let replica = db::open(&url, file("replica.db"), &options).unwrap();
    assert_eq!(db::Error::from(replica.execute("DELETE FROM t", []).unwrap_err()).code(), Some("replica"));
    drop((shop, replica));

    // Deleting the stream ends the follower.
    let stream = connect(running.port).open_stream("shop/db").unwrap();
    let Err(_) = db::follow(&url, file("followed.db"), &options, |event| {
        if let Event::Applied(_) = event {
            stream.delete().unwrap();
        }
    });
    for name in ["copy.db", "followed.db"] {
        assert_eq!(stock(&file(name), "SELECT n FROM t").trim(), "7");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn concurrent_sends_and_acks_each_get_their_own_result() {
    let folder = folder();
    let running = fixture::Server::start(folder.path());
    let server = connect(running.port);
    server.queues().create("jobs").unwrap();
    let work = |thread: usize| {
        let queues = server.queues();
        for round in 0..8 {
            let body = format!("{thread} {round}");
            let message = queue::NewMessage::new(body.as_str());
            if thread == round {
                let invalid = queues.send("jobs", &[queue::NewMessage { priority: 99, ..message.clone() }]);
                assert!(matches!(invalid, Err(QueueError::Rejected(_))), "{invalid:?}");
            }
            let sent = queues.send("jobs", &[queue::NewMessage { group: Some(body.clone()), ..message }]).unwrap();
            let received = queues.receive("jobs", &Receive { groups: vec![body], ..Receive::default() }).unwrap();
            assert_eq!(received[0].id, sent[0].id);
            assert_eq!(queues.settle("jobs", &["ended", &received[0].lease], &Settle::Ack).unwrap(), [false, true]);
        }
    };
    std::thread::scope(|scope| {
        for thread in 0..16 {
            scope.spawn(move || work(thread));
        }
    });
    let stats = server.queues().get("/v1/queues/jobs/stats").unwrap();
    assert_eq!([&stats["sent"], &stats["acked"]], [128, 128]);
}
