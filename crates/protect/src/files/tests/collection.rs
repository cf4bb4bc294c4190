//! Interleaves uploads, cuts, collections and takeovers, on the real bucket protocol.

use super::program::name;
use crate::error::Result;
use crate::files::catalog::{Catalog, Change, Claim, Cut};
use crate::files::entry::{Attributes, Chunk, Content, Entry, hash};
use crate::files::last_commits::LastCommits;
use crate::files::local::install::Install;
use crate::files::provisional::Unsent;
use crate::files::store::collection::{Collection, Folded};
use crate::files::store::reader::{Store, is_damage};
use crate::files::store::writer::{Lease, Writer};
use highwater_base::planted::{Bug, plant};
use highwater_bucket::Standalone;
use highwater_client::backend::{Backend, Transport};
use highwater_objects::memory::{Conditions, MemoryStore};
use highwater_sqlite::capture::{CatalogStream, Options};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

const SEEDS: u64 = 25;
const STEPS: u64 = 60;
const WINDOW_MS: u64 = 5;

pub(super) fn new_bucket(seed: u64) -> Arc<MemoryStore> {
    Arc::new(MemoryStore::new(seed, Conditions::Enforced))
}

/// Another process. Its requests go to the bucket, so the URL is never used.
fn open(bucket: &Arc<MemoryStore>) -> Result<Store> {
    open_over(backend(bucket))
}

pub(super) fn backend(bucket: &Arc<MemoryStore>) -> Arc<dyn Backend> {
    Standalone::new(bucket.clone(), "app", bucket.draw()).backend()
}

pub(super) fn open_over(backend: Arc<dyn Backend>) -> Result<Store> {
    static UNUSED: LazyLock<CatalogStream> = LazyLock::new(|| {
        CatalogStream::new("http://127.0.0.1:1/v1/stream/unused", &Options::default()).expect("a URL")
    });
    let remote = UNUSED.over(UNUSED.stream().clone().with_backend(backend, Transport::bucket(Duration::ZERO)));
    Ok(Store::new(remote.clone(), remote.create()?.incarnation))
}

struct Process {
    writer: Writer,
    uploads: Vec<(Arc<Lease>, Chunk)>,
    folded: Option<Folded>,
    collection: Option<Collection>,
}

impl Process {
    fn start(bucket: &Arc<MemoryStore>) -> Result<Self> {
        let writer = Writer::claim(open(bucket)?, bucket.draw(), Claim::default(), None)?;
        writer.rely_on(&writer.store.load()?.catalog);
        Ok(Self { writer, uploads: Vec::new(), folded: None, collection: None })
    }
}

fn entry(content: Content) -> Entry {
    Entry { attributes: Attributes { mode: 0o700, ..Attributes::default() }, content }
}

pub(super) fn put(file: u64, chunk: Chunk, time_ms: u64) -> Cut {
    let changes = vec![Change::Put(name(file.to_string()), entry(Content::Chunks([chunk].into())))];
    Cut { since_ms: time_ms, time_ms, stored_ms: time_ms, changes }
}

pub(super) fn count_chunks(bucket: &MemoryStore) -> usize {
    bucket.contents().keys().filter(|name| name.contains("/chunk/")).count()
}

fn simulate(seed: u64) -> Result<()> {
    let bucket = new_bucket(seed);
    let mut process = Process::start(&bucket)?;
    let mut model = Catalog::default();
    let mut states = BTreeMap::new();
    for now_ms in WINDOW_MS..STEPS {
        let Process { writer, uploads, folded, collection } = &mut process;
        match (bucket.below(16), collection.is_some()) {
            (0..=4, _) => {
                let lease = writer.lease();
                // The longer ones are compressed.
                let bytes = vec![1; 1 << bucket.below(8)];
                uploads.push((lease.clone(), writer.put_contents(&lease, hash(&bytes), &bytes)?[0]));
            }
            (5..=10, _) if !uploads.is_empty() => {
                let (_lease, chunk) = uploads.remove(0);
                let cut = put(bucket.below(2), chunk, now_ms);
                model.apply(&cut);
                writer.append(&[cut])?;
            }
            (11, _) => {
                let fenced = std::mem::replace(&mut process, Process::start(&bucket)?);
                assert!(fenced.collection.is_none_or(|it| it.publish(&fenced.writer).is_err()));
                assert!(fenced.writer.append(&[Cut::default()]).is_err_and(|error| error.is_fenced()));
            }
            (_, false) => match folded.take() {
                None => *folded = Some(Folded::new(writer, &writer.store.manifest()?.oldest, now_ms - WINDOW_MS)?),
                Some(folded) => *collection = Some(folded.finish(writer, now_ms)?),
            },
            (_, true) => collection.take().expect("it is prepared").publish(writer)?,
        }
        states.insert(now_ms, model.entries.clone());
        let reader = open(&bucket)?;
        for time_ms in [now_ms, (now_ms - WINDOW_MS).max(WINDOW_MS)] {
            let restored = reader.load_at(time_ms)?.map(|past| past.catalog).unwrap_or_default();
            assert_eq!(restored.entries, states[&time_ms], "seed {seed}");
            restored.chunks().try_for_each(|chunk| reader.contents(chunk).map(drop))?;
        }
    }
    let writer = Process::start(&bucket)?.writer;
    Collection::prepare(&writer, STEPS, STEPS)?.publish(&writer)?;
    assert!((1..=3).contains(&count_chunks(&bucket)), "seed {seed}: only two files and one image stay");
    Ok(())
}

#[test]
fn every_state_of_the_window_keeps_its_chunks() {
    for seed in 0..SEEDS {
        assert_eq!(simulate(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn finds_the_removal_of_each_rule_of_a_collection() {
    for bug in [Bug::FilesCollectUploads, Bug::FilesCollectLateCuts, Bug::FilesReuseCollected] {
        plant(Some(bug));
        let is_found = (0..4 * SEEDS).any(|seed| simulate(seed).is_err_and(|error| is_damage(&error)));
        plant(None);
        assert!(is_found, "{bug:?} was not found");
    }
}

#[test]
fn chunks_outlive_the_loss_of_their_snapshot() {
    let bucket = new_bucket(1);
    let writer = Process::start(&bucket).unwrap().writer;
    let chunk = writer.put_contents(&writer.lease(), hash(b"kept"), b"kept").unwrap()[0];
    writer.append(&[put(0, chunk, 1)]).unwrap();
    Collection::prepare(&writer, 0, 2).unwrap().publish(&writer).unwrap();
    let catalog = writer.store.load().unwrap().catalog;
    assert_eq!(bucket.contents().extract_if(.., |name, _| name.contains("/snap/")).count(), 1);
    assert_eq!(open(&bucket).unwrap().chunk(chunk.id).unwrap(), "kept");

    let writer = Writer::claim(open(&bucket).unwrap(), 2, catalog.claim, None).unwrap();
    Collection::repair(&writer, &catalog, 0, 3).unwrap().publish(&writer).unwrap();
    let reader = open(&bucket).unwrap();
    assert_eq!(reader.load().unwrap().catalog.entries, catalog.entries);
    assert_eq!(reader.chunk(chunk.id).unwrap(), "kept");
}

#[test]
fn the_last_whole_state_outlives_the_window_until_there_is_a_newer_one() {
    let bucket = new_bucket(1);
    let write_and_collect = |time_ms: u64, mark: Option<Change>| {
        let (writer, bytes) = (Process::start(&bucket).unwrap().writer, [time_ms as u8]);
        let mut cut = put(0, writer.put_contents(&writer.lease(), hash(&bytes), &bytes).unwrap()[0], time_ms);
        cut.since_ms -= 1;
        cut.changes.extend(mark);
        writer.append(&[cut]).unwrap();
        Collection::prepare(&writer, time_ms + 1, time_ms).unwrap().publish(&writer).unwrap();
        open(&bucket).unwrap()
    };
    let whole = write_and_collect(10, None).load().unwrap().catalog;
    write_and_collect(20, Some(Change::Pending(name("large"))));
    let reader = write_and_collect(30, None);
    assert_eq!(reader.load().unwrap().catalog.whole_time_ms(30), Some(19));
    let past = reader.load_at(19).unwrap().unwrap().catalog;
    assert_eq!((&past.entries, past.pending.len()), (&whole.entries, 0));
    assert_eq!(reader.contents(past.chunks().next().unwrap()).unwrap()[..], [10]);
    assert!(reader.load_at(25).is_err());
    assert_eq!(count_chunks(&bucket), 3, "two versions and the image");

    assert!(write_and_collect(40, Some(Change::Remove(name("large")))).load_at(19).is_err());
    assert_eq!(count_chunks(&bucket), 2);
}

#[test]
fn the_versions_before_a_provisional_cut_outlive_the_window_until_it_is_confirmed() {
    let bucket = new_bucket(1);
    let write_and_collect = |time_ms: u64, first: Vec<Change>| {
        let (writer, bytes) = (Process::start(&bucket).unwrap().writer, [time_ms as u8]);
        let mut cut = put(0, writer.put_contents(&writer.lease(), hash(&bytes), &bytes).unwrap()[0], time_ms);
        cut.changes.splice(..0, first);
        writer.append(&[cut]).unwrap();
        Collection::prepare(&writer, time_ms + 1, time_ms).unwrap().publish(&writer).unwrap();
    };
    let restored = |commit: u64, time_ms: u64| {
        let (reader, mut last) = (open(&bucket).unwrap(), LastCommits::default());
        let mut catalog = reader.load().unwrap().catalog;
        last.add("app.db", commit, Some(time_ms));
        catalog.resolve(&last, 100).inspect(|resolution| catalog.apply(&resolution.cut));
        reader.contents(&catalog.entries[&name("0")].content.chunks()[0]).unwrap()[0]
    };
    let awaiting = |since_ms, needed| {
        vec![Change::Provisional(since_ms), Change::Awaits(Unsent { database: name("app.db"), stored: 2, needed })]
    };
    write_and_collect(10, Vec::new());
    write_and_collect(20, awaiting(15, 3));
    write_and_collect(30, awaiting(25, 5));
    assert_eq!([restored(2, 15), restored(3, 20), restored(5, 30)], [10, 20, 30]);
    assert_eq!(restored(4, 28), 30, "a commit that may depend on the cut keeps it");
    assert_eq!(restored(1, 5), 30, "damage to the database costs no file");

    write_and_collect(40, vec![Change::Confirm(0)]);
    assert_eq!((restored(2, 15), count_chunks(&bucket)), (40, 2));
}

#[test]
fn a_restore_writes_through_no_link() {
    let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    std::os::unix::fs::symlink(outside.path(), root.path().join("local")).unwrap();
    std::os::unix::fs::symlink(outside.path().join("file"), root.path().join("dangling")).unwrap();
    let link = entry(Content::Link(outside.path().as_os_str().as_encoded_bytes().into()));
    let file = entry(Content::Inline([1].into()));
    let names = ["stored", "stored/link", "stored/file", "local/file", "dangling"].map(name);
    let missing = names.iter().zip([&link, &link, &file, &file, &file]).collect();
    let store = open(&new_bucket(1)).unwrap();
    let failures = Install::new(root.path(), 1).run(&store, &Options::default(), missing, Vec::new()).unwrap();
    assert_eq!(Vec::from_iter(failures.into_keys()), ["dangling", "local/file", "stored"].map(name));
    assert_eq!(outside.path().read_dir().unwrap().count(), 0);
}
