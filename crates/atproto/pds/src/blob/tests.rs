//! Tests the tracking of which records refer to which blobs. An uploaded blob is *temporary* until a record refers to
//! it, and *public* while one does.

use super::*;
use bytes::Bytes;
use proptest::prelude::*;

fn cid(number: u8) -> Cid {
    Cid::of(Codec::Raw, &[number])
}

fn rev(number: u64) -> Tid {
    Tid::from_bits(number).expect("a revision")
}

fn reference(number: u8, bytes: i64, media_type: &str) -> Value {
    let entries = [
        ("$type", Value::Text("blob".into())),
        ("ref", Value::Link(cid(number))),
        ("mimeType", Value::Text(media_type.into())),
        ("size", Value::Integer(bytes)),
    ];
    Value::Map(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

/// A record with a nested reference to each of these blobs.
fn record(numbers: &[u8]) -> Value {
    let images = numbers.iter().map(|number| {
        let image = [("image".to_owned(), reference(*number, 10, "image/png"))];
        Value::List(vec![Value::Map(image.into_iter().collect())])
    });
    let entries = [
        ("$type".to_owned(), Value::Text("com.example.post".into())),
        ("images".to_owned(), Value::List(images.collect())),
    ];
    Value::Map(entries.into_iter().collect())
}

fn uploaded(numbers: &[u8]) -> Blobs {
    let mut blobs = Blobs::default();
    for number in numbers {
        let media_type = "image/png".to_owned();
        blobs.apply(&Change::Uploaded { cid: cid(*number), bytes: 10, media_type, at: Micros(0) });
    }
    blobs
}

fn write(blobs: &mut Blobs, writes: &[(&str, &[u8], &[u8])], at: u64) -> Result<Vec<Change>, ReferenceError> {
    let records: Vec<_> = writes.iter().map(|(path, before, after)| (*path, record(before), record(after))).collect();
    let written =
        records.iter().map(|(path, before, after)| Written { path, before: Some(before), after: Some(after) });
    let changes = blobs.written(&written.collect::<Vec<_>>(), rev(at))?;
    changes.iter().for_each(|change| blobs.apply(change));
    Ok(changes)
}

#[test]
fn blob_is_public_while_referenced() {
    let mut blobs = uploaded(&[1]);
    assert_eq!(blobs.public(&cid(1)), None, "temporary");
    write(&mut blobs, &[("a/1", &[], &[1])], 1).expect("exists");
    assert!(blobs.public(&cid(1)).is_some());
    write(&mut blobs, &[("a/2", &[], &[1])], 2).expect("exists");
    write(&mut blobs, &[("a/1", &[1], &[])], 3).expect("a delete");
    assert!(blobs.public(&cid(1)).is_some(), "one record still refers to it");
    let changes = write(&mut blobs, &[("a/2", &[1], &[])], 4).expect("a delete");
    assert_eq!(changes, [Change::Dereferenced(cid(1), "a/2".into()), Change::Removed(cid(1))]);
    assert_eq!(blobs, Blobs::default());
}

#[test]
fn reference_to_missing_blob_is_rejected() {
    let mut blobs = uploaded(&[1]);
    let refused = write(&mut blobs, &[("a/1", &[], &[1, 2])], 1);
    assert_eq!(refused, Err(ReferenceError::Absent { path: "a/1".into(), cid: cid(2) }));
    assert_eq!(blobs.temporary(), 1, "nothing changed");
}

#[test]
fn reference_must_match_size_and_type() {
    let blobs = uploaded(&[1]);
    for (bytes, media_type) in [(11, "image/png"), (-10, "image/png"), (10, "text/html")] {
        let after = reference(1, bytes, media_type);
        let write = Written { path: "a/1", before: None, after: Some(&after) };
        let refused = blobs.written(&[write], rev(1));
        assert!(matches!(refused, Err(ReferenceError::Unlike { .. })), "{bytes} {media_type}: {refused:?}");
    }
}

#[test]
fn moving_a_reference_keeps_the_blob() {
    let mut blobs = uploaded(&[1]);
    write(&mut blobs, &[("a/1", &[], &[1])], 1).expect("exists");
    for (step, order) in [[("a/1", &[1][..], &[][..]), ("a/2", &[], &[1])], [("a/3", &[], &[1]), ("a/2", &[1], &[])]]
        .into_iter()
        .enumerate()
    {
        let changes = write(&mut blobs, &order, 2 + step as u64).expect("exists");
        assert!(!changes.contains(&Change::Removed(cid(1))), "{changes:?}");
        assert_eq!(blobs.0[&cid(1)].records.len(), 1);
    }
}

#[test]
fn unchanged_reference_causes_no_change() {
    let mut blobs = uploaded(&[1, 2]);
    write(&mut blobs, &[("a/1", &[], &[1])], 1).expect("exists");
    assert_eq!(write(&mut blobs, &[("a/1", &[1], &[1])], 2), Ok(vec![]));
    write(&mut blobs, &[("a/1", &[1], &[2])], 3).expect("exists");
    assert_eq!(blobs.0.keys().collect::<Vec<_>>(), [&cid(2)], "the old blob lost its last reference");
}

#[test]
fn expiry_spares_a_newly_referenced_blob() {
    let mut blobs = uploaded(&[1, 2]);
    write(&mut blobs, &[("a/1", &[], &[1])], 1).expect("exists");
    assert_eq!(blobs.expired(Micros(0).plus_seconds(3_599), 3_600), []);
    assert_eq!(blobs.expired(Micros(0).plus_seconds(3_600), 3_600), [cid(2)]);
    // Expiry selected a temporary blob, but a write that refers to it committed first.
    blobs.apply(&Change::Removed(cid(1)));
    assert!(blobs.public(&cid(1)).is_some());
    blobs.apply(&Change::Removed(cid(2)));
    assert_eq!(blobs.temporary(), 0);
}

#[test]
fn repeated_upload_keeps_the_referenced_type() {
    let mut blobs = uploaded(&[1]);
    write(&mut blobs, &[("a/1", &[], &[1])], 1).expect("exists");
    let again = Change::Uploaded { cid: cid(1), bytes: 10, media_type: "text/plain".into(), at: Micros(5) };
    blobs.apply(&again);
    let blob = blobs.public(&cid(1)).expect("still public");
    assert_eq!((blob.media_type.as_str(), blob.uploaded), ("image/png", Micros(5)));
}

#[test]
fn list_since_returns_newer_references() {
    let mut blobs = uploaded(&[1, 2, 3]);
    write(&mut blobs, &[("a/1", &[], &[1])], 1).expect("exists");
    write(&mut blobs, &[("a/2", &[], &[2])], 2).expect("exists");
    let mut all = [cid(1), cid(2)];
    all.sort();
    assert_eq!(blobs.list(None, None).copied().collect::<Vec<_>>(), all, "the temporary blob should not be listed");
    assert_eq!(blobs.list(None, Some(rev(1))).collect::<Vec<_>>(), [&cid(2)]);
    assert_eq!(blobs.list(Some(all[0]), None).collect::<Vec<_>>(), [&all[1]]);
    assert_eq!(blobs.list(None, Some(rev(2))).count(), 0);
}

#[test]
fn other_links_are_not_blob_references() {
    let block = Cid::of(Codec::DagCbor, b"a record");
    for (kind, target) in [("blob", block), ("com.example.link", cid(1))] {
        let entries = [("$type".to_owned(), Value::Text(kind.into())), ("ref".to_owned(), Value::Link(target))];
        let value = Value::Map(entries.into_iter().collect());
        assert!(references(&value).is_empty(), "{kind} {target}");
    }
}

/// Regression: one account's blob list grew too large to checkpoint, and the WAL filled up for all accounts.
#[test]
fn blob_list_size_is_limited() {
    let mut blobs = uploaded(&[1]);
    let after = record(&[1]);
    let rkey = "k".repeat(500);
    let mut refused = None;
    for commit in 0..2_000 {
        let paths: Vec<String> = (0..200).map(|n| format!("com.example.post/{rkey}{commit}-{n}")).collect();
        let writes: Vec<_> = paths.iter().map(|path| Written { path, before: None, after: Some(&after) }).collect();
        match blobs.written(&writes, rev(commit + 1)) {
            Ok(changes) => changes.iter().for_each(|change| blobs.apply(change)),
            Err(why) => {
                refused = Some(why);
                break;
            }
        }
    }
    assert_eq!(refused, Some(ReferenceError::ListFull));
    let mut out = Writer::new();
    blobs.encode(&mut out);
    let bytes = out.into_vec().len() as u64;
    assert_eq!(bytes, 4 + blobs.bytes());
    assert!(bytes > LIST_BYTES_MAX / 2 && bytes <= LIST_BYTES_MAX + 4, "{bytes}");
    // Removing references is always allowed.
    let path = blobs.0[&cid(1)].records.keys().next().expect("one").clone();
    let gone = Written { path: &path, before: Some(&after), after: None };
    assert_eq!(blobs.written(&[gone], rev(9_999)), Ok(vec![Change::Dereferenced(cid(1), path.clone())]));
}

#[test]
fn references_per_commit_are_limited() {
    let numbers: Vec<u8> = (0..=100).collect();
    let blobs = uploaded(&numbers);
    let after = record(&numbers[..100]);
    let paths: Vec<String> = (0..=100).map(|n| format!("a/{n}")).collect();
    let writes: Vec<_> = paths.iter().map(|path| Written { path, before: None, after: Some(&after) }).collect();
    assert_eq!(blobs.written(&writes[..100], rev(1)).map(|changes| changes.len()), Ok(REFERENCES_MAX));
    assert_eq!(blobs.written(&writes, rev(1)), Err(ReferenceError::TooMany));
}

/// Regression: an existing reference was not checked again when an update changed its size or type.
#[test]
fn update_with_wrong_blob_metadata_is_rejected() {
    let mut blobs = uploaded(&[1]);
    write(&mut blobs, &[("a/1", &[], &[1])], 1).expect("exists");
    let before = record(&[1]);
    let right = || reference(1, 10, "image/png");
    for wrong in [reference(1, 11, "image/png"), reference(1, 10, "text/html")] {
        for after in [wrong.clone(), Value::List(vec![right(), wrong.clone()]), Value::List(vec![wrong, right()])] {
            let update = Written { path: "a/1", before: Some(&before), after: Some(&after) };
            let refused = blobs.written(&[update], rev(2));
            assert!(matches!(refused, Err(ReferenceError::Unlike { .. })), "{after:?}: {refused:?}");
        }
    }
}

proptest! {
    /// After any writes, a blob has a row exactly if a record refers to it or it is temporary.
    #[test]
    fn references_match_the_current_records(
        commits in prop::collection::vec(prop::collection::btree_map(0usize..4, prop::collection::btree_set(0u8..5, 0..4), 1..4), 0..20)
    ) {
        const PATHS: [&str; 4] = ["a/0", "a/1", "a/2", "a/3"];
        let mut blobs = Blobs::default();
        let mut records: BTreeMap<&str, Vec<u8>> = BTreeMap::new();
        for (number, commit) in commits.iter().enumerate() {
            for wanted in commit.values().flatten().filter(|wanted| !blobs.0.contains_key(&cid(**wanted))).collect::<Vec<_>>() {
                blobs.apply(&Change::Uploaded { cid: cid(*wanted), bytes: 10, media_type: "image/png".into(), at: Micros(0) });
            }
            let after: Vec<(usize, Vec<u8>)> = commit.iter().map(|(path, after)| (*path, after.iter().copied().collect())).collect();
            let writes: Vec<(&str, Vec<u8>, &[u8])> = after.iter().map(|(path, after)| {
                let path = PATHS[*path];
                (path, records.get(path).cloned().unwrap_or_default(), after.as_slice())
            }).collect();
            let writes: Vec<(&str, &[u8], &[u8])> = writes.iter().map(|(path, before, after)| (*path, before.as_slice(), *after)).collect();
            write(&mut blobs, &writes, number as u64 + 1).expect("all exist");
            for (path, after) in after {
                records.insert(PATHS[path], after);
            }
            for (cid_found, blob) in &blobs.0 {
                let expected: BTreeSet<&str> = records.iter()
                    .filter(|(_, numbers)| numbers.iter().any(|number| cid(*number) == *cid_found))
                    .map(|(path, _)| *path).collect();
                prop_assert_eq!(blob.records.keys().map(String::as_str).collect::<BTreeSet<_>>(), expected);
            }
            for number in records.values().flatten() {
                prop_assert!(blobs.public(&cid(*number)).is_some(), "a record refers to a blob that has no row");
            }
        }
        let mut out = Writer::new();
        blobs.encode(&mut out);
        let mut input = Reader::new(Bytes::from(out.into_vec()));
        prop_assert_eq!(Blobs::decode(&mut input).expect("blobs"), blobs);
        prop_assert_eq!(input.finish(), Ok(()));
    }
}

#[test]
fn excerpts_and_totals_match_the_full_list() {
    use highwater_base::Random as _;
    let mut random = highwater_base::random::SplitMix::new(17);
    let (mut full, mut durable, mut usage) = (Blobs::default(), Blobs::default(), Usage::default());
    let (mut pending, mut records) = (Vec::<Change>::new(), BTreeMap::<String, Value>::new());
    for step in 1..3_000 {
        let (cid, path) =
            (Cid::of(Codec::Raw, &[random.next_u64() as u8 % 3]), format!("a.b.c/{}", random.next_u64() % 6));
        let fields = [("$type".to_owned(), Value::Text("blob".into())), ("ref".to_owned(), Value::Link(cid))];
        let after =
            if random.next_u64().is_multiple_of(3) { Value::Null } else { Value::Map(fields.into_iter().collect()) };
        let (writes, rev) =
            ([Written { path: &path, before: records.get(&path), after: Some(&after) }], Tid::new(step, 0));
        let expected = full.written(&writes, rev);
        assert_eq!(durable.written_after(usage, &Vec::from_iter(&pending), &writes, rev), expected, "step {step}");
        let changes = match expected {
            Ok(changes) if step % 7 != 0 => {
                records.insert(path, after);
                changes
            }
            _ => vec![Change::Uploaded { cid, bytes: 5, media_type: "a/b".into(), at: Micros(step) }],
        };
        changes.iter().for_each(|change| full.apply(change));
        pending.extend(changes);
        if random.next_u64().is_multiple_of(4) {
            pending.drain(..).for_each(|change| usage.apply(&mut durable, &change));
            assert_eq!(usage, Usage::of(&full));
        }
    }
}
