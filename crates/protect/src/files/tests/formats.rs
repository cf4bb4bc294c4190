//! The stored formats.

use super::program::name;
use crate::files::catalog::{Change, Claim, Cut, Loss, Obstacle};
use crate::files::entry::{Attributes, Chunk, Content, Entry, Stamp};
use crate::files::format::{Frame, Image, Manifest, check_decoding, encode_cut};
use crate::files::local::folder::Record;
use crate::files::local::index::Index;
use crate::files::name::Name;
use crate::files::provisional::Unsent;
use bytes::{Buf as _, Bytes};
use highwater_base::codec::DecodeError;

const GOLDEN: &[u8] = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/catalog-1.bin"));

fn entry(content: Content) -> Entry {
    Entry { attributes: Attributes { mode: 0o640, owner: 1_000, group: 33, modified_ns: -5 }, content }
}

#[test]
fn frames_of_version_1_are_read_unchanged() {
    let claim = Claim { epoch: 2, writer: 7 };
    let changes = vec![
        Change::Put(name("a"), entry(Content::Directory)),
        Change::Put(name("a/l"), entry(Content::Link(b"../t"[..].into()))),
        Change::Put(name("a/i"), entry(Content::Inline(b"key"[..].into()))),
        Change::Put(name("a/c"), entry(Content::Chunks([Chunk { id: [9; 16], hash: [9; 16], bytes: 300 }].into()))),
        Change::Remove(name("r")),
        Change::Pending(name("p")),
        Change::DeleteDatabase(name("d"), 11),
        Change::ForgetDeletion(name("f")),
        Change::Retention(Some(12)),
    ];
    let latest = Image { offset: 5, claim, cuts: 6, time_ms: 2, chunks: vec![[8; 16]] };
    let frames = [
        Frame::Claim(claim),
        Frame::Part { number: 0, is_last: true, cut: Cut { since_ms: 1, time_ms: 2, stored_ms: 3, changes } },
        Frame::Manifest(Manifest { published_ms: 4, oldest: Image::default(), latest }),
    ];
    let mut rest = Bytes::from_static(GOLDEN);
    for frame in frames {
        let (decoded, length) = Frame::decode(&rest).unwrap().unwrap();
        assert_eq!(decoded, frame);
        check_decoding(&rest);
        for at in 0..length {
            assert_eq!(Frame::decode(&rest.slice(..at)), Ok(None));
            let mut damaged = rest[..length].to_vec();
            damaged[at] ^= 4;
            assert!(!matches!(Frame::decode(&damaged.into()), Ok(Some(_))), "{at}");
        }
        rest.advance(length);
    }
    assert!(rest.is_empty());
    assert_eq!(Frame::decode(&[&GOLDEN[..8], &[4], &GOLDEN[9..]].concat().into()), Err(DecodeError::Version(4)));
}

#[test]
fn frames_of_version_2_are_read_unchanged() {
    let golden = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/catalog-2.bin"));
    let compressed = entry(Content::Chunks([Chunk { id: [9; 16], hash: [7; 16], bytes: 300 }].into()));
    let changes = vec![
        Change::Torn(name("t")),
        Change::Lost(name("l"), Loss { found_ms: 13, whole_ms: Some(11) }),
        Change::Waits(name("w"), Obstacle::Program),
        Change::DismissLosses,
        Change::WholeAt(12),
        Change::WholeEntry(name("c"), Some(compressed)),
        Change::WholeEntry(name("n"), None),
    ];
    let frame = Frame::Part { number: 0, is_last: true, cut: Cut { since_ms: 1, time_ms: 2, stored_ms: 3, changes } };
    assert_eq!(Frame::decode(&Bytes::from_static(golden)), Ok(Some((frame, golden.len()))));
}

#[test]
fn frames_of_version_3_are_read_and_written_unchanged() {
    let golden = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/catalog-3.bin"));
    let changes = vec![
        Change::Confirm(4),
        Change::Provisional(5),
        Change::Awaits(Unsent { database: name("d"), stored: 6, needed: 7 }),
        Change::Undo(Box::new(Change::Remove(name("n")))),
    ];
    let frame = Frame::Part { number: 0, is_last: true, cut: Cut { since_ms: 1, time_ms: 2, stored_ms: 3, changes } };
    assert_eq!(frame.encode(), golden);
    assert_eq!(Frame::decode(&Bytes::from_static(golden)), Ok(Some((frame, golden.len()))));

    let nested = Change::Undo(Box::new(Change::Undo(Box::new(Change::DismissLosses))));
    let frame = Frame::Part { number: 0, is_last: true, cut: Cut::at(1, vec![nested]) };
    assert_eq!(Frame::decode(&frame.encode().into()), Err(DecodeError::Invalid("change")));
}

#[test]
fn a_large_cut_has_one_last_part() {
    let changes = Vec::from_iter((0..1_200).map(|number| Change::Remove(name(format!("{number:01000}")))));
    let parts = Vec::from_iter(encode_cut(&Cut { changes, ..Cut::default() }).map(|bytes| {
        let Ok(Some((Frame::Part { number, is_last, cut }, _))) = Frame::decode(&bytes.into()) else { panic!() };
        (number, is_last, cut.changes.len())
    }));
    assert_eq!(parts, [(0, false, 522), (1, false, 522), (2, true, 156)]);
}

#[test]
fn no_name_leaves_its_directory() {
    for text in ["", "/a", "a/", "a//b", "..", "a/../b", "./a", "a\0", ".highwater", "a/.highwater/b"] {
        assert_eq!(Name::parse(text.as_bytes()), None, "{text:?}");
    }
}

#[test]
fn record_of_version_1_is_read_and_written_unchanged() {
    for golden in [
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/files-1.json")),
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/files-1-logs.json")),
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/files-1-added-patterns.json")),
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/files-1-claimed.json")),
    ] {
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Record>(golden).unwrap()).unwrap(), golden.trim_end());
    }
}

#[test]
fn index_vouches_for_no_recent_write_after_a_reboot() {
    let (file, entry) = (name("a"), entry(Content::Directory));
    let stamps = [1, 3_590].map(|seconds| Stamp { changed_ns: seconds * 1_000_000_000, ..Stamp::default() });
    let bytes = Index::encode("one", 3_600_000, stamps.iter().map(|stamp| (&file, *stamp, &entry)));
    let vouches = |bytes, boot| stamps.map(|stamp| Index::decode(bytes, boot).holds(&file, &stamp, &entry));
    assert_eq!([vouches(&bytes, "one"), vouches(&bytes, "two")], [[true, true], [true, false]]);
    assert!((0..bytes.len()).all(|length| Index::decode(&bytes[..length], "one").is_empty()));
}
