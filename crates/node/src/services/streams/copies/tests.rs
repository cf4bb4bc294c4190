use super::registry::CopyRegistry;
use highwater_api::copies::{Exchange, Intent, Report, Role, View};
use highwater_base::random::SplitMix;
use highwater_base::{Incarnation, Offset};
use highwater_stream::owner::DatabaseHead;

fn head(epoch: u64, next: u64) -> DatabaseHead {
    DatabaseHead { incarnation: Incarnation::issue(&mut SplitMix::new(1)), next: Offset(next), epoch }
}

fn id(copy: u128) -> String {
    format!("{copy:032x}")
}

fn exchange(copy: u128, intent: Intent, epoch: u64, offset: u64) -> Exchange {
    let incarnation = head(0, 0).incarnation.get();
    let report = Report {
        path: "db".into(),
        id: id(copy),
        incarnation,
        role: Role::Failover,
        intent,
        epoch,
        offset,
        ..Report::default()
    };
    Exchange { reports: vec![report], watcher: (intent == Intent::Stay).then_some(copy as u64), ..Exchange::default() }
}

/// Copy 1 is the writer.
fn registry() -> CopyRegistry {
    let mut registry = CopyRegistry::new(0, 1, 0);
    registry.add("db", head(1, 100), 0);
    assert!(view(&registry, 0).settling);
    registry.record(&exchange(1, Intent::Stay, 1, 100), 0);
    registry
}

fn view(registry: &CopyRegistry, now: u64) -> View {
    registry.view("db", now).expect("it is listed")
}

#[test]
fn late_reports_undo_neither_a_release_nor_a_claim() {
    let mut registry = registry();
    registry.record(&exchange(2, Intent::Write, 0, 100), 1);
    registry.record(&exchange(3, Intent::Write, 0, 100), 2);
    assert!(!view(&registry, 2).is_free_for(&id(2)));
    registry.record(&exchange(1, Intent::Stay, 0, 100), 3);
    registry.record(&exchange(1, Intent::Stay, 1, 100), 4);
    assert!(view(&registry, 4).is_free_for(&id(2)) && !view(&registry, 4).is_free_for(&id(3)));
    registry.advance("db", Some(head(2, 180)), Some(2_u128.to_be_bytes()), 5);
    registry.record(&exchange(2, Intent::Stay, 0, 100), 6);
    assert_eq!(view(&registry, 6).live_writer().map(|writer| &writer.id), Some(&id(2)));
    assert_eq!(view(&registry, 6).next_writer, Some(id(3)));
}

#[test]
fn silent_writer_frees_the_database_and_then_leaves_it_vacant() {
    let registry = registry();
    let state = |now| (view(&registry, now).is_free_for(&id(2)), view(&registry, now).vacant);
    assert_eq!([2_999, 3_000, 7_000].map(state), [(false, false), (true, false), (true, true)]);
}

#[test]
fn busy_stream_wakes_a_watcher_once_per_report() {
    let mut registry = registry();
    let mut watch = exchange(2, Intent::Stay, 0, 100);
    registry.record(&watch, 0);
    for (next, is_urgent) in [(200, true), (300, false)] {
        watch.cursors = registry.update(&watch, 0).cursors;
        registry.advance("db", Some(head(1, next)), None, 0);
        assert_eq!(registry.is_urgent(&watch, 0), is_urgent);
        assert_eq!(registry.update(&watch, 0).databases[0].copies[1].lag_bytes, next - 100);
    }
    assert_eq!(CopyRegistry::new(0, 2, 0).update(&watch, 0).lost, [0]);
}

fn request(copy: u128, planned: bool) -> Exchange {
    let mut request = exchange(copy, Intent::Write, 0, 100);
    request.reports[0].planned = planned;
    request
}

#[test]
fn planned_switch_waits_longer_for_a_silent_writer() {
    let registry = registry();
    let may_claim = |planned| [4_000, 13_000].map(|now| registry.is_urgent(&request(2, planned), now));
    assert_eq!([may_claim(false), may_claim(true)], [[true, true], [false, true]]);
}

#[test]
fn planned_switches_do_not_make_a_database_contested() {
    for planned in [false, true] {
        let mut registry = registry();
        for epoch in 2..10 {
            let copy = u128::from(epoch % 2);
            registry.record(&request(copy, planned), 0);
            registry.record_claim("db", epoch, copy.to_be_bytes(), 0);
            registry.advance("db", Some(head(epoch, 100 * epoch)), Some(copy.to_be_bytes()), 0);
        }
        let mut facts = crate::api::databases::DatabaseFacts::default();
        registry.add_facts(&mut facts);
        assert_eq!(facts.contested.is_empty(), planned);
    }
}

#[test]
fn silent_capture_is_reported_until_it_closes_or_another_writer_claims() {
    const WEEK_MS: u64 = 7 * 86_400_000;
    let report = |suffix: &str, intent| {
        let mut exchange = Exchange { watcher: None, ..exchange(1, intent, 1, 100) };
        exchange.reports[0].id += suffix;
        exchange
    };
    let uncaptured = |registry: &mut CopyRegistry, now| {
        let mut facts = crate::api::databases::DatabaseFacts::default();
        registry.sweep(now);
        registry.add_facts(&mut facts);
        facts.uncaptured.first().map(|database| database.was_protected)
    };
    for (suffix, expected) in [("", None), ("-capture", Some(false)), ("-protect", Some(true))] {
        for is_closed in [false, true] {
            let mut registry = CopyRegistry::new(0, 1, 0);
            registry.add("db", head(1, 100), 0);
            registry.record(&report(suffix, Intent::Stay), 0);
            assert_eq!([2_999, 3_000, WEEK_MS].map(|now| uncaptured(&mut registry, now)), [None, expected, expected]);
            if is_closed {
                registry.record(&report(suffix, Intent::Close), WEEK_MS);
            } else {
                registry.advance("db", Some(head(2, 180)), Some(2_u128.to_be_bytes()), WEEK_MS);
            }
            assert_eq!(uncaptured(&mut registry, WEEK_MS), None);
        }
    }
}

#[test]
fn stored_captures_show_a_new_leader_what_has_vanished() {
    const GOLDEN: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/captures-1.json"));
    let mut report = Exchange { host: "web-1".into(), watcher: None, ..exchange(1, Intent::Stay, 1, 100) };
    report.reports[0].id += "-protect";
    report.reports[0].role = Role::Single;
    report.reports[0].interval_ms = 10_000;
    let lead = |head, reports: &[Exchange]| {
        let mut registry = CopyRegistry::new(0, 1, 0);
        registry.add("db", head, 0);
        for exchange in reports {
            registry.record(exchange, 0);
        }
        registry
    };
    let vanished = |registry: &mut CopyRegistry, now| {
        let mut facts = crate::api::databases::DatabaseFacts::default();
        registry.sweep(now);
        registry.add_facts(&mut facts);
        facts.uncaptured.pop().map(|database| database.host)
    };
    let golden: Vec<Exchange> = serde_json::from_str(GOLDEN).unwrap();
    assert_eq!(lead(head(1, 100), &[report]).open_captures()[0].reports, golden[0].reports);

    // A capture that was alive gets time to report, and one that had vanished does not.
    let mut second = lead(head(1, 100), &golden);
    assert_eq!([22_999, 23_000].map(|now| vanished(&mut second, now)), [None, Some("web-1".into())]);
    assert!(vanished(&mut lead(head(1, 100), &second.open_captures()), 3_000).is_some());

    let restored = DatabaseHead { incarnation: Incarnation::issue(&mut SplitMix::new(2)), ..head(1, 100) };
    for later in [head(2, 180), restored] {
        assert_eq!(vanished(&mut lead(later, &golden), 23_000), None);
    }
}
