//! Large slots that stay in place of a pack.

use super::provider::{Conditions, Provider, finish};
use crate::error::{Error, Result};
use crate::format::Root;
use crate::protocol::{KeepLimits, Log, Manifest, Memory, PackLimits};
use futures_util::FutureExt as _;
use std::sync::Mutex;

const KEEP: KeepLimits = KeepLimits { slot_bytes: 90, run_bytes: 200 };
const LIMITS: PackLimits = PackLimits { slots: 2, bytes: 200, packs: 9, extended_bytes: 0, keep: KEEP };
/// The slots from offset 10 to 310 are large.
const SIZES: [usize; 7] = [5, 5, 100, 100, 100, 5, 5];
const END: u64 = 320;

fn records() -> Vec<Vec<u8>> {
    SIZES.into_iter().zip(0..).map(|(size, byte)| vec![byte; size]).collect()
}

/// A packed stream, and its owner's memory.
fn filled() -> (Provider, Mutex<Memory>) {
    let (provider, owner) = (Provider::new(1, Conditions::Enforced), Mutex::default());
    let fill = async |log: &Log<'_>| {
        log.create("test").await?;
        log.claim(1, &records()[0]).await?;
        for record in &records()[1..] {
            log.append(1, log.head().await?.1, record).await?;
        }
        log.pack(1, LIMITS).await
    };
    finish(provider.run(&owner, fill)).unwrap();
    (provider, owner)
}

fn slots(provider: &Provider) -> Vec<String> {
    provider.store.contents().keys().filter(|name| name.contains("/log/")).cloned().collect()
}

fn read_from(provider: &Provider, start: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let at @ ..END = start + bytes.len() as u64 {
        bytes.extend(finish(provider.run(&Mutex::default(), async |log| log.read(at, 250).await))?.bytes);
    }
    Ok(bytes)
}

async fn expire(log: &Log<'_>, offset: u64) -> Result<Root> {
    log.publish(1, &Manifest { offset: END, replaces: None, chunks: &[], bytes: b"manifest" }).await?;
    log.retain(1, offset).await?;
    Ok(log.head().await?.0)
}

#[test]
fn large_slots_stay_until_they_expire_and_are_read_from_any_offset() {
    let (provider, owner) = filled();
    for (offset, slots_left, version) in [(0, 3, 2), (110, 2, 2), (250, 1, 2), (310, 0, 1)] {
        let root = finish(provider.run(&owner, async |log| expire(log, offset).await)).unwrap();
        assert_eq!((root.packed, slots(&provider).len(), root.version), (END, slots_left, version));
        for start in offset..END {
            assert_eq!(read_from(&provider, start).unwrap(), records().concat()[start as usize..]);
        }
    }
}

#[test]
fn lost_or_shortened_kept_slot_fails_a_read_and_the_audit() {
    for (index, is_removed) in (0..3).flat_map(|index| [(index, true), (index, false)]) {
        let (provider, owner) = filled();
        let written = owner.lock().unwrap().written.unwrap();
        let needs_repair = || {
            finish(provider.run(&owner, async |log| log.audit(written).await)).unwrap();
            owner.lock().unwrap().needs_repair()
        };
        assert!(!needs_repair());
        let name = &slots(&provider)[index];
        provider.store.contents().get_mut(name).unwrap().pop();
        provider.store.contents().retain(|other, _| other != name || !is_removed);
        let error = read_from(&provider, 0).unwrap_err();
        assert!(error.is_damage() && error.to_string().contains(&name["app/".len()..]), "{error}");
        assert!(needs_repair(), "{name}");
    }
}

#[test]
fn paused_reader_never_gets_what_a_paused_writer_left_in_an_expired_slot() {
    for polls in 0.. {
        let (provider, owner) = filled();
        let reader = Mutex::default();
        let mut paused = provider.run(&reader, async |log| log.read(150, 10).await).boxed_local();
        if (0..polls).any(|_| paused.as_mut().now_or_never().is_some()) {
            break;
        }
        finish(provider.run(&owner, async |log| expire(log, 110).await)).unwrap();
        finish(provider.run(&owner, async |log| log.append(1, 10, &[99; 200]).await)).unwrap_err();
        assert_eq!(finish(paused).unwrap().bytes, [3; 10], "{polls}");
    }
}

#[test]
fn root_of_format_version_2_decodes_only_with_valid_runs() {
    let stored = include_str!("../../golden/root-2.json");
    let root = Root::decode(stored.as_bytes()).unwrap();
    assert_eq!(root.kept, [1024..2048, 3000..4096]);
    assert_eq!(root.encode(), stored.as_bytes());
    for (valid, invalid) in [(":3000", ":2000"), (":4096}", ":4097}"), ("\"version\":2", "\"version\":1")] {
        assert_eq!(Root::decode(stored.replace(valid, invalid).as_bytes()), Err(Error::RootCorrupt));
    }
}

#[test]
fn every_retained_byte_and_the_snapshot_are_read_without_the_root() {
    for offset in [0, 110, 250, 310] {
        let (provider, owner) = filled();
        let extend = async |log: &Log<'_>| {
            expire(log, offset).await?;
            log.put_chunk(1, [7; 16], b"chunk").await?;
            log.append(1, END, b"tail").await
        };
        finish(provider.run(&owner, extend)).unwrap();
        provider.store.contents().retain(|name, _| !name.ends_with("/root"));
        let read_all = async |log: &Log<'_>| {
            assert!(log.infer_root("test").await?);
            let mut bytes = Vec::new();
            while offset + (bytes.len() as u64) < log.head().await?.1 {
                bytes.extend(log.read(offset + bytes.len() as u64, 250).await?.bytes);
            }
            Ok((bytes, log.manifest().await?.1, log.chunk([7; 16]).await?))
        };
        let (bytes, manifest, chunk) = finish(provider.run(&Mutex::default(), read_all)).unwrap();
        assert_eq!(bytes, [&records().concat()[offset as usize..], b"tail"].concat());
        assert_eq!((&manifest[..], &chunk[..]), (&b"manifest"[..], &b"chunk"[..]));
    }
}
