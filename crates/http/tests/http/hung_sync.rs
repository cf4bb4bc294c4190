//! A lone write is synced on its connection's thread. Tests the health checks while such a sync hangs.

use crate::keys::{PATH, TEXT};
use crate::real::eventually;
use crate::test_node::TestNode;
use crate::wire::{RawResponse, Server, request};
use highwater_disk::SimDisk;
use highwater_disk::watched::{Call, WatchedDisk, Watcher};
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};

/// Blocks the first sync on a connection thread, until the sender is dropped.
struct Hang(Mutex<Option<mpsc::Receiver<()>>>);

impl Hang {
    fn has_begun(&self) -> bool {
        self.0.lock().expect("no panic").is_none()
    }
}

impl Watcher for Hang {
    fn before(&self, call: Call, _: &Path, _: u64) {
        if call != Call::Sync || !std::thread::current().name().is_some_and(|name| name.starts_with("http-")) {
            return;
        }
        let release = self.0.lock().expect("no panic").take();
        if let Some(release) = release {
            release.recv().expect_err("nothing is sent");
        }
    }
}

#[test]
fn other_threads_serve_health_checks_while_a_sync_hangs() {
    let (release, released) = mpsc::channel();
    let hang = Arc::new(Hang(Mutex::new(Some(released))));
    let node = TestNode::on(WatchedDisk::new(SimDisk::new(1), hang.clone()), 256 << 10);
    let server = Server::start(node.clone());
    // A server has one thread for each CPU, so with one CPU only a second server has another.
    let second = (std::thread::available_parallelism().expect("known").get() == 1).then(|| Server::start(node.clone()));
    // After a failure, this must be dropped before the node, which waits for the sync.
    let release = Box::new(release);

    let mut writer = server.connect();
    // The WAL's thread takes a write if it is busy, or if the last sync was slow.
    eventually(|| {
        writer.write_all(&request("PUT", PATH, &[TEXT], b"x")).expect("taken");
        writer.set_nonblocking(true).expect("set");
        eventually(|| hang.has_begun() || writer.peek(&mut [0]).is_ok());
        writer.set_nonblocking(false).expect("set");
        if hang.has_begun() {
            return true;
        }
        RawResponse::read(&mut writer, "PUT");
        false
    });

    let mut probe = second.as_ref().unwrap_or(&server).connect();
    let mut get = |target| {
        probe.write_all(&request("GET", target, &[], b"")).expect("taken");
        RawResponse::read(&mut probe, "GET").status
    };
    eventually(|| get("/readyz") == 503);
    assert_eq!(get("/healthz"), 200);
    drop(release);
    assert!(matches!(RawResponse::read(&mut writer, "PUT").status, 200 | 201));
}
