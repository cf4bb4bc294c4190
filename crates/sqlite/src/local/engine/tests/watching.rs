//! Reads the status page while commits are logged, synced, checkpointed and acknowledged.

use super::host::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Polls only the log positions. This is faster than `watch`, so it is more likely to catch an update halfway.
fn watch_progress(engine: &crate::local::engine::Engine, over: &AtomicBool) -> u64 {
    let mut polls = 0;
    while !over.load(Ordering::Relaxed) {
        let progress = engine.progress();
        assert!(progress.acknowledged_lsn <= progress.last_lsn, "{progress:?}");
        assert!(progress.acknowledged <= progress.confirmed_end, "{progress:?}");
        polls += 1;
    }
    polls
}

/// Polls the status until `over` is set. Returns the number of polls.
fn watch(engine: &crate::local::engine::Engine, over: &AtomicBool) -> u64 {
    let (mut polls, mut logged_before) = (0, 0);
    while !over.load(Ordering::Relaxed) {
        let status = engine.status();
        let number = |group: &str, name: &str| status[group][name].as_u64().expect("a number");
        let (logged, acknowledged) = (number("commits", "logged"), number("commits", "acknowledged"));
        assert!(acknowledged <= logged, "more acknowledged than logged: {status}");
        assert_eq!(number("commits", "pending"), logged - acknowledged, "{status}");
        assert!(logged >= logged_before, "{status}, {logged_before} before");
        let bytes_max = 1 << 30;
        for (group, name) in [("commits", "pending_bytes"), ("log", "unsynced_bytes"), ("log", "checkpoint_lag_bytes")]
        {
            assert!(number(group, name) < bytes_max, "{group}.{name} is below zero: {status}");
        }
        logged_before = logged;
        polls += 1;
    }
    polls
}

#[test]
fn status_never_shows_more_acknowledged_than_logged() {
    let disk = disk(5);
    bind_new(&disk);
    let mut host = Host::fresh(&disk, 5);
    let database = host.engine.database();
    let (over, polls) = (AtomicBool::new(false), AtomicU64::new(0));
    let (engine, mut commits) = (Arc::clone(&host.engine), 0);
    thread::scope(|scope| {
        let watchers = [scope.spawn(|| watch(&engine, &over)), scope.spawn(|| watch_progress(&engine, &over))];
        let end = Instant::now() + Duration::from_millis(700);
        while (commits <= 100 || Instant::now() < end) && watchers.iter().all(|watcher| !watcher.is_finished()) {
            commits += 1;
            host.commit(3, &[1, 2], commits % 3 == 0).expect("commit");
            // Acknowledge everything at once, so that one further commit is enough to expose a wrong read order.
            while host.engine.progress().acknowledged < host.engine.confirmed_end() {
                host.replicate(true).expect("acknowledge");
            }
            if commits % 7 == 0 {
                host.checkpoint(&*database).expect("checkpoint");
            }
        }
        over.store(true, Ordering::Relaxed);
        for watcher in watchers {
            polls.fetch_add(watcher.join().expect("no panic"), Ordering::Relaxed);
        }
    });
    assert!(commits > 100 && polls.load(Ordering::Relaxed) > 100, "{commits} commits, {polls:?} polls");
}
