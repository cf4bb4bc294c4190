//! Golden tests for the formats in `docs/formats/pds.md`.

use crate::server::{BEGIN, Server, encoded, key, row};
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use highwater_pds::blob::{self, Blobs};
use highwater_pds::lifecycle::{Announce, Change};
use highwater_pds::record::{RECORD_BYTES_MAX, Restore, decode_event};
use highwater_pds::restore::Marker;
use highwater_pds::sequence::SEQ_MAX;
use highwater_pds::values::ServerValue;
use highwater_pds::{
    Account, AccountId, Draft, Entry, Fact, Part, Position, Record, Sequence, State, Status, StatusFlags, credentials,
};
use highwater_repo::{Cid, Codec, Tid};
use std::path::Path;

/// Set to create missing golden files. Existing ones are never rewritten.
const WRITE: &str = "HIGHWATER_WRITE_GOLDEN";

fn golden(name: &str, bytes: &[u8]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name);
    if std::env::var_os(WRITE).is_some() && !path.exists() {
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("created");
        std::fs::write(&path, bytes).expect("written");
    }
    let kept = std::fs::read(&path).expect("the golden file is there");
    assert_eq!(kept, bytes, "{name} changed: that needs a new version");
}

const ID: AccountId = AccountId(7);

/// One fact (a state change in a WAL record) of each kind.
fn facts() -> Vec<Fact> {
    let blob = Cid::of(Codec::Raw, b"a blob");
    let flags = StatusFlags { activated: true, suspended: true, ..StatusFlags::default() };
    let uploaded = blob::Change::Uploaded { cid: blob, bytes: 6, media_type: "text/plain".to_owned(), at: BEGIN };
    let rev = Tid::new(BEGIN.0, 3);
    vec![
        Fact::Created(Box::new(row(ID, "golden"))),
        Fact::Standing(ID, flags),
        Fact::Announced(ID, Position::Inactive(Status::Suspended)),
        Fact::HeadSent(ID, rev),
        Fact::Credentials(ID, credentials::Change::Password("$argon2id$v=19$m=8".to_owned())),
        Fact::Blob(ID, uploaded),
        Fact::Floor(1_000_000_000_000),
        Fact::Restore(Restore::Begun { id: 0x0123_4567_89ab_cdef, rev_min: Some(rev) }),
        Fact::Restore(Restore::Progress { id: 0x0123_4567_89ab_cdef, account: ID }),
        Fact::Restore(Restore::Done { id: 0x0123_4567_89ab_cdef }),
        Fact::PokePending(true),
        Fact::Booted(42),
        Fact::SessionSecret { sealed: false, secret: Bytes::from_static(&[9; 32]) },
    ]
}

/// One record of facts, and one with events, both kinds of head and copied blocks.
fn records() -> Vec<(&'static str, Bytes)> {
    let mut sequence = Sequence::default();
    let facts = facts().into_iter().fold(Draft::new(BEGIN), Draft::fact);
    let (account, key) = (row(ID, "golden"), key(ID));
    let signer = highwater_pds::Signer { key: &key, clock_id: 3, rev_min: None };
    let activated =
        highwater_pds::lifecycle::decide(&account, Change::Activate(Announce::OnActivation), &signer, BEGIN);
    let activated = activated.expect("it may").expect("something to do");
    let mut alone = activated.fallback.expect("exists");
    alone.parts.push(Part::Copied { account: ID, sections: Bytes::from_static(b"sections"), front: Some(5) });
    alone.parts.push(Part::Copied { account: ID, sections: Bytes::from_static(b"more"), front: None });
    vec![
        ("record-facts-1.bin", facts.number(&mut sequence).expect("sequence numbers remain")),
        ("record-frames-1.bin", activated.draft.number(&mut sequence).expect("sequence numbers remain")),
        ("record-alone-1.bin", alone.number(&mut sequence).expect("sequence numbers remain")),
    ]
}

/// A state with every field set.
fn state() -> State {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    server.create("b", Some(Announce::OnActivation));
    server.directory.marker = Some(Marker { id: Some(5), rev_min: Some(Tid::new(BEGIN.0, 0)), seq_min: None });
    server.boot().expect("no crash is scheduled");
    for fact in [
        Fact::Booted(1),
        Fact::Booted(2),
        Fact::SessionSecret { sealed: true, secret: Bytes::from_static(&[9; 48]) },
        Fact::Credentials(AccountId(1), credentials::Change::Password("$argon2id$".to_owned())),
    ] {
        server.append(&Draft::new(server.now).fact(fact)).expect("no crash is scheduled");
    }
    server.state
}

#[test]
fn records_match_golden_files() {
    for (name, bytes) in records() {
        golden(name, &bytes);
        assert!(Record::decode(bytes).is_ok(), "{name}");
    }
    let mut sequence = Sequence::default();
    for fact in facts() {
        let bytes = Draft::new(BEGIN).fact(fact.clone()).number(&mut sequence).expect("sequence numbers remain");
        let record = Record::decode(bytes).expect("it reads back");
        assert_eq!((record.at, record.entries), (BEGIN, vec![Entry::Fact(fact)]));
    }
}

#[test]
fn state_matches_golden_files() {
    let state = state();
    let rest = state.encode_rest();
    golden("rest-1.bin", &rest);
    assert_eq!(State::decode_rest(rest.clone()).expect("it reads back").encode_rest(), rest);
    let bytes = encoded(&state.accounts[&AccountId(1)]);
    golden("row-1.bin", &bytes);
    let mut input = Reader::new(bytes.clone());
    assert_eq!(encoded(&Account::decode(&mut input).expect("it reads back")), bytes);
}

/// The server stores an event as a range of its record.
#[test]
fn event_range_locates_it_in_the_record() {
    let (_, bytes) = records().swap_remove(1);
    let record = Record::decode(bytes.clone()).expect("it reads back");
    let mut events = 0;
    for entry in &record.entries {
        let Entry::Event(event) = entry else { continue };
        let range = event.place.start as usize..event.place.end as usize;
        let (seq, at, account, kind, frame) = decode_event(&mut Reader::new(bytes.slice(range))).expect("an event");
        assert_eq!((seq, at, account, kind, &frame), (event.seq, event.at, event.account, event.kind, &event.frame));
        events += 1;
    }
    assert_eq!(events, 3);
}

#[test]
fn unknown_version_is_rejected() {
    let later = |bytes: &Bytes| {
        let mut bytes = bytes.to_vec();
        bytes[0] += 1;
        Bytes::from(bytes)
    };
    let (_, record) = records().swap_remove(0);
    assert_eq!(Record::decode(later(&record)), Err(DecodeError::Version(2)));
    assert_eq!(State::decode_rest(later(&later(&state().encode_rest()))).map(drop), Err(DecodeError::Version(3)));
    let row = later(&encoded(&row(ID, "golden")));
    assert_eq!(Account::decode(&mut Reader::new(row)), Err(DecodeError::Version(2)));
}

#[test]
fn truncated_or_inconsistent_bytes_are_rejected() {
    for (name, bytes) in records() {
        // A record may end after any complete entry, because the WAL frame holds its length.
        let decodable = (10..bytes.len()).filter(|cut| Record::decode(bytes.slice(..*cut)).is_ok()).count();
        assert!(decodable < 16, "{name}: {decodable}");
    }
    let rest = state().encode_rest();
    assert!((0..rest.len()).all(|cut| State::decode_rest(rest.slice(..cut)).is_err()));
    let row = encoded(&row(ID, "golden"));
    assert!((0..row.len()).all(|cut| Account::decode(&mut Reader::new(row.slice(..cut))).is_err()));
    let mut twice = State::default();
    assert_eq!(twice.load_row(row.clone()), Ok(ID));
    assert_eq!(twice.load_row(row), Err(DecodeError::Invalid("names of an account")));
    let mut zero = Writer::new();
    zero.u64(0).u64(BEGIN.0).u64(ID.0).u8(1).bytes(b"frame");
    assert!(decode_event(&mut Reader::new(zero.into_vec().into())).is_err());
    let mut far = Writer::new();
    far.u64(SEQ_MAX + 1).u64(BEGIN.0).u64(ID.0).u8(1).bytes(b"frame");
    assert!(decode_event(&mut Reader::new(far.into_vec().into())).is_err());
    assert!(RECORD_BYTES_MAX < u32::MAX as usize);
}

/// Covers corruption that the checksum missed, and records written by another program.
#[test]
fn record_inconsistent_with_state_is_rejected() {
    let apply = |drafts: &[Draft]| {
        let (mut state, mut sequence) = (State::default(), Sequence::default());
        for draft in drafts {
            let bytes = draft.number(&mut sequence).expect("sequence numbers remain");
            state.apply(&Record::decode(bytes).expect("a record"))?;
        }
        Ok::<_, highwater_pds::state::Contradiction>(state)
    };
    let created = || Draft::new(BEGIN).fact(Fact::Created(Box::new(row(ID, "golden"))));
    let event = highwater_pds::frame::account(&row(ID, "golden").did, Position::Active, BEGIN);
    assert!(apply(&[created()]).is_ok());
    assert!(apply(&[created().frame(ID, event.clone()).fact(Fact::Announced(ID, Position::Active))]).is_ok());
    for (why, drafts) in [
        ("an account twice", vec![created(), created()]),
        ("no such account", vec![Draft::new(BEGIN).fact(Fact::Standing(ID, StatusFlags::default()))]),
        ("a frame for an unknown account", vec![Draft::new(BEGIN).frame(ID, event.clone())]),
        ("announced without a frame", vec![created().fact(Fact::Announced(ID, Position::Active))]),
        ("sent without a frame", vec![created().frame(ID, event).fact(Fact::HeadSent(ID, Tid::MIN))]),
        ("a floor above every number", vec![Draft::new(BEGIN).fact(Fact::Floor(SEQ_MAX + 1))]),
        ("progress of no restore", vec![created().fact(Fact::Restore(Restore::Progress { id: 1, account: ID }))]),
        (
            "blocks given up that are none",
            vec![created().part(Part::Copied { account: ID, sections: Bytes::new(), front: Some(9) })],
        ),
    ] {
        assert!(apply(&drafts).is_err(), "{why}");
    }
}

#[test]
fn blob_lists_round_trip() {
    let mut blobs = Blobs::default();
    let cid = Cid::of(Codec::Raw, b"a blob");
    blobs.apply(&blob::Change::Uploaded { cid, bytes: 6, media_type: "text/plain".to_owned(), at: BEGIN });
    blobs.apply(&blob::Change::Referenced(cid, "com.example.kind/a".to_owned(), Tid::new(BEGIN.0, 0)));
    let mut out = Writer::new();
    blobs.encode(&mut out);
    let bytes = Bytes::from(out.into_vec());
    golden("blobs-1.bin", &bytes);
    assert_eq!(Blobs::decode(&mut Reader::new(bytes)), Ok(blobs));
}

/// An erasure may be logged at any point in a compaction. The log must still apply, and leave no blocks.
#[test]
fn erasure_during_compaction_leaves_no_blocks() {
    let mut server = Server::new();
    server.create("a", Some(Announce::OnActivation));
    server.write("a", "x", 1).expect("written");
    let id = server.id("a");
    let front = server.account("a").blocks.end;
    let copied =
        |front| Draft::new(BEGIN).part(Part::Copied { account: id, sections: Bytes::from_static(b"more"), front });
    server.append(&copied(None)).expect("no crash is scheduled");
    server.change("a", Change::Erase).expect("erased");
    for chunk in [copied(None), copied(Some(front))] {
        server.append(&chunk).expect("no crash is scheduled");
        let blocks = server.account("a").blocks;
        assert_eq!((blocks.front, blocks.compacted_bytes), (blocks.end, 0));
    }
    server.replay();
    assert_eq!(server.account("a").blocks.front, server.account("a").blocks.end);
}

#[test]
fn private_values_keep_their_format() {
    let id = AccountId(1);
    let fact = Fact::Private(id, "preferences".into(), Bytes::from_static(b"[]"));
    let record = Draft::new(BEGIN).fact(fact).number(&mut Sequence::default()).expect("no events");
    golden("record-private-1.bin", &record);
    let mut state = State::default();
    assert_eq!(state.load_row(Bytes::from_static(include_bytes!("../../golden/row-1.bin"))), Ok(id));
    state.apply(&Record::decode(record).expect("a record")).expect("it applies");
    let stored = state.private.take_changed().remove(0).1.expect("values");
    golden("private-1.bin", &stored);
    let mut loaded = State::default().private;
    assert_eq!(loaded.load(id, Bytes::from_static(&[2, 0])), Err(DecodeError::Version(2)));
    assert_eq!(loaded.load(id, stored), Ok(()));
    assert_eq!(loaded.get(id, "preferences"), "[]");
}

#[test]
fn identity_facts_and_server_values_keep_their_format() {
    let value = |name: &str, expires| ServerValue { name: name.into(), bytes: Bytes::from_static(b"true"), expires };
    let (session, grant) = (credentials::SessionId([3; 16]), credentials::Grant::OAuth(Bytes::from_static(b"{}")));
    let facts = vec![
        Fact::Created(Box::new(row(ID, "golden"))),
        Fact::Handle(ID, "renamed.pds.example".parse().expect("a handle")),
        Fact::Key(ID, row(AccountId(8), "other").key),
        Fact::Credentials(ID, credentials::Change::SessionOpened { id: session, grant: grant.clone(), at: BEGIN }),
        Fact::Credentials(ID, credentials::Change::SessionRegranted(session, grant)),
        Fact::Blob(ID, blob::Change::Awaited(Cid::of(Codec::Raw, b"a blob"))),
        Fact::ServerValue(value("once.invite.a", None)),
        Fact::ServerValue(value("challenge.b", Some(BEGIN.plus_seconds(60)))),
    ];
    let draft = facts.iter().cloned().fold(Draft::new(BEGIN), Draft::fact);
    let bytes = draft.number(&mut Sequence::default()).expect("sequence numbers remain");
    golden("record-identity-1.bin", &bytes);
    let record = Record::decode(bytes).expect("a record");
    assert_eq!(record.entries, facts.into_iter().map(Entry::Fact).collect::<Vec<_>>());
    let mut state = State::default();
    state.apply(&record).expect("it is consistent");
    golden("rest-2.bin", &state.encode_rest());
    let values = State::decode_rest(state.encode_rest()).expect("a state").values;
    assert_eq!(values, state.values);
    assert!(values.get("challenge.b", BEGIN).is_some() && values.get("challenge.b", BEGIN.plus_seconds(60)).is_none());

    let mut unordered = state.encode_rest().to_vec();
    let first_name = unordered.windows(9).position(|window| window == b"challenge").expect("a name");
    unordered[first_name] = b'z';
    assert_eq!(State::decode_rest(unordered.into()).err(), Some(DecodeError::Invalid("order of server values")));
}
