//! Regression tests for failures reported against comparable servers, run on a real server.

use crate::fixture::{Server, WAIT_TIMEOUT, folder, wait_for};
use crate::load::{CONTENT_TYPE, Load, stream, under_load};
use highwater_client::{Append, From, Offset, Outcome, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Follows a stream by long-poll from its start, across server crashes, until `done` is set and it reaches the end.
fn follow(url: &str, done: &AtomicBool) -> Vec<u8> {
    let (stream, mut bytes) = (stream(url), Vec::new());
    let mut waited_ms_max = 0;
    loop {
        let from = From::At(Offset(bytes.len() as u64));
        let read = Read { from, bytes_max: None, leader: false, incarnation: None, wait_ms: Some(300) };
        let ending = done.load(Ordering::SeqCst);
        let begun = Instant::now();
        let chunk = match stream.read(&read).1.outcome {
            Outcome::Done(chunk) => chunk,
            // The server is starting or down, so the reader retries.
            Outcome::Unknown => continue,
            Outcome::Refused(rejection) if rejection.status == 503 => continue,
            other => panic!("a waiting reader was answered {other:?}"),
        };
        waited_ms_max = waited_ms_max.max(begun.elapsed().as_millis());
        assert_eq!(
            chunk.next.0,
            (bytes.len() + chunk.body.len()) as u64,
            "the next offset should match the bytes received"
        );
        bytes.extend_from_slice(&chunk.body);
        if ending && chunk.up_to_date && chunk.body.is_empty() {
            assert!(waited_ms_max < WAIT_TIMEOUT.as_millis(), "a wait of 300 ms took {waited_ms_max} ms");
            return bytes;
        }
    }
}

/// Guards against failures reported in Ursula, another stream server: long-polls ended before their timeout, and after
/// a failover were sent to the former leader.
#[test]
#[first_tier(AppendsAreStoredOnce)]
fn long_poll_gets_every_append_across_restarts() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let load = Load::new(&server);
    let url = server.url("load/shared");
    let done = AtomicBool::new(false);
    let received = thread::scope(|scope| {
        let reader = scope.spawn(|| follow(&url, &done));
        under_load(&load, || {
            for round in 0..4 {
                let before = load.book().acknowledged.len();
                wait_for("the load to go on", || (load.book().acknowledged.len() > before + 60).then_some(()));
                if round % 2 == 0 {
                    server.kill();
                } else {
                    server.terminate();
                }
                server.restart();
            }
            load.pause();
        });
        done.store(true, Ordering::SeqCst);
        reader.join().expect("the reader")
    });
    load.check();
    assert!(received == load.bytes("shared"), "the reader's {} bytes differ from the stream", received.len());
    assert!(received.len() > 100_000, "only {} bytes were written", received.len());
}

/// Another server was reported to sync concurrent stream creations one at a time. Creations that share a sync must
/// still be durable after a crash.
#[test]
fn concurrent_creates_survive_a_kill() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let urls: Vec<String> = (0..300).map(|number| server.url(&format!("at-once/{number}"))).collect();
    thread::scope(|scope| {
        for url in &urls {
            scope.spawn(move || {
                let (_, answer) = stream(url).create(CONTENT_TYPE, Some(b"x"), false);
                assert_eq!(answer.status, 201, "{url}: {}", answer.describe());
            });
        }
    });
    server.kill();
    server.restart();
    for url in &urls {
        let (_, head) = stream(url).head();
        assert_eq!(head.answer.status, 200, "{url}");
    }
}

/// Without an object store, Ursula 0.11.5 rejected all writes after 65 MiB in one group. Here only the disk limits
/// capacity, because the WAL is reclaimed continuously. `HIGHWATER_REPORT_BYTES` overrides the amount written.
#[test]
fn stream_outgrows_the_wal_without_an_object_store() {
    const CHUNK_BYTES: usize = 4 << 20;
    const LOG_BYTES_MAX: u64 = 256 << 20;
    let bytes: u64 = std::env::var("HIGHWATER_REPORT_BYTES")
        .map_or(LOG_BYTES_MAX + (32 << 20), |bytes| bytes.parse().expect("HIGHWATER_REPORT_BYTES is a number"));
    let folder = folder();
    let mut server = Server::new(folder.path());
    server.options = vec!["--log-bytes-max".to_owned(), LOG_BYTES_MAX.to_string()];
    server.restart();
    let stream = stream(&server.url("large/one"));
    assert_eq!(stream.create(CONTENT_TYPE, None, false).1.status, 201);
    let chunk = |number: u64| -> Vec<u8> {
        let mut bytes = number.to_le_bytes().repeat(CHUNK_BYTES / 8);
        bytes[17] = b'x';
        bytes
    };
    let chunks = bytes / CHUNK_BYTES as u64;
    for number in 0..chunks {
        let body = chunk(number);
        let append = Append { body: &body, content_type: CONTENT_TYPE, incarnation: None, key: None, close: false };
        let begun = Instant::now();
        // A briefly full WAL returns an error, and the write is retried. One that stays full fails the test.
        while let Outcome::Refused(rejection) = stream.append(&append).1.outcome {
            assert_eq!(rejection.status, 503, "{rejection:?}");
            assert!(begun.elapsed() < WAIT_TIMEOUT, "chunk {number} of {chunks}: {rejection:?}");
            thread::sleep(Duration::from_millis(50));
        }
    }
    server.kill();
    server.restart();
    for number in 0..chunks {
        let (from, mut found) = (number * CHUNK_BYTES as u64, Vec::new());
        while found.len() < CHUNK_BYTES {
            let at = From::At(Offset(from + found.len() as u64));
            let bytes_max = Some((CHUNK_BYTES - found.len()) as u64);
            let read = Read { from: at, bytes_max, leader: false, incarnation: None, wait_ms: None };
            found.extend_from_slice(&stream.read(&read).1.done().expect("it can be read").body);
        }
        assert!(found == chunk(number), "chunk {number} differs");
    }
    assert_eq!(stream.head().1.answer.status, 200);
}
