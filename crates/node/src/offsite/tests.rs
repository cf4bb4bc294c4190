//! Tests of the stored format, of retention and of the choice of a point. The simulator tests rounds.

use super::cipher::{Cipher, Version};
use super::listing::Listing;
use super::manifest::{Manifest, Part, Range, version_of};
use super::packer::Packer;
use super::point::{Run, ranked};
use super::record::{Reason, Record};
use super::retention::{DAY_MS, HOUR_MS, expired, expired_for};
use super::*;
use crate::api::offsite::{History, Origin};
use highwater_base::{Digest, Millis, wire};
use highwater_disk::{Disk as _, SimDisk};
use highwater_store::Folder;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const KEY: &str = "0123456789abcdef0123456789abcdef";

fn cipher(key: &str) -> Cipher {
    Cipher(Some(Key::new(key.as_bytes()).unwrap()))
}

fn manifest(path: &str) -> Manifest {
    let range = Range { pack: [1; 16], offset: 2, bytes: 300, stored_bytes: 300, digest: Digest::of(b"") };
    let origin = Origin { process: 4, replica: 5, opened_at: 6, term: 7 };
    let position = Some(Position {
        origin,
        applied: 9,
        written: 8,
        history: History { restores: 10, nonce: 11 },
        is_corrupt: false,
    });
    let part =
        Part { position, fault: Some("why".into()), files: [(path.into(), vec![range])].into(), pages: vec![range] };
    Manifest {
        cluster_id: "hw-1".into(),
        node: 1,
        groups: 2,
        may_lack_jobs: false,
        parts: [("g0".into(), part)].into(),
    }
}

#[test]
fn draft_1_matches_its_golden_file() {
    let files = manifest("store/g0/data-00000001").parts.remove("g0").unwrap().files;
    let object = cipher(KEY).frame_object("draft", Version::One, &[3; 16], &wire::encode(&[], &files));
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/offsite-draft-1.bin");
    if std::env::var_os("HIGHWATER_WRITE_GOLDEN").is_some() && !golden.exists() {
        std::fs::write(&golden, &object).unwrap();
    }
    let stored = std::fs::read(golden).unwrap();
    assert_eq!(wire::decode(&cipher(KEY).open_object("draft", &stored).unwrap()), Ok(files));
}

#[test]
fn version_1_matches_its_golden_file_and_rejects_changes() {
    let manifest = manifest("store/g0/data-00000001");
    let object = cipher(KEY).frame_object("name", manifest.version(), &[3; 16], &wire::encode(&[], &manifest));
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/offsite-manifest-1.bin");
    if std::env::var_os("HIGHWATER_WRITE_GOLDEN").is_some() && !golden.exists() {
        std::fs::write(&golden, &object).unwrap();
    }
    assert_eq!(std::fs::read(golden).unwrap(), object);
    let as_saved_on_windows = cipher(&format!("\u{feff}{KEY}\r\n"));
    assert_eq!(wire::decode(&as_saved_on_windows.open_object("name", &object).unwrap()), Ok(manifest));
    assert!(matches!(cipher(KEY).open_object("renamed", &object).map_err(Error::from), Err(Error::Corrupt(_))));
    for at in 0..object.len() - 32 {
        let mut forged = object[..object.len() - 32].to_vec();
        forged[at] ^= 2;
        forged.extend(Digest::of(&forged).0);
        let error = Error::from(cipher(KEY).open_object("name", &forged).unwrap_err());
        assert!(at != 8 || matches!(error, Error::Version(3)), "{error}");
        assert!(cipher(KEY).open_object("name", &object[..at]).is_err());
    }
}

#[test]
fn paths_stay_inside_the_stores() {
    assert!(manifest("pds/store/data-00000001").is_valid());
    for path in ["cluster", "../data-00000001", "/etc/passwd", "pds/../cluster", "wal/state"] {
        assert!(!manifest(path).is_valid(), "{path}");
    }
}

/// An index as a mirror writes it, for its padding.
fn padded_index() -> Vec<u8> {
    [&b"HWIX a base"[..], &[0; 4_085], b"HWIX a delta"].concat()
}

fn empty_bucket() -> Bucket {
    let disk = SimDisk::new(1);
    disk.create_directory(Path::new("/b")).unwrap();
    Bucket::new(Arc::new(Folder::new(Arc::new(disk), "/b")), cipher(KEY).0)
}

#[test]
fn an_index_is_compressed_only_once_every_node_can_read_that() {
    for (may_compress, version, uploaded_max) in [(false, Version::One, 4_200), (true, Version::Two, 100)] {
        let bucket = empty_bucket();
        let mut packer = Packer::new(bucket.clone(), History::default(), Sizes::default(), [0; 16]);
        packer.may_compress = may_compress;
        let mut ranges = Vec::new();
        packer.append(&mut ranges, &padded_index(), true).unwrap();
        packer.flush().unwrap();
        assert!(bucket.counters.uploaded_bytes.load(Ordering::Relaxed) <= uploaded_max);
        // A range that leaves a sparse pack keeps its form.
        packer.sparse.insert([0; 16]);
        packer.repair(&mut ranges).unwrap();
        packer.flush().unwrap();
        assert!(ranges[0].pack != [0; 16] && bucket.read_file(History::default(), &ranges).unwrap() == padded_index());
        for bytes in [ranges[0].bytes - 1, ranges[0].bytes + 1] {
            let other_length = bucket.read_file(History::default(), &[Range { bytes, ..ranges[0] }]);
            assert!(matches!(other_length, Err(Error::Corrupt(_))));
        }
        assert_eq!(version_of(&[(String::new(), ranges)].into()), version);
    }
}

#[test]
fn the_golden_manifest_and_pack_of_version_2_are_read() {
    const INDEX: &str = "store/g0/index-0000000000000001";
    let [manifest_file, pack_file] = ["offsite-manifest-2.bin", "offsite-pack-2.bin"]
        .map(|name| Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name));
    let pack_name = bucket::pack_name(History::default(), [1; 16]);
    if std::env::var_os("HIGHWATER_WRITE_GOLDEN").is_some() && !manifest_file.exists() {
        let compressed = zstd::bulk::compress(&padded_index(), 1).unwrap();
        let mut pack = Vec::new();
        cipher(KEY).append(&[1; 16], "", &compressed, &mut pack);
        let (bytes, stored_bytes) = (padded_index().len() as u32, compressed.len() as u32);
        let range = Range { pack: [1; 16], offset: 0, bytes, stored_bytes, digest: Digest::of(&padded_index()) };
        let mut manifest = manifest(INDEX);
        manifest.parts.get_mut("g0").unwrap().files.insert(INDEX.into(), vec![range]);
        let body = wire::encode(&[], &manifest);
        std::fs::write(&manifest_file, cipher(KEY).frame_object("name", manifest.version(), &[3; 16], &body)).unwrap();
        std::fs::write(&pack_file, pack).unwrap();
    }
    let stored = std::fs::read(manifest_file).unwrap();
    let manifest: Manifest = wire::decode(&cipher(KEY).open_object("name", &stored).unwrap()).unwrap();
    assert!(stored[8] == 2 && manifest.is_valid());
    assert_eq!(cipher(KEY).frame_object("name", manifest.version(), &[3; 16], &wire::encode(&[], &manifest)), stored);
    let bucket = empty_bucket();
    bucket.put(&pack_name, std::fs::read(pack_file).unwrap().into()).unwrap();
    assert!(bucket.read_file(History::default(), &manifest.parts["g0"].files[INDEX]).unwrap() == padded_index());
}

fn run(after: u64, began_ms: u64) -> Run {
    Run { history: History::default(), after, began_ms, id: after as u32, line: writer::Line::FIRST }
}

fn point(run: Run, number: u64, time_ms: u64) -> Point {
    Point::new(run, number, Millis(time_ms), Kind::Complete)
}

#[test]
fn retention_keeps_an_hour_of_points_and_then_one_an_hour() {
    let mut points = Vec::new();
    let end = 10 * DAY_MS;
    for (number, now) in (1..).zip((0..=end).step_by(60_000)) {
        points.push(point(run(0, 0), number, now));
        if now.is_multiple_of(HOUR_MS) {
            let expired = expired(&points, History::default(), Millis(now), 7 * DAY_MS);
            points.retain(|point| !expired.contains(point));
        }
    }
    assert!((7 * 24 + 60..7 * 24 + 64).contains(&points.len()), "{}", points.len());
    for at in (end - 7 * DAY_MS..end).step_by(600_000) {
        let missed_ms = at - choose(&points, Some(Millis(at))).unwrap().time.0;
        assert!(missed_ms <= if at < end - HOUR_MS { HOUR_MS } else { 0 }, "{at}");
    }
}

#[test]
fn the_last_point_of_a_run_is_not_thinned_out() {
    let minutes = |run, range: std::ops::Range<u64>| range.map(move |minute| point(run, minute, minute * 60_000));
    let points = Vec::from_iter(minutes(run(0, 0), 1..31).chain(minutes(run(30, 31 * 60_000), 31..200)));
    let expired = expired(&points, History::default(), Millis(200 * 60_000), 7 * DAY_MS);
    let kept = points.iter().filter(|point| !expired.contains(point)).map(|point| point.number);
    assert_eq!(Vec::from_iter(kept.take(3)), [30, 59, 119]);
    assert_eq!(choose(&points, None).unwrap().number, 199);
}

#[test]
fn a_late_manifest_of_a_deposed_leader_is_no_second_server() {
    let (old, new) = (run(0, 0), run(1, 30_000));
    let mut points = vec![point(old, 1, 10_000), point(old, 2, 30_500), point(new, 2, 30_100)];
    assert_eq!(choose(&points, None).unwrap().run, new);
    assert_eq!(branch::tips(&points), []);
    points.push(point(old, 3, 40_000));
    assert!(matches!(choose(&points, None), Err(Error::Ambiguous(both)) if both.len() == 2));
}

#[test]
fn a_restored_server_is_chosen_unless_its_clock_says_otherwise() {
    let restored = |time_ms| point(Run { history: History { restores: 1, nonce: 1 }, ..run(0, time_ms) }, 1, time_ms);
    let original = point(run(0, 50_000), 9, 60_000);
    assert_eq!(choose(&[original, restored(70_000)], None).unwrap(), restored(70_000));
    assert!(matches!(choose(&[original, restored(1_000)], None), Err(Error::Ambiguous(_))));
}

#[test]
fn a_restore_of_an_old_point_outranks_every_earlier_restore() {
    let first_of = |history, time_ms| point(Run { history, ..run(0, time_ms) }, 1, time_ms);
    let mut points =
        Vec::from_iter((0..3).map(|restores| first_of(History { restores, nonce: restores }, restores * 10)));
    let own = History { restores: 1, nonce: 9 };
    let history = ranked(&points, own);
    points.push(first_of(history, 30));
    assert_eq!((ranked(&points, own), choose(&points, None).unwrap()), (history, points[3]));
    assert_eq!(
        Vec::from_iter(points.iter().map(|point| choice::owner(&points) != Some(point.writer()))),
        [true, true, true, false]
    );
}

#[test]
fn an_earlier_release_takes_a_stored_position_for_another_replica_without_a_rollback() {
    let actual = manifest("").parts["g0"].position.unwrap();
    let stored = actual.to_stored();
    assert!(stored.origin != actual.origin && !actual.is_rolled_back_from(&stored));
    assert_eq!((stored.to_actual(), actual.to_actual()), (actual, actual));
}

#[test]
fn ended_line_is_live_again_after_its_next_point() {
    // Stored names: a move or a copy at 20 s, a write of the original at 30 s, and its takeover at 50 s.
    let names = [
        "0-0000000000000000-0-1000-11111111-1-10000-complete",
        "line-0-0000000000000000-00000-ended-1-20000",
        "line-0-0000000000000000-aaaaa",
        "0-0000000000000000-1-20000-aaaaa001-2-21000-complete",
        "0-0000000000000000-0-1000-11111111-2-30000-complete",
        "0-0000000000000000-2-40000-aaaaa002-3-41000-complete",
        "line-0-0000000000000000-00000-ended-2-50000",
        "line-0-0000000000000000-aaaaa-ended-3-50000",
        "line-0-0000000000000000-bbbbb",
        "0-0000000000000000-3-50000-bbbbb001-4-51000-complete",
    ];
    let chosen = |count: usize, at_ms: Option<u64>| {
        let points = listing_of(&names[..count]).points;
        choose(&points, at_ms.map(Millis)).ok().map(|point| point.line())
    };
    for (count, at_ms, expected) in [
        (3, None, Some("00000")),
        (4, None, Some("aaaaa")),
        (5, None, None),
        (6, None, None),
        (9, None, None),
        (10, None, Some("bbbbb")),
        (10, Some(15_000), Some("00000")),
        (10, Some(25_000), None),
    ] {
        assert_eq!(chosen(count, at_ms).as_deref(), expected, "{count} names, at {at_ms:?}");
    }
}

fn changes_before(bucket: &Bucket, points: &[Point], at_ms: Option<u64>) -> Vec<(Cause, u64, u64)> {
    let changes = line_changes(bucket, points, &choose(points, at_ms.map(Millis)).unwrap()).unwrap();
    changes.iter().map(|change| (change.cause, change.last.number, change.at.0)).collect()
}

#[test]
fn markers_match_their_golden_file() {
    let bucket = empty_bucket();
    let line = writer::Line(0xabcde);
    let runs = [run(0, 1_000), run(1, 20_000), Run { line, id: line.run_id(1), ..run(2, 40_000) }];
    let points = runs.map(|run| point(run, run.after + 1, run.began_ms + 500));
    let arrivals = [("0-1000", "one:/data"), ("1-20000", "two:/data")];
    let arrivals = arrivals.map(|(run, host)| format!("{run}-{:016x}", place::hash(host)));
    bucket.put_markers(&hosts::folder(History::default()), arrivals).unwrap();
    place::declare_line(&bucket, &runs[2], &["three:4439".to_owned()].into()).unwrap();
    let ends = [line::end_marker(&points[1], Millis(39_000)), line::takeover_marker(&points[1])];
    bucket.put_markers(bucket::POINTS, points.iter().map(Point::name).chain(ends)).unwrap();
    let mut written = Vec::new();
    for folder in ["0-0000000000000000/addresses-abcde", "0-0000000000000000/hosts", "points"] {
        written.extend(bucket.list(folder).unwrap().iter().map(|(name, _)| format!("{folder}/{name}")));
    }
    written.sort();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/offsite-markers-1.txt");
    if std::env::var_os("HIGHWATER_WRITE_GOLDEN").is_some() && !golden.exists() {
        std::fs::write(&golden, written.join("\n") + "\n").unwrap();
    }
    assert_eq!(written, Vec::from_iter(std::fs::read_to_string(golden).unwrap().lines()));

    let points = bucket.points().unwrap();
    assert_eq!(choose(&points, None).unwrap().line(), "abcde");
    assert_eq!(changes_before(&bucket, &points, None), [(Cause::Addresses, 2, 39_000), (Cause::Host, 1, 20_000)]);
}

#[test]
fn rollbacks_and_restores_are_line_changes_and_restarts_are_not() {
    let restarted = point(run(1, 20_000), 2, 21_000);
    let points = [
        point(run(0, 0), 1, 1_000),
        restarted,
        Point { kind: Kind::Kept, ..restarted },
        point(run(2, 30_000), 3, 31_000),
        point(Run { history: History { restores: 1, nonce: 1 }, ..run(0, 40_000) }, 1, 41_000),
    ];
    let changes = |at_ms| changes_before(&empty_bucket(), &points, Some(at_ms));
    assert_eq!(changes(25_000), []);
    assert_eq!(changes(35_000), [(Cause::Rollback, 2, 30_000)]);
    assert_eq!(changes(45_000), [(Cause::Restore, 3, 40_000)]);
}

fn listing_of(names: &[impl AsRef<str>]) -> Listing {
    Listing::parse(names.iter().map(|name| (name.as_ref().to_owned(), 0)))
}

/// The golden file has the names in the order in which they were written.
#[test]
fn restore_follows_the_records_of_the_golden_file() {
    let names = Vec::from_iter(include_str!("../../golden/offsite-owners-1.txt").lines());
    for name in names.iter().filter(|name| name.starts_with("owner-")) {
        assert_eq!(Record::parse(name).unwrap().name(), *name);
        assert_eq!(Record::parse(&format!("{name}.tmp")), None);
    }
    for (count, at_ms, expected, other_count, what) in [
        (2, None, Some("11111111-1"), 0, "the first owner"),
        (5, None, Some("11111111-1"), 1, "a second writer"),
        (8, None, Some("11111111-1"), 0, "a restored server without a point"),
        (9, None, Some("22222222-1"), 0, "a restored server"),
        (10, None, None, 0, "the original still runs"),
        (11, None, Some("33333333-2"), 1, "the restored server restarts"),
        (13, None, Some("11111111-2"), 0, "a takeover"),
        (14, None, Some("11111111-2"), 1, "the restored server still runs"),
        (14, Some(35_000), Some("11111111-1"), 1, "a time at which the other was the owner"),
        (19, None, Some("bbbbb001-3"), 0, "a move"),
    ] {
        let listing = listing_of(&names[..count]);
        let chosen = choose(&listing.points, at_ms.map(Millis)).ok();
        assert_eq!(chosen.map(|point| point.id()).as_deref(), expected, "{what}");
        let others = chosen.map_or(0, |chosen| other_writers(&listing.points, &chosen).len());
        assert_eq!(others, other_count, "{what}");
        let is_disputed = expected.is_none() || other_count > 0;
        let owner = chosen.unwrap_or(listing.points[0]).writer();
        assert_eq!(choice::is_shared(&listing, owner), is_disputed, "{what}");
    }
}

/// A copy of a single server starts as a cluster. The golden file has the names in the order in which they were written.
#[test]
fn restore_follows_the_record_unless_it_is_disputed() {
    let names = Vec::from_iter(include_str!("../../golden/offsite-owners-2.txt").lines());
    for (count, expected, other_count, what) in [
        (6, Some("aaaaa001-2"), 0, "a move"),
        (7, Some("aaaaa001-2"), 1, "the original runs, and has no new write"),
        (8, Some("aaaaa001-2"), 1, "its last upload crosses the move"),
        (9, None, 0, "both write"),
        (10, Some("aaaaa002-3"), 1, "the owner restarts"),
        (11, None, 0, "both are clusters"),
    ] {
        let listing = listing_of(&names[..count]);
        let chosen = choose(&listing.points, None).ok();
        assert_eq!(chosen.map(|point| point.id()).as_deref(), expected, "{what}");
        let others = chosen.map_or(0, |chosen| other_writers(&listing.points, &chosen).len());
        assert_eq!(others, other_count, "{what}");
    }
    let moved = listing_of(&names[..6]);
    let original = Point { line_ended_at: None, ..moved.points[0] };
    assert_eq!(ownership::corrections(&moved, &original.run, Some(original), true), [names[10], names[6]]);
    assert!(ownership::corrections(&listing_of(&names), &original.run, Some(original), true).is_empty());
}

/// One data directory has run on two hosts, and the points of the first have expired.
#[test]
fn directory_marker_lasts_as_long_as_its_line() {
    let names = Vec::from_iter(include_str!("../../golden/offsite-owners-3.txt").lines());
    let listing = listing_of(&names);
    let owner = choose(&listing.points, None).unwrap().writer();
    assert_eq!(line::directory_marker(owner, 0xd1), names[4]);
    assert!(listing.has_directory_of(owner));
    assert_eq!(listing.unused_markers(owner), [names[1], names[2], names[0]]);
}

/// A disk clone writes to the original's line. The golden file has the names in the order in which they were written.
#[test]
fn restore_names_the_other_branch_until_a_takeover() {
    let names = Vec::from_iter(include_str!("../../golden/offsite-owners-4.txt").lines());
    for (count, expected, other, what) in [
        (3, "22222222-2", None, "a restart"),
        (4, "22222222-2", Some("11111111-1"), "the original still runs"),
        (7, "33333333-4", Some("11111111-2"), "both have written, and the clone restarts"),
        (10, "33333333-4", Some("11111111-2"), "a takeover without a point"),
        (11, "aaaaa001-5", None, "a takeover"),
    ] {
        let listing = listing_of(&names[..count]);
        let chosen = choose(&listing.points, None).unwrap();
        assert_eq!(chosen.id(), expected, "{what}");
        let others = Vec::from_iter(other_writers(&listing.points, &chosen).iter().map(Point::id));
        assert_eq!(others, other.as_slice(), "{what}");
        assert_eq!(choice::is_shared(&listing, chosen.writer()), other.is_some(), "{what}");
    }
    let unmarked = listing_of(&[&names[..3], &names[4..7]].concat()).points;
    assert_eq!(other_writers(&unmarked, &choose(&unmarked, None).unwrap()).len(), 1);
    assert_eq!(branch::missing_markers(&unmarked, unmarked[0].writer()), [names[3]]);
}

#[test]
fn restore_to_an_earlier_time_names_a_line_that_has_ended_since() {
    let mut names = Vec::from_iter(include_str!("../../golden/offsite-owners-2.txt").lines().take(10));
    names.push("line-0-0000000000000000-00000-ended-3-60000");
    let points = listing_of(&names).points;
    let chosen = choose(&points, Some(Millis(50_000))).unwrap();
    assert_eq!(Vec::from_iter(other_writers(&points, &chosen).iter().map(Point::id)), ["11111111-3"]);
}

#[test]
fn takeovers_at_the_same_moment_make_a_restore_ask() {
    let listing = listing_of(&[
        "0-0000000000000000-0-1000-11111111-1-10000-complete",
        "1-0000000000000001-0-20000-22222222-1-21000-complete",
        "owner-1-0-0000000000000000-00000-30000-takeover-0000000000000000",
        "owner-1-1-0000000000000001-00000-30000-takeover-0000000000000000",
    ]);
    assert!(matches!(choose(&listing.points, None), Err(Error::Ambiguous(_))));
}

#[test]
fn restore_by_a_release_without_records_replaces_the_recorded_owner() {
    let listing = listing_of(&[
        "owner-1-0-0000000000000000-00000-1000-takeover-0000000000000000",
        "0-0000000000000000-0-1000-11111111-1-10000-complete",
        "1-0000000000000001-0-20000-22222222-1-21000-complete",
    ]);
    assert_eq!(choose(&listing.points, None).unwrap().id(), "22222222-1");
}

/// A container has a new host name, and so a new line, after each deploy.
#[test]
fn daily_moves_leave_only_the_points_and_markers_of_the_retention() {
    let mut names = Vec::<String>::new();
    let mut previous = None;
    for day in 1..=40 {
        let line = writer::Line(day as u32);
        let run = Run { line, id: line.run_id(1), ..run(2 * (day - 1), day * DAY_MS) };
        let [first, last] = [1, 2].map(|count| point(run, run.after + count, run.began_ms + count * HOUR_MS));
        let at = Millis(run.began_ms);
        let record = Record {
            number: day,
            reason: Reason::Move,
            writer: run.writer(),
            at,
            host: Some(day),
            next_takeover: None,
            is_cluster: false,
        };
        names.extend(previous.replace(last).map(|head| line::end_marker(&head, at)));
        names.extend([record.name(), line.marker(run.history), first.name(), last.name()]);
        if day == 3 {
            names.push(Point { kind: Kind::Kept, ..first }.name());
        }
        let listing = listing_of(&names);
        let mut deleted = listing.unused_markers(run.writer());
        deleted.extend(expired_for(&run, &listing, last.time, 7 * DAY_MS).iter().map(Point::name));
        names.retain(|name| !deleted.contains(name));
        let points = listing_of(&names).points;
        assert_eq!(choose(&points, None).unwrap().id(), last.id());
        let week_ago = last.time.0.saturating_sub(7 * DAY_MS).max(DAY_MS + 2 * HOUR_MS);
        assert!(week_ago - choose(&points, Some(Millis(week_ago))).unwrap().time.0 < DAY_MS, "day {day}");
    }
    assert!(names.len() <= 5 * 11, "{names:#?}");
}

/// Production keeps its points for a week. It was upgraded and deployed again, and then staging starts with an hour.
#[test]
fn ended_line_expires_by_its_own_retention() {
    let names = Vec::from_iter(include_str!("../../golden/offsite-owners-9.txt").lines());
    let listing = listing_of(&names);
    let staging = *listing.points.last().unwrap();
    assert_eq!(line::keep_marker(staging.writer(), HOUR_MS), names[names.len() - 2]);
    let now = Millis(DAY_MS);
    assert_eq!(expired_for(&staging.run, &listing, now, HOUR_MS), []);

    let shorter = Vec::from_iter(names.iter().map(|name| name.replace("-keep-604800000", "-keep-3600000")));
    let expired = expired_for(&staging.run, &listing_of(&shorter), now, HOUR_MS);
    assert_eq!(Vec::from_iter(expired.iter().map(Point::id)), ["11111111-1", "aaaaa001-2"]);
}

/// A copy has run twice in the owner's line, with a release without records.
#[test]
fn runs_of_an_older_copy_leave_the_line_of_a_takeover() {
    let names = Vec::from_iter(include_str!("../../golden/offsite-owners-5.txt").lines());
    for (stored, host, expected, what) in [
        (names.clone(), "a2", "11111111-1", "the stored markers"),
        (names[..5].to_vec(), "a2", "11111111-1", "a copy"),
        (names[..5].to_vec(), "a1", "33333333-3", "a rollback in place"),
        ([&names[..2], &names[3..5]].concat(), "a2", "33333333-3", "a downgrade on a new host"),
    ] {
        let bucket = empty_bucket();
        bucket.put_markers(bucket::POINTS, stored.into_iter().map(str::to_owned)).unwrap();
        bucket.put_markers(&hosts::folder(History::default()), [format!("1-20000-{host:0>16}")]).unwrap();
        stray_runs::separate(&bucket, &bucket.listing().unwrap()).unwrap();
        let listing = bucket.listing().unwrap();
        assert_eq!(choose(&listing.points, None).unwrap().id(), expected, "{what}");
        assert!(!stray_runs::separate(&bucket, &listing).unwrap(), "{what}");
    }
}

#[test]
fn stop_marker_expires_with_its_point() {
    let names = Vec::from_iter(include_str!("../../golden/offsite-owners-6.txt").lines());
    let listing = Listing::parse(names.iter().map(|name| ((*name).to_owned(), 0)));
    let head = choose(&listing.points, None).unwrap();
    assert_eq!(line::stop_marker(&head, 0xb1), names[3]);
    assert_eq!(listing.unused_markers(head.writer()), [names[1]]);
}

/// A container is rolled back as a second writer, is deployed again, and takes over. Staging writes the line `ccccc`.
#[test]
fn takeover_covers_the_earlier_lines_of_its_server() {
    let names = Vec::from_iter(include_str!("../../golden/offsite-owners-7.txt").lines());
    let points = listing_of(&names).points;
    for (at_ms, expected) in
        [(15_000, "11111111-1"), (25_000, "aaaaa001-2"), (30_500, "aaaaa001-2"), (45_000, "bbbbb002-6")]
    {
        assert_eq!(choose(&points, Some(Millis(at_ms))).unwrap().id(), expected, "at {at_ms}");
    }
    let [later, _] = lines_after(&points, Millis(25_000));
    assert_eq!(Vec::from_iter(later.iter().map(Point::id)), ["bbbbb001-5", "bbbbb002-6"]);
    assert_eq!(line::parent_marker(later[0].writer(), writer::Line(0xaaaaa)), names[11]);
    for restored in [points[1], later[0]] {
        let others = other_writers_at(&points, &restored, Some(Millis(25_000)));
        assert_eq!(Vec::from_iter(others.iter().map(Point::id)), ["11111111-1", "ccccc001-3"]);
    }
}

/// A restored server replaces the original, which later takes the backup over.
#[test]
fn takeover_does_not_cover_the_time_its_server_was_down() {
    let names = [
        "owner-1-0-0000000000000000-00000-1000-first-00000000000000a1",
        "0-0000000000000000-0-1000-11111111-1-10000-complete",
        "line-0-0000000000000000-00000-ended-1-20000",
        "owner-2-1-0000000000000001-00000-20000-restore-00000000000000a2",
        "1-0000000000000001-0-20000-22222222-1-21000-complete",
        "line-1-0000000000000001-00000-ended-1-40000",
        "owner-3-0-0000000000000000-00000-40000-takeover-00000000000000a1",
        "0-0000000000000000-2-40000-33333333-3-41000-complete",
    ];
    let at = Some(Millis(25_000));
    for (evidence, expected, other) in [
        ("0-0000000000000000-1-30000-44444444-2-31000-complete", "22222222-1", "11111111-1"),
        ("0-0000000000000000-0-1000-11111111-2-31000-complete", "11111111-1", "22222222-1"),
        ("line-0-0000000000000000-00000-ended-1-20000-running", "11111111-1", "22222222-1"),
    ] {
        let points = listing_of(&[&names[..], &[evidence]].concat()).points;
        let chosen = choose(&points, at).unwrap();
        assert_eq!(chosen.id(), expected, "{evidence}");
        assert_eq!(Vec::from_iter(other_writers_at(&points, &chosen, at).iter().map(Point::id)), [other], "{evidence}");
    }
}

/// The manual point is from a clock that was ahead.
#[test]
fn manual_point_is_the_default_until_the_owner_ends_it() {
    let names = Vec::from_iter(include_str!("../../golden/offsite-owners-8.txt").lines());
    let points = listing_of(&names[..4]).points;
    let manual = choose(&points, None).unwrap();
    assert_eq!(choice::manual_points_since(&points, Millis(20_000)), [manual]);
    assert_eq!(Vec::from_iter(other_writers(&points, &manual).iter().map(Point::id)), ["11111111-2"]);
    assert_eq!(line::end_marker(&manual, Millis(20_000)), names[4]);

    let points = listing_of(&names).points;
    assert_eq!(choose(&points, None).unwrap().id(), "11111111-2");
    assert_eq!(choose(&points, Some(Millis(90_000))).unwrap().id(), manual.id());
    assert_eq!(choice::manual_points_since(&points, Millis(20_000)), []);
}

#[test]
fn manual_point_of_a_second_writer_is_reported_but_not_restored() {
    let listing = listing_of(&Vec::from_iter(include_str!("../../golden/offsite-owners-11.txt").lines()));
    let [own, manual] = listing.points[..] else { panic!("two points") };
    for at in [None, Some(Millis(30_000))] {
        assert_eq!(choose(&listing.points, at).unwrap(), own);
        assert_eq!(other_writers_at(&listing.points, &own, at), [manual]);
    }
    assert_eq!(lines_after(&listing.points, own.time), [[], []]);
    assert_eq!(choice::manual_points_since(&listing.points, own.time), []);
    assert!(choice::is_shared(&listing, own.writer()) && !choice::is_left_out(&listing, own.writer()));
}

#[test]
fn manual_point_that_was_left_behind_is_a_change_for_later_ones() {
    let listing = listing_of(&Vec::from_iter(include_str!("../../golden/offsite-owners-12.txt").lines()));
    let [first, second] = listing.points[..] else { panic!("two points") };
    assert_eq!(choose(&listing.points, None).unwrap(), second);
    let change = LineChange { last: first, at: second.time, cause: Cause::Rollback, is_settled: false };
    assert_eq!(line_changes::left_manual_points(&listing, &second), [change]);
    assert_eq!(line_changes::left_manual_points(&listing, &first), []);
}
