//! Tests the index lookups for a stream whose list of chunks is larger than the metadata cache.

use crate::harness::{Host, delete};
use bytes::Bytes;
use highwater_base::{Digest, GroupId, Offset};
use highwater_node::shard::{Answer, Input};
use highwater_node::{Config, HotStatus};
use highwater_stream::Operation;
use highwater_stream::chunk::{Change, Publish};

const CHUNKS: u128 = 8_192;
const BUDGET: u64 = 256 << 10;
const PATH: &str = "catalog";

fn operation(change: Change) -> Operation {
    Operation::Chunks { incarnation: None, change: Box::new(change), body: Bytes::from_static(b"x") }
}

fn cache(host: &mut Host) -> HotStatus {
    host.node().core().status()[0].hot
}

fn checkpoint(host: &mut Host) {
    let token = host.token();
    assert!(host.request(token, Input::Pin { token, group: GroupId(0) }).is_none());
    host.node().checkpoint();
    assert!(matches!(host.answer(token), Some(Answer::Pin(Ok(_)))));
    // Each request lets eviction take a step.
    for _ in 0..50 {
        host.head(PATH).ok();
    }
}

fn host_with_chunks() -> Host {
    let config = Config { groups: 1, hot_metadata_bytes: BUDGET, wal_segment_bytes: 4 << 20, ..Config::new("/data") };
    let mut host = Host::with(1, config);
    host.open().expect("opens");
    host.create(PATH);
    for first in (0..CHUNKS).step_by(512) {
        let mut inputs = Vec::new();
        for number in first..first + 512 {
            let put = Change::Put { id: number.to_le_bytes(), object: host.new_incarnation() };
            inputs.push(host.proposal(PATH, operation(put)).1);
        }
        host.node().turn(inputs);
        host.node().sync();
    }
    checkpoint(&mut host);
    host
}

fn lookups(host: &mut Host, operation: Operation) -> u64 {
    let before = cache(host).loads;
    host.write_ok(PATH, operation);
    cache(host).loads - before
}

#[test]
fn commands_load_only_the_chunks_that_they_free() {
    let mut host = host_with_chunks();
    let publish = Publish {
        offset: Offset(0),
        digest: Digest::of(b"x"),
        replaces: None,
        object: host.new_incarnation(),
        chunks: (100..CHUNKS).map(u128::to_le_bytes).collect(),
    };
    assert_eq!(lookups(&mut host, operation(Change::Publish(publish))), 1);
    let incarnation = host.head(PATH).expect("exists").incarnation;
    assert_eq!(lookups(&mut host, Operation::DiscardParts { incarnation: None }), 0);
    assert_eq!(lookups(&mut host, Operation::Expire { incarnation }), 0);
    host.power_off();
    host.open().expect("the WAL replays");
    checkpoint(&mut host);
    host.power_off();
    host.open().expect("the parts and the stream agree");
}

/// A lookup takes 1,024 keys, and over a quarter of the chunks are in memory.
#[test]
fn waiting_command_keeps_what_is_in_memory() {
    let mut host = host_with_chunks();
    assert_eq!(lookups(&mut host, delete()), 6);
}

#[test]
fn large_stream_stays_in_memory_until_it_is_idle() {
    let mut host = host_with_chunks();
    let before = cache(&mut host).loads;
    for _ in 0..10 {
        host.pass(2_000);
        host.head(PATH).expect("exists");
    }
    assert_eq!(cache(&mut host).loads, before, "every request loaded the whole list of chunks");
    host.pass(20_000);
    assert!(cache(&mut host).bytes <= BUDGET, "{:?}", cache(&mut host));
}
