//! Golden tests for the formats in `docs/formats/control.md`.

use highwater_base::codec::DecodeError;
use highwater_base::{Digest, Millis, wire};
use highwater_control::{
    Change, Command, CreateAccount, CreateKey, KeyId, Machine, Operation, Outcome, PatchAccount, PlanChanges, Resource,
    Scope, Scopes, SqsCredential,
};
use std::path::Path;

/// Set to create missing golden files. Existing ones are never rewritten.
const WRITE: &str = "HIGHWATER_WRITE_GOLDEN";

fn golden(name: &str, bytes: &[u8]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name);
    if std::env::var_os(WRITE).is_some() && !path.exists() {
        std::fs::write(&path, bytes).expect("written");
    }
    let kept = std::fs::read(&path).expect("the golden file is there");
    assert_eq!(kept, bytes, "{name} changed: that needs a new version");
}

/// One command of each kind, with its golden file's name.
pub fn commands() -> Vec<(&'static str, Command)> {
    let id = KeyId::new(0x0123_4567_89ab_cdef);
    let limits = PlanChanges {
        storage_bytes_max: Change::Set(1 << 30),
        requests_per_second: Change::Set(100),
        requests_burst: Change::Clear,
        append_bytes_per_second: Change::Keep,
        replicas: Change::Set(3),
        ..PlanChanges::default()
    };
    let key = CreateKey {
        id,
        secret: Digest::of(b"secret"),
        scopes: [Scope::Read, Scope::Append, Scope::Snapshot].into_iter().collect(),
        prefixes: vec!["app".to_owned(), "logs/2026".to_owned()],
        account: Some("team".to_owned()),
        expires: Some(Millis(1_800_000_000_000)),
        note: "the application".to_owned(),
        request: Some("r-1".to_owned()),
    };
    let admin = CreateKey {
        id: KeyId::new(7),
        scopes: [Scope::Admin].into_iter().collect(),
        prefixes: Vec::new(),
        account: None,
        expires: None,
        note: String::new(),
        request: None,
        ..key.clone()
    };
    let account = CreateAccount {
        number: 11,
        name: "team".to_owned(),
        plan: "small".to_owned(),
        buckets: vec!["app".to_owned(), "logs".to_owned()],
    };
    let patch = PatchAccount {
        name: "team".to_owned(),
        plan: Some("small".to_owned()),
        buckets: Some(vec!["app".to_owned()]),
        revoked: Some(true),
    };
    let name = || "small".to_owned();
    let operations = [
        ("create-plan", Operation::CreatePlan { number: 5, name: name(), limits }),
        ("create-account", Operation::CreateAccount(account)),
        ("create-admin", Operation::CreateKey(admin)),
        ("create-key", Operation::CreateKey(key)),
        ("expire-key", Operation::ExpireKey { id, expires: None }),
        ("revoke-key", Operation::RevokeKey { id, last: true }),
        ("patch-account", Operation::PatchAccount(patch)),
        ("patch-plan", Operation::PatchPlan { name: name(), limits }),
        ("delete-account", Operation::DeleteAccount { name: "nobody".to_owned() }),
        ("delete-plan", Operation::DeletePlan { name: "none".to_owned() }),
    ];
    let at = |(n, (name, operation)): (u64, _)| (name, Command { at: Millis(1_700_000_000_000 + n), operation });
    (0u64..).zip(operations).map(at).collect()
}

#[test]
fn version_1_matches_golden_files() {
    let mut machine = Machine::new();
    for (name, command) in commands() {
        let encoded = command.encode();
        golden(&format!("{name}-v1.bin"), &encoded);
        assert_eq!(Command::decode(encoded.into()), Ok(command.clone()), "{name}");
        let deletes = name.starts_with("delete");
        assert_eq!(
            machine.apply(&command).result.is_err(),
            deletes,
            "{name}: only deletes should fail, as their targets do not exist"
        );
    }
    let records = machine.take_changed();
    assert_eq!(records.len(), 4);
    for (object, record) in &records {
        let kind = ["", "key", "account", "plan"][(object >> 60) as usize];
        golden(&format!("{kind}-{object:016x}-v1.bin"), record.as_ref().expect("it is there"));
    }
    let objects = records.into_iter().filter_map(|(object, record)| Some((object, record?))).collect();
    let loaded = Machine::load(objects).expect("readable");
    assert_eq!((loaded.fingerprint(), loaded.view()), (machine.fingerprint(), machine.view()));
}

#[test]
fn version_2_matches_golden_files_and_its_outcomes_reach_other_nodes() {
    let mut limits = PlanChanges::default();
    for (limit, resource) in (1..).zip(Resource::ALL) {
        limits.counts[*resource] = Change::Set(limit);
    }
    limits.counts[Resource::Spools] = Change::Clear;
    let credential = SqsCredential::new([1, 2], [3, 4, 5, 6]);
    let mut machine = Machine::new();
    machine.apply(&commands()[2].1).result.expect("an admin key");
    for (name, operation) in [
        ("create-plan", Operation::CreatePlan { number: 5, name: "small".to_owned(), limits }),
        ("set-sqs-credential", Operation::SetSqsCredential { id: KeyId::new(7), credential }),
    ] {
        let command = Command { at: Millis(1_700_000_000_000), operation };
        let encoded = command.encode();
        golden(&format!("{name}-v2.bin"), &encoded);
        assert!((0..encoded.len()).all(|cut| Command::decode(encoded[..cut].to_vec().into()).is_err()), "{name}");
        assert_eq!(Command::decode(encoded.into()), Ok(command.clone()), "{name}");
        let outcome = machine.apply(&command).result.expect("applied");
        assert_eq!(wire::decode::<Outcome>(&wire::encode(&[], &outcome)), Ok(outcome));
    }
    let records = Vec::from_iter(machine.take_changed().into_iter().filter_map(|(o, r)| Some((o, r?))));
    for (object, record) in &records {
        let kind = ["", "key", "account", "plan"][(object >> 60) as usize];
        golden(&format!("{kind}-{object:016x}-v2.bin"), record);
    }
    assert_eq!(Machine::load(records).expect("readable").view(), machine.view());
}

#[test]
fn version_3_matches_golden_files() {
    let mut machine = Machine::new();
    machine.apply(&commands()[2].1).result.expect("an admin key");
    let (id, at) = (KeyId::new(7), Millis(1_700_000_000_000));
    for (name, operation) in [
        ("set-token-key", Operation::SetTokenKey { id, token_key: [9; 32] }),
        ("remove-expired-keys", Operation::RemoveExpiredKeys { by: Millis(5) }),
    ] {
        let command = Command { at, operation };
        golden(&format!("{name}-v3.bin"), &command.encode());
        machine.apply(&command);
        assert_eq!(Command::decode(command.encode().into()), Ok(command));
    }
    let credential = SqsCredential::new([1, 2], [3, 4, 5, 6]);
    machine.apply(&Command { at, operation: Operation::SetSqsCredential { id, credential } });
    let (object, record) = machine.take_changed().remove(0);
    let record = record.expect("the key");
    golden(&format!("key-{object:016x}-v3.bin"), &record);
    assert_eq!(Machine::load(vec![(object, record)]).expect("readable").view(), machine.view());
}

#[test]
fn an_outcome_without_new_fields_keeps_the_encoding_of_older_nodes() {
    let create = Operation::CreatePlan { number: 0, name: "p".to_owned(), limits: PlanChanges::default() };
    let outcome = Machine::new().apply(&Command { at: Millis(9), operation: create }).result.expect("created");
    let older = (3u8, "p", [None::<u64>; 5], 9u64, 3u64 << 60, true);
    assert_eq!(wire::encode(&[], &outcome), wire::encode(&[], &older));
}

#[test]
fn unknown_version_is_rejected() {
    for (name, command) in commands() {
        let mut encoded = command.encode();
        encoded[0] = 4;
        assert_eq!(Command::decode(encoded.into()), Err(DecodeError::Version(4)), "{name}");
    }
    let mut machine = Machine::new();
    machine.apply(&commands()[0].1).result.expect("made");
    let (object, record) = machine.take_changed().remove(0);
    let mut record = record.expect("it is there").to_vec();
    record[0] = 9;
    assert_eq!(Machine::load(vec![(object, record.into())]).map(drop), Err(DecodeError::Version(9)));
}

#[test]
fn truncated_extended_or_misplaced_record_is_rejected() {
    for (name, command) in commands() {
        let encoded = command.encode();
        for cut in 0..encoded.len() {
            assert!(Command::decode(encoded[..cut].to_vec().into()).is_err(), "{name} cut at {cut}");
        }
        let longer = [encoded.as_slice(), &[0]].concat();
        assert_eq!(Command::decode(longer.into()), Err(DecodeError::Trailing(1)), "{name}");
    }
    let mut machine = Machine::new();
    for (_, command) in commands() {
        machine.apply(&command);
    }
    let objects: Vec<_> = machine.take_changed().into_iter().filter_map(|(o, r)| Some((o, r?))).collect();
    for (object, record) in &objects {
        for cut in 0..record.len() {
            assert!(Machine::load(vec![(*object, record.slice(..cut))]).is_err(), "{object:x} cut at {cut}");
        }
        let elsewhere = object ^ (1 << 60) ^ (2 << 60);
        assert!(Machine::load(vec![(elsewhere, record.clone())]).is_err(), "{object:x} as another kind");
    }
    let twice: Vec<_> = objects.iter().chain(&objects).cloned().collect();
    assert!(Machine::load(twice).is_err());
}

#[test]
fn unknown_scope_is_rejected_and_not_dropped() {
    let (_, command) = commands().swap_remove(2);
    let mut encoded = command.encode();
    let scopes = 2 + 8 + 1 + 8 + 32;
    assert_eq!(encoded[scopes..scopes + 2], Scopes::parse("admin").expect("known").bits().to_le_bytes());
    encoded[scopes + 1] = 0x80;
    assert_eq!(Command::decode(encoded.into()), Err(DecodeError::Invalid("scopes")));
}
