//! Tests that requests of a large account read little, and that no state of its index file changes a result.

use crate::support::{ManualClock, Server, batch, dependencies, options, put, write_of};
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_disk::watched::{Call, WatchedDisk, Watcher};
use highwater_disk::{Disk as _, SimDisk};
use highwater_host::{Action, Dependencies, Host, RecordWrite, files};
use highwater_pds::AccountId;
use highwater_repo::data::{Map, Value, encode};
use highwater_repo::{Cid, Tid, car};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const FILE: &str = "/data/pds/indexes/1";

#[derive(Default)]
struct BytesRead(AtomicU64);

impl Watcher for BytesRead {
    fn after(&self, call: Call, _: &Path, bytes: u64) {
        if call == Call::Read {
            self.0.fetch_add(bytes, Ordering::Relaxed);
        }
    }
}

fn watched(disk: &SimDisk, clock: &Arc<ManualClock>) -> (Server, Arc<BytesRead>) {
    let read = Arc::new(BytesRead::default());
    let watched = Arc::new(WatchedDisk::new(disk.clone(), read.clone()));
    let dependencies = Dependencies { disk: watched, ..dependencies(disk, clock, disk.operations()) };
    let (host, worker, boot) = Host::open(options(), dependencies).expect("it opens");
    read.0.store(0, Ordering::Relaxed);
    (Server { disk: disk.clone(), clock: Arc::clone(clock), host, worker: worker.into(), boot }, read)
}

fn follow(key: u64, subject: Option<u64>) -> RecordWrite {
    let record = subject.map(|subject| {
        let mut map = Map::new();
        map.insert("subject", Value::Text(format!("did:web:{subject}.example")));
        map.insert("padding", Value::Text("x".repeat(1_500)));
        encode(&Value::Map(map)).into()
    });
    let action = if record.is_some() { Action::Put } else { Action::Remove };
    RecordWrite {
        collection: "app.bsky.graph.follow".into(),
        ..write_of(action, &Tid::new(key, 0).to_string(), record)
    }
}

/// Follows a subject, and returns how many earlier follows that deleted.
fn follow_again(server: &mut Server, account: AccountId, key: u64, subject: u64) -> usize {
    let pending = server.host.write_unique(account, batch(vec![follow(key, Some(subject))]));
    server.settle(pending).expect("written").results.len() - 1
}

fn fill(server: &mut Server, account: AccountId, keys: std::ops::Range<u64>) {
    for first in keys.step_by(50) {
        server.write(account, (first..first + 50).map(|n| follow(n, Some(n))).collect());
    }
}

fn idle(server: &mut Server) {
    for _ in 0..3 {
        server.clock.advance(2_000);
        server.worker.run_once();
    }
}

fn index_file(server: &Server) -> Option<bytes::Bytes> {
    files::read(&server.disk, FILE.as_ref()).expect("read")
}

fn exported(host: &Host, account: AccountId) -> BTreeSet<Cid> {
    let mut export = host.export(account).expect("begun");
    let mut reader = car::Reader::new();
    while let Some(chunk) = export.chunk().expect("a chunk") {
        reader.push(&chunk);
    }
    std::iter::from_fn(|| reader.block().expect("a block")).map(|(cid, _)| cid).collect()
}

/// Regression: each of these read the whole repository, and 64 KiB or a WAL frame for every block of it.
#[test]
fn cold_requests_read_little() {
    for is_clean in [true, false] {
        let mut server = Server::standalone(1);
        let account = server.account();
        fill(&mut server, account, 0..1_000);
        idle(&mut server);
        let cid = server.put(account, "last", "text").results[0].cid.expect("a record");
        let Server { disk, clock, worker, host, .. } = server;
        drop(host);
        if is_clean {
            worker.stop().expect("stopped");
        } else {
            drop(worker);
            disk.crash_process();
        }
        let (mut server, read) = watched(&disk, &clock);
        assert_eq!(server.host.blocks(account, &[cid]).expect("read").len(), 1);
        assert_eq!(server.host.counts(account).expect("counted").records, 1_001);
        assert_eq!(follow_again(&mut server, account, 5_000, 7), 1);
        let bytes = read.0.swap(0, Ordering::Relaxed);
        assert!(bytes < 250_000, "{bytes} bytes of a repository of 1.7 MB");
        assert!(server.text(account, "last").is_some());
        assert!(read.0.load(Ordering::Relaxed) < 16_000, "a block is read without its neighbors");
    }
}

#[test]
fn results_match_a_model_whatever_happens_to_the_file() {
    let mut random = SplitMix::new(5);
    let mut server = Server::standalone(2);
    let account = server.account();
    fill(&mut server, account, 0..300);
    let mut model: BTreeMap<u64, u64> = (0..300).map(|n| (n, n)).collect();
    let mut ever = BTreeSet::new();
    for round in 0..21 {
        for _ in 0..2 {
            let mut writes = Vec::new();
            for _ in 0..60 {
                let key = random.next_u64() % 400;
                let subject = Some(random.next_u64() % 500).filter(|subject| *subject < 400);
                match subject {
                    Some(subject) => model.insert(key, subject),
                    None => model.remove(&key),
                };
                writes.push(follow(key, subject));
            }
            server.write(account, writes);
        }
        match round % 7 {
            0 | 3 => idle(&mut server),
            1 => server = server.crash(),
            2 | 5 => {
                idle(&mut server);
                server = server.restart();
                let length = index_file(&server).expect("a file").len() as u64;
                server.disk.flip_bit(FILE.as_ref(), random.next_u64() % length).expect("flipped");
            }
            4 => server.disk.remove(FILE.as_ref()).expect("removed"),
            _ => {}
        }
        let subject = *model.values().nth(round as usize * 9).expect("a subject");
        let duplicates = model.extract_if(.., |_, found| *found == subject).count();
        model.insert(1_000 + round, subject);
        assert_eq!(follow_again(&mut server, account, 1_000 + round, subject), duplicates, "round {round}");
        let counts = server.host.counts(account).expect("counted");
        let live = exported(&server.host, account);
        assert_eq!((counts.records, counts.blocks), (model.len() as u64, live.len() as u64), "round {round}");
        server.host.blocks(account, &Vec::from_iter(live.iter().copied())).expect("every live block is served");
        for dead in ever.difference(&live).take(8) {
            assert!(server.host.blocks(account, &[*dead]).is_err(), "round {round}");
        }
        ever = live;
    }
    assert!(server.host.state(|state| state.accounts[&account].blocks.front) > 0, "it was compacted");
}

#[test]
fn file_of_another_history_is_replaced() {
    let [other, mut server] = [0..200, 1_000..1_300].map(|keys| {
        let mut server = Server::standalone(3);
        let account = server.account();
        fill(&mut server, account, keys);
        server.restart()
    });
    let own = index_file(&server);
    files::replace(&server.disk, FILE.as_ref(), &index_file(&other).expect("a file")).expect("written");
    assert_eq!(server.host.counts(AccountId(1)).expect("counted").records, 300);
    idle(&mut server);
    assert_eq!(index_file(&server), own);
}

#[test]
fn file_follows_a_busy_account_and_ends_with_it() {
    let mut server = Server::standalone(4);
    let account = server.account();
    fill(&mut server, account, 0..200);
    for second in 0..40 {
        server.clock.advance(1_000);
        server.write(account, vec![put("busy", &second.to_string())]);
    }
    assert!(index_file(&server).is_some());
    let erasing = server.host.change(account, highwater_host::Change::Erase);
    server.settle(erasing).expect("erased");
    idle(&mut server);
    assert!(index_file(&server).is_none());
}

#[test]
fn recent_records_span_the_file_and_end_at_a_compaction() {
    let mut server = Server::standalone(5);
    let account = server.account();
    fill(&mut server, account, 0..200);
    let rev = server.host.head(account).expect("a head").rev;
    server.put(account, "z", "in the file");
    let mut server = server.restart();
    assert!(index_file(&server).is_some());
    server.put(account, "a", "after the file");
    server.put(account, "m", "over the limit");
    let recent = server.host.records_since(account, rev, 2).expect("read").expect("stored commits");
    assert_eq!(Vec::from_iter(recent.iter().map(|one| &one.path)), ["app.example.note/z", "app.example.note/a"]);
    fill(&mut server, account, 200..800);
    idle(&mut server);
    assert_eq!(server.host.records_since(account, rev, 2).expect("read"), None);
}
