use super::*;

#[test]
fn chain_is_awaited_to_its_end_and_a_swap_is_not() {
    let moves = [("a", "b"), ("b", "c"), ("x", "y"), ("y", "x"), ("same", "same")];
    let order = Order { moves: moves.map(|(old, new)| (old.to_owned(), new.to_owned())).into(), ..Order::default() };
    for (name, awaited) in [("a", &["b", "c"][..]), ("b", &["c"]), ("c", &[]), ("x", &[]), ("same", &[])] {
        assert_eq!(order.chain(name), awaited, "{name}");
    }
}

#[test]
fn replacement_follows_a_renamed_arrival_but_no_later_or_stuck_one() {
    let mut order = Order::default();
    let mut uploads = BTreeMap::from([("app", Upload::Unsent(0))]);
    order.join("app", true);
    assert_eq!(order.awaited_bytes("app", Awaited::All, |name| uploads[name]), Some(0));
    for (changes, awaited) in [
        (&[("partial", Upload::Unsent(1)), ("damaged", Upload::Stuck)][..], Some(1)),
        (&[("partial", Upload::Missing), ("archive", Upload::Unsent(2))], Some(2)),
        (&[("tenant", Upload::Unsent(4))], Some(2)),
        (&[("archive", Upload::Replicated)], None),
    ] {
        for (name, upload) in changes {
            if uploads.insert(name, *upload).is_none() {
                order.join(name, false);
            }
        }
        order.settle(|name| uploads[name]);
        assert_eq!(order.awaited_bytes("app", Awaited::All, |name| uploads[name]), awaited);
    }
}

#[test]
fn commit_that_replaces_rows_is_awaited_for_its_age_and_not_as_a_first_upload() {
    for (age, gained, awaited) in [(1, Some(5), Some(5)), (3, Some(5), None), (1, None, None)] {
        let mut order = Order::default();
        order.join("app", true);
        order.join("other", false);
        order.ages.insert("app".to_owned(), Age { changed_at: (2, 0), ..Age::default() });
        order.settle(|_| Upload::Unsent(1));
        order.ages.insert("other".to_owned(), Age { changed_at: (age, 0), ..Age::default() });
        order.settle(|_| Upload::Rewritten(gained));
        assert_eq!(order.awaited_bytes("app", Awaited::All, |_| Upload::Rewritten(gained)), awaited);
    }
}

#[test]
fn replacement_outlasts_scratch_databases_that_keep_coming_and_going() {
    let mut order = Order::default();
    order.join("app", true);
    let waits = (0..10).map(|number| {
        let scratch = format!("scratch-{number}");
        let upload = |name: &str| if name == "app" || name == scratch { Upload::Unsent(1) } else { Upload::Missing };
        order.join(&scratch, false);
        order.settle(upload);
        order.awaited_bytes("app", Awaited::All, upload)
    });
    assert_eq!(waits.flatten().count(), 1 + FOLLOWED_DEPARTURES_MAX as usize);
}

/// Regression: each save through a temporary name made it wait for the temporary files of that moment.
#[test]
fn replacement_follows_every_rename_to_a_new_name_and_none_over_a_database() {
    let mut order = Order::default();
    let mut uploads = BTreeMap::new();
    let mut step = |old: Option<&'static str>, joined: &[(&'static str, bool)]| {
        if let Some(old) = old {
            uploads.remove(old);
            order.departures.insert(old.to_owned(), Some(joined[0].0.to_owned()));
        }
        for (name, is_replacement) in joined {
            uploads.insert(*name, Upload::Unsent(1));
            order.join(name, *is_replacement);
        }
        let upload = |name: &str| uploads.get(name).copied().unwrap_or(Upload::Missing);
        order.settle(upload);
        order.awaited_bytes("app", Awaited::All, upload)
    };
    assert_eq!(step(None, &[("app", true), ("a", false)]), Some(1));
    for (old, new) in [("a", "b"), ("b", "c"), ("c", "d"), ("d", "saved.tmp")] {
        assert_eq!(step(Some(old), &[(new, false)]), Some(1));
    }
    assert_eq!(step(Some("saved.tmp"), &[("saved", true), ("saved.tmp", false), ("other.tmp", false)]), None);
}

#[test]
fn replacement_that_leaves_unsent_is_overtaken_until_the_examination_ends() {
    let mut order = Order::default();
    order.join("app", true);
    order.ages.insert("app".to_owned(), Age::default());
    order.settle(|_| Upload::Unsent(0));
    assert_eq!(order.overtaken(|_| true), None);
    assert_eq!(order.overtaken(|_| false).map(String::as_str), Some("app"));
    order.settle(|_| Upload::Missing);
    assert_eq!(order.overtaken(|_| false), None);
}

#[test]
fn replacements_follow_older_ones_and_never_each_other() {
    const NAMES: [&str; 4] = ["a", "b", "c", "d"];
    // Each name is moved to any name or to none, and has any of three ages.
    let digits = |number: usize, base: usize| (0..NAMES.len() as u32).map(move |place| number / base.pow(place) % base);
    for (moves, ages) in (0..5_usize.pow(4)).flat_map(|moves| (0..3_usize.pow(4)).map(move |ages| (moves, ages))) {
        let mut order = Order::default();
        for ((name, new), age) in NAMES.into_iter().zip(digits(moves, 5)).zip(digits(ages, 3)) {
            order.moves.extend(NAMES.get(new).map(|new| (name.to_owned(), (*new).to_owned())));
            order.ages.insert(name.to_owned(), Age { changed_at: (age as i64, 0), ..Age::default() });
        }
        let mut sent = Vec::new();
        while sent.len() < NAMES.len() {
            let upload = |name: &str| if sent.contains(&name) { Upload::Replicated } else { Upload::Unsent(1) };
            let is_ready =
                |name: &&str| !sent.contains(name) && order.awaited_bytes(name, Awaited::All, upload).is_none();
            sent.push(NAMES.into_iter().rfind(is_ready).unwrap_or_else(|| panic!("{:?} {ages}", order.moves)));
        }
        assert!(!order.moves.is_empty() || sent.is_sorted_by_key(|name| order.ages[*name]), "{sent:?}");
    }
}

/// Regression: the next file of the archive's name was younger, so that the emptied database went first.
#[test]
fn replacement_waits_for_an_archive_that_is_saved_again() {
    for is_new in [true, false] {
        let mut order = Order::default();
        let join = |order: &mut Order, name: &str, is_replacement: bool, second| {
            order.join(name, is_replacement);
            order
                .ages
                .extend(is_replacement.then(|| (name.to_owned(), Age { changed_at: (second, 0), ..Age::default() })));
            order.settle(|_| Upload::Unsent(1));
        };
        let waits = |order: &Order| {
            ["app", "archive"].map(|name| order.awaited_bytes(name, Awaited::All, |_| Upload::Unsent(1)).is_some())
        };
        join(&mut order, "archive", !is_new, 1);
        join(&mut order, "app", true, 2);
        let departure = order.leave("archive", None);
        join(&mut order, "archive", true, 3);
        assert_eq!(waits(&order), [true, !is_new]);
        order.end("archive", departure, true);
        assert_eq!(waits(&order), [false, true]);
    }
}
