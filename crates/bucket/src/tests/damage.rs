//! Missing and corrupt objects, unsafe providers, keys, and the lifecycle of a stream.

use super::provider::{Conditions, PREFIX, Provider, finish};
use crate::error::{Error, Result};
use crate::format::{Root, Snapshot};
use crate::probe::{VersionForm, probe, remove_probe};
use crate::protocol::{End, KeepLimits, Log, Manifest, Memory, PackLimits};
use highwater_base::planted::{Bug, plant};
use highwater_objects::Fault;
use highwater_objects::seal::{Key, Sealer};
use std::sync::Mutex;

const RECORDS: [&[u8]; 5] = [b"claim", b"packed", b"first", b"second", b"last"];
const CHUNK: [u8; 16] = [7; 16];
const CHUNK_BYTES: &[u8] = b"pages of the database";

fn sealer(key: Option<u8>) -> Sealer {
    Sealer::new(key.map(|byte| Key::new(&[byte; 32]).unwrap()))
}

/// Runs an operation in a new process.
fn run<T>(provider: &Provider, operation: impl AsyncFnOnce(&Log<'_>) -> Result<T>) -> Result<T> {
    finish(provider.run(&Mutex::default(), operation))
}

/// A stream with a pack, three slots, a snapshot and a recorded end. Also returns its owner's memory.
fn filled(key: Option<u8>) -> (Provider, Mutex<Memory>) {
    let mut provider = Provider::new(1, Conditions::Enforced);
    provider.sealer = sealer(key);
    let memory = Mutex::<Memory>::default();
    let fill = async |log: &Log<'_>| {
        log.create("test").await?;
        log.claim(1, RECORDS[0]).await?;
        let mut end = RECORDS[0].len() as u64;
        for record in &RECORDS[1..] {
            log.append(1, end, record).await?;
            end += record.len() as u64;
        }
        log.pack(1, PackLimits { slots: 2, bytes: 100, packs: 1, extended_bytes: 0, keep: KeepLimits::DEFAULT })
            .await?;
        log.put_chunk(1, CHUNK, CHUNK_BYTES).await?;
        log.publish(1, &Manifest { offset: end, replaces: None, chunks: &[CHUNK], bytes: b"manifest" }).await?;
        let written = log.memory.lock().unwrap().unrecorded_end().unwrap();
        log.record_end(written).await
    };
    finish(provider.run(&memory, fill)).unwrap();
    (provider, memory)
}

async fn read_all(log: &Log<'_>) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let piece = log.read(bytes.len() as u64, 100).await?;
        bytes.extend(piece.bytes);
        if piece.is_at_end {
            log.manifest().await?;
            assert_eq!(log.chunk(CHUNK).await?, CHUNK_BYTES);
            return Ok(bytes);
        }
    }
}

fn names(provider: &Provider) -> Vec<String> {
    provider.store.contents().keys().cloned().collect()
}

#[test]
fn every_missing_or_corrupt_object_is_named_and_never_the_end() {
    let (provider, _) = filled(None);
    assert_eq!(run(&provider, read_all).unwrap(), RECORDS.concat());
    let intact = provider.store.contents().clone();
    assert_eq!(intact.len(), 7);
    for (name, bytes) in &intact {
        let flipped = Vec::from_iter(bytes.iter().enumerate().map(|(at, byte)| byte ^ u8::from(at == 36)));
        for damaged in [None, Some(Vec::new()), Some(bytes[..bytes.len() - 1].to_vec()), Some(flipped)] {
            let mut objects = intact.clone();
            objects.remove(name);
            objects.extend(damaged.clone().map(|bytes| (name.clone(), bytes)));
            *provider.store.contents() = objects;
            let error = run(&provider, read_all).unwrap_err().to_string();
            let relative = name.strip_prefix(&format!("{PREFIX}/")).unwrap();
            // Only the listing knows a pack's name.
            let named = relative.split_inclusive("/pack").next().unwrap();
            assert!(error.contains(named), "{name}, {damaged:?}: {error}");
        }
    }
}

#[test]
fn taking_a_gap_for_the_end_is_noticed() {
    let (provider, _) = filled(None);
    let middle = names(&provider).into_iter().filter(|name| name.contains("/log/")).nth(1).unwrap();
    provider.store.contents().remove(&middle);
    assert!(matches!(run(&provider, read_all), Err(Error::Missing(_))));
    plant(Some(Bug::BucketEndsAtGap));
    let read = run(&provider, read_all);
    plant(None);
    assert_eq!(read.unwrap(), RECORDS[..3].concat());
}

#[test]
fn probe_accepts_only_a_provider_that_enforces_conditions() {
    use Conditions::{Enforced, IgnoresAbsent, IgnoresVersion, NotAtomic, NotImplemented, RejectsEveryVersion};
    for conditions in [Enforced, IgnoresAbsent, IgnoresVersion, RejectsEveryVersion, NotAtomic, NotImplemented] {
        let provider = Provider::new(1, conditions);
        let result = finish(probe(&&provider.store, "probe"));
        assert_eq!(matches!(result, Err(Fault::Unsupported(_))), conditions != Enforced, "{conditions:?}");
        finish(remove_probe(&&provider.store, &["probe".to_owned()])).unwrap();
        assert_eq!(names(&provider), [""; 0]);
    }
    assert_eq!(finish(probe(&&Provider::new(1, Conditions::Unquoted).store, "probe")), Ok(VersionForm::Unquoted));
    for seed in 0..200 {
        let provider = Provider::new(seed, Enforced);
        provider.store.set_fault_percent(10);
        assert!(!matches!(finish(probe(&&provider.store, "probe")), Err(Fault::Unsupported(_))), "seed {seed}");
    }
}

#[test]
fn key_hides_contents_and_names_and_a_wrong_one_is_named() {
    let (mut provider, _) = filled(Some(1));
    assert_eq!(run(&provider, read_all).unwrap(), RECORDS.concat());
    for bytes in provider.store.contents().values() {
        for secret in RECORDS.into_iter().chain([CHUNK_BYTES, b"manifest", b"epoch"]) {
            assert!(!bytes.windows(secret.len()).any(|window| window == secret));
        }
    }
    let chunk = |provider| names(provider).into_iter().find(|name| name.contains("/chunk/")).unwrap();
    let (mut plain, _) = filled(None);
    assert_ne!(chunk(&provider).rsplit('/').next(), chunk(&plain).rsplit('/').next());
    for (key, error) in [(None, Error::KeyNeeded), (Some(2), Error::WrongKey)] {
        provider.sealer = sealer(key);
        assert_eq!(run(&provider, async |log| log.create("test").await), Err(error));
    }
    plain.sealer = sealer(Some(1));
    assert_eq!(run(&plain, read_all), Err(Error::NotEncrypted));
}

#[test]
fn owner_confirms_nothing_after_its_stream_is_closed_deleted_or_emptied() {
    let end = RECORDS.concat().len() as u64;
    let append = |provider: &Provider, owner: &Mutex<Memory>| {
        finish(provider.run(owner, async |log| log.append(1, end, b"late").await)).unwrap_err()
    };
    let (provider, owner) = filled(None);
    assert_eq!(run(&provider, async |log| log.close().await), Ok(end));
    assert_eq!(append(&provider, &owner), Error::Closed);
    assert_eq!(run(&provider, async |log| log.claim(2, b"claim").await).unwrap_err(), Error::Closed);

    let (mut provider, owner) = filled(Some(1));
    run(&provider, async |log| log.delete().await).unwrap();
    assert_eq!(names(&provider), [format!("{PREFIX}/root")]);
    assert_eq!(append(&provider, &Mutex::new(owner.lock().unwrap().clone())), Error::NotFound);
    provider.sealer = sealer(Some(2));
    assert_eq!(run(&provider, async |log| log.search().await), Ok(Vec::new()));
    provider.sealer = sealer(Some(1));
    run(&provider, async |log| log.create("test").await).unwrap();
    assert_eq!(names(&provider).len(), 1, "the late slot is gone");
    assert_eq!(append(&provider, &owner), Error::Replaced);

    let (provider, owner) = filled(None);
    provider.store.contents().clear();
    assert_eq!(append(&provider, &owner), Error::RootMissing);
}

#[test]
fn idle_owner_checks_its_stream_with_two_requests() {
    let (provider, owner) = filled(None);
    provider.store.take_requests();
    assert_eq!(finish(provider.run(&owner, async |log| log.head().await)).unwrap().1, RECORDS.concat().len() as u64);
    assert_eq!(provider.store.take_requests(), 2);
}

#[test]
fn retention_leaves_only_the_snapshot() {
    let (provider, owner) = filled(None);
    let end = RECORDS.concat().len() as u64;
    assert_eq!(finish(provider.run(&owner, async |log| log.retain(1, end + 1).await)), Err(Error::SnapshotChanged));
    finish(provider.run(&owner, async |log| log.retain(1, end).await)).unwrap();
    assert_eq!(names(&provider).len(), 3);
    assert_eq!(run(&provider, read_all), Err(Error::Retained(end)));
    assert!(run(&provider, async |log| log.read(end, 1).await).unwrap().is_at_end);
}

#[test]
fn objects_of_format_version_1_decode() {
    let stored = include_bytes!("../../golden/root-1.json");
    let root = Root::decode(stored).unwrap();
    assert_eq!((root.epoch, root.packed, root.retained, root.end, root.generation), (3, 4096, 1024, 5000, 2));
    assert_eq!(root.encode(), stored);
    let later = String::from_utf8_lossy(stored).replace("\"version\":1", "\"version\":3");
    assert_eq!(Root::decode(later.as_bytes()), Err(Error::Version(3)));
    let snapshot = Snapshot::decode(include_bytes!("../../golden/snapshot-1.bin")).unwrap();
    assert_eq!(
        (Vec::from_iter(snapshot.chunks), &snapshot.manifest[..]),
        (vec![([1; 16], 0), ([2; 16], 1)], &b"manifest"[..])
    );
}

#[test]
fn owner_confirms_nothing_in_a_bucket_that_was_rolled_back_and_claimed_again() {
    let (provider, _) = filled(None);
    let (earlier, owner) = (provider.store.contents().clone(), Mutex::default());
    let start = finish(provider.run(&owner, async |log| log.claim(2, b"one").await)).unwrap().start;
    *provider.store.contents() = earlier;
    run(&provider, async |log| log.claim(2, b"other").await).unwrap();
    assert_eq!(
        finish(provider.run(&owner, async |log| log.append(2, start + 3, b"late").await)).unwrap_err(),
        Error::WentBack
    );
    assert_eq!(run(&provider, read_all).unwrap(), [&RECORDS.concat()[..], b"other"].concat());
}

#[test]
fn owner_finds_a_lost_slot_and_packs_past_it_once_a_snapshot_covers_it() {
    const LIMITS: PackLimits =
        PackLimits { slots: 10, bytes: 100, packs: 1, extended_bytes: 0, keep: KeepLimits::DEFAULT };
    let (provider, owner) = filled(None);
    let lost = RECORDS.concat().len() as u64;
    let repair = async |log: &Log<'_>| {
        let needs_repair = || log.memory.lock().unwrap().needs_repair();
        log.append(1, lost, b"lost").await?;
        log.append(1, lost + 4, b"kept").await?;
        provider.store.contents().retain(|name, _| !name.ends_with(&format!("log/{lost:016x}")));
        let written = log.memory.lock().unwrap().unrecorded_end().unwrap();
        log.check_slots(written).await?;
        assert!(needs_repair());
        log.pack(1, LIMITS).await?;
        assert!(matches!(log.pack(1, LIMITS).await, Err(Error::Missing(_))));
        let replaces = log.head().await?.0.snapshot_digest();
        log.publish(1, &Manifest { offset: written.offset, replaces, chunks: &[], bytes: b"later" }).await?;
        assert!(!needs_repair());
        log.pack(1, LIMITS).await?;
        log.pack(1, LIMITS).await?;
        log.read(lost + 4, 100).await
    };
    assert_eq!(finish(provider.run(&owner, repair)).unwrap().bytes, b"kept");
    assert!(names(&provider).iter().all(|name| !name.contains("/log/")));
}

/// Readers found an end below the snapshot, and so could not use it.
#[test]
fn repair_of_a_lost_last_slot_keeps_the_end() {
    let (provider, owner) = filled(None);
    let lost = RECORDS.concat().len() as u64;
    let repair = async |log: &Log<'_>| {
        log.append(1, lost, b"lost").await?;
        provider.store.contents().retain(|name, _| !name.ends_with(&format!("log/{lost:016x}")));
        let written = log.memory.lock().unwrap().unrecorded_end().unwrap();
        log.check_slots(written).await?;
        let replaces = log.head().await?.0.snapshot_digest();
        log.publish(1, &Manifest { offset: written.offset, replaces, chunks: &[], bytes: b"later" }).await?;
        Ok(log.memory.lock().unwrap().needs_repair())
    };
    assert!(!finish(provider.run(&owner, repair)).unwrap());
    assert_eq!(run(&provider, async |log| log.head().await).unwrap().1, lost + 4);
}

#[test]
fn only_a_stream_without_its_root_is_abandoned_and_its_objects_stay() {
    let (provider, _) = filled(Some(1));
    let before = names(&provider);
    assert_eq!(run(&provider, async |log| log.abandon_if_root_is_lost().await), Ok(false));
    provider.store.contents().remove("app/root");
    assert_eq!(run(&provider, async |log| log.abandon_if_root_is_lost().await), Ok(true));
    run(&provider, async |log| log.create("test").await).unwrap();
    assert_eq!(run(&provider, async |log| log.head().await).unwrap().1, 0);
    assert_eq!(names(&provider), before);
}

#[test]
fn a_rebuilt_root_keeps_the_history_fences_the_owner_and_asks_for_a_snapshot_only_without_the_first_bytes() {
    for has_first_bytes in [true, false] {
        let (mut provider, owner) = filled(Some(1));
        let end = RECORDS.concat().len() as u64;
        assert_eq!(run(&provider, async |log| log.rebuild_root("test").await), Ok(false));
        provider.store.contents().retain(|name, _| name != "app/root" && (has_first_bytes || !name.contains("/pack/")));
        for (key, is_rebuilt) in [(None, false), (Some(2), false), (Some(1), true)] {
            provider.sealer = sealer(key);
            assert_eq!(run(&provider, async |log| log.rebuild_root("test").await), Ok(is_rebuilt));
        }
        assert!(finish(provider.run(&owner, async |log| log.append(1, end, b"late").await)).is_err());
        let take_over = async |log: &Log<'_>| {
            let epoch = log.head().await?.0.epoch + 1;
            let offset = log.claim(epoch, b"next").await?.start + 4;
            log.audit(End { epoch, offset }).await?;
            assert_eq!(log.chunk(CHUNK).await?, CHUNK_BYTES);
            Ok(log.memory.lock().unwrap().needs_repair())
        };
        assert_eq!(run(&provider, take_over), Ok(!has_first_bytes));
        assert_eq!(run(&provider, async |log| log.read(0, 5).await).is_ok(), has_first_bytes);
    }
}

/// A claim skips two requests if the stream ends where it was last seen to.
#[test]
fn claim_does_not_take_the_name_of_a_slot_that_was_lost_since_its_last_read() {
    let (provider, owner) = filled(None);
    let successor = Mutex::default();
    let (root, seen) = finish(provider.run(&successor, async |log| log.head().await)).unwrap();
    for start in [seen, seen + 4] {
        finish(provider.run(&owner, async |log| log.append(1, start, b"more").await)).unwrap();
    }
    provider.store.contents().remove(&format!("{PREFIX}/{}", root.slot(seen))).unwrap();
    let claimed = finish(provider.run(&successor, async |log| log.claim(2, b"next").await)).unwrap();
    assert_eq!(claimed.start, seen + 8);
    assert!(successor.lock().unwrap().needs_repair());
}

#[test]
fn writers_without_an_epoch_get_past_an_outdated_end() {
    let provider = Provider::new(1, Conditions::Enforced);
    run(&provider, async |log| log.create("test").await).unwrap();
    let writers = [Mutex::default(), Mutex::default()];
    let limits = PackLimits { slots: 9, bytes: 100, packs: 1, extended_bytes: 0, keep: KeepLimits::DEFAULT };
    for (writer, end) in writers.iter().cycle().zip(1..=8) {
        assert_eq!(finish(provider.run(writer, async |log| log.append_unowned(b"x").await)), Ok(end));
        if end % 3 == 0 {
            run(&provider, async |log| log.pack(0, limits).await).unwrap();
        }
    }
}

#[test]
fn only_the_last_writer_puts_a_lost_or_corrupt_root_back() {
    let end = RECORDS.concat().len() as u64;
    for damaged in [None, Some(Vec::new()), Some(vec![7; 100])] {
        let (provider, owner) = filled(Some(1));
        let harm = || {
            provider.store.contents().remove("app/root");
            provider.store.contents().extend(damaged.clone().map(|bytes| ("app/root".to_owned(), bytes)));
        };
        let head = |memory| finish(provider.run(memory, async |log| log.head().await));
        let reader = Mutex::default();
        head(&reader).unwrap();
        harm();
        assert!(head(&reader).is_err());
        head(&owner).unwrap();
        harm();
        finish(provider.run(&owner, async |log| log.append(1, end, b"more").await)).unwrap();
        assert_eq!(finish(provider.run(&reader, read_all)).unwrap(), [&RECORDS.concat()[..], b"more"].concat());
        run(&provider, async |log| log.claim(2, b"next").await).unwrap();
        harm();
        assert!(matches!(head(&owner), Err(Error::RootMissing | Error::RootCorrupt)));
    }
}
