//! The owner's background work and short runs, in simulated time.

use super::provider::{Conditions, Provider, finish};
use crate::Standalone;
use crate::protocol::{KeepLimits, Log, PackLimits};
use futures_util::FutureExt as _;
use highwater_base::{Incarnation, Offset};
use highwater_client::backend::{Backend, Owner};
use highwater_client::{Append, Create, From, Key, Read};
use highwater_objects::memory::MemoryStore;
use std::sync::{Arc, Mutex};

const DAY_MS: u64 = 24 * 3_600_000;
const CHUNK: [u8; 16] = [7; 16];

fn start(store: &Arc<MemoryStore>) -> (Standalone, Incarnation) {
    let process = Standalone::new(store.clone(), "app", store.draw());
    process.backend().create(&Create { content_type: "test", expiry: None, close: false, body: None }).done().unwrap();
    let incarnation = process.backend().head(None).done().unwrap().head.incarnation;
    (process, incarnation)
}

fn append(backend: &dyn Backend, epoch_and_seq: Option<(u64, u64)>, body: &[u8]) {
    let head = backend.head(None).done().unwrap().head;
    let key = epoch_and_seq.map(|(epoch, seq)| Key { id: String::new(), epoch, seq });
    let append = Append { body, content_type: "test", incarnation: Some(head.incarnation), key, close: false };
    backend.append(&append, Some(head.next)).done().unwrap();
}

fn take_snapshot(backend: &dyn Backend, owner: Owner) {
    let state = backend.head(None).done().unwrap();
    if !backend.chunk_ids(owner.incarnation).done().unwrap().contains(&CHUNK) {
        backend.put_chunk(owner, CHUNK, b"pages").done().unwrap();
    }
    let replaces = state.snapshot.map(|(_, digest)| digest);
    backend.publish_manifest(owner, state.head.next, replaces, &[CHUNK], b"manifest").done().unwrap();
}

#[test]
fn each_lost_object_is_found_after_a_start_or_within_a_day_and_is_repaired() {
    for folder in ["/pack/", "/log/", "/chunk/", "/snap/"] {
        for restarts in [false, true] {
            let store = Arc::new(MemoryStore::new(1, Conditions::Enforced));
            let (mut process, incarnation) = start(&store);
            let mut owner = Owner { incarnation, epoch: Some(1) };
            append(&*process.backend(), Some((1, 0)), b"claim");
            take_snapshot(&*process.backend(), owner);
            for seq in 1..260 {
                append(&*process.backend(), Some((1, seq)), b"commit");
            }
            process.keep_up(0);
            process.keep_up(10_000);
            assert!(!process.backend().needs_repair());

            let lost = store.contents().keys().find(|name| name.contains(folder)).unwrap().clone();
            store.contents().remove(&lost);
            if restarts {
                process = start(&store).0;
                owner.epoch = Some(2);
                append(&*process.backend(), Some((2, 0)), b"again");
                process.keep_up(0);
            } else {
                store.take_requests();
                process.keep_up(DAY_MS - 1);
                assert_eq!(store.take_requests(), 0);
                process.keep_up(DAY_MS);
            }
            assert!(process.backend().needs_repair(), "{lost}");
            take_snapshot(&*process.backend(), owner);
            assert!(!process.backend().needs_repair(), "{lost}");
            process.keep_up(2 * DAY_MS);
            assert!(!process.backend().needs_repair(), "{lost}");
            assert_eq!(start(&store).0.backend().chunk(incarnation, CHUNK).done().unwrap(), "pages");
        }
    }
}

#[test]
fn stream_without_an_owner_levels_off_and_is_read_at_once() {
    let store = Arc::new(MemoryStore::new(1, Conditions::Enforced));
    for line in 0..=255 {
        append(&*start(&store).0.backend(), None, &[line]);
        assert!(store.contents().len() <= 34, "after {line} starts");
    }
    let read =
        Read { from: From::At(Offset(5)), bytes_max: Some(1_000), leader: true, incarnation: None, wait_ms: None };
    assert_eq!(start(&store).0.backend().read(&read).done().unwrap().body, Vec::from_iter(5..=255));
}

#[test]
fn paused_append_without_an_owner_is_not_lost_below_a_pack() {
    const LIMITS: PackLimits =
        PackLimits { slots: 9, bytes: 100, packs: 1, extended_bytes: 100, keep: KeepLimits::DEFAULT };
    for polls in 0.. {
        let provider = Provider::new(1, Conditions::Enforced);
        let (own, other) = (Mutex::default(), Mutex::default());
        finish(provider.run(&other, async |log| log.create("test").await)).unwrap();
        let mut paused = provider.run(&own, async |log| log.append_unowned(b"a").await).boxed_local();
        if (0..polls).any(|_| paused.as_mut().now_or_never().is_some()) {
            break;
        }
        let overtake = async |log: &Log<'_>| log.append_unowned(b"b").await.and(log.pack(0, LIMITS).await);
        finish(provider.run(&other, overtake)).unwrap();
        let end = finish(paused).unwrap();
        assert_eq!(
            finish(provider.run(&other, async |log| log.read(end - 1, 1).await)).unwrap().bytes,
            b"a",
            "{polls}"
        );
    }
}
