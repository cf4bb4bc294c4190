//! Manual backups into a prefix that has an owner.

use super::{restore, staging_for, wait_until_shared, with_complete_copy, with_older_copy};
use crate::fixture::{Server, copy_folder, folder, highwater, text, wait_for};
use crate::offsite::{Bucket, append, append_and_wait};
use crate::pds::base;
use crate::shim::{self, Injected};
use highwater_disk::{OsDisk, SystemRandom};
use highwater_node::backup::manifest::{self, Manifest};
use highwater_node::offsite::{ManualBackup, upload_backup, upload_manual};

/// A restore returns `expected` with this warning, and names the point that has `other`.
fn assert_restores_with(bucket: &Bucket, warning: &str, [expected, other]: [&str; 2]) {
    let (output, notes) = restore(bucket);
    assert_eq!(notes, expected, "{}", output.stderr);
    let others = output.json()["other_writers"].take();
    let point = others.as_array().and_then(|points| points.last()?.as_str()).expect("a point");
    output.fails(0, &[warning, &format!("--point {point} ")]);
    let file = bucket.folder.with_file_name(point);
    drop(std::fs::remove_file(&file));
    bucket.run(&["restore", "--stream", "notes/one"], &["--to", text(&file), "--point", point]).ok();
    assert_eq!(std::fs::read_to_string(file).expect("restored"), other);
}

/// Regression: a restore returned the test's data, and a repeated takeover changed nothing.
#[test]
fn manual_backup_of_a_test_restore_does_not_replace_the_owner() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut production = bucket.server(folder.path(), "100ms");
    append_and_wait(&base(&production), "old ");
    let mut staging = staging_for(&production, &bucket);
    staging.options.clear();
    bucket.run(&["restore", "--data", text(&staging.data)], &[]).ok();
    staging.restart();
    append(&base(&staging), "test");
    // So far the copy lacks nothing, like a real recovery.
    for note in ["", "real"] {
        if !note.is_empty() {
            append_and_wait(&base(&production), note);
        }
        bucket.run(&["backup", &base(&staging)], &[]).ok();
        highwater(["backup", "take-over", "--url", &base(&production)]).ok();
        let (output, notes) = restore(&bucket);
        assert_eq!((notes, output.stderr.contains("warning")), (format!("old {note}"), false), "{}", output.stderr);
    }

    production.terminate();
    bucket.run(&["backup", &base(&staging)], &[]).ok();
    assert_restores_with(&bucket, "a later manual backup", ["old real", "old test"]);
}

/// Regression: it was compared with the second writer's own last point, and became the default restore.
#[test]
fn manual_backup_of_a_second_writer_does_not_replace_the_owner() {
    for (set_up, expected) in [(with_older_copy as fn(&Bucket) -> _, "old real"), (with_complete_copy, "old ")] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let [mut production, mut staging] = set_up(&bucket);
        production.restart();
        highwater(["backup", "take-over", "--url", &base(&production)]).ok();
        production.kill();
        if expected == "old real" {
            staging.restart();
            append_and_wait(&base(&staging), "test");
        }
        bucket.run(&["backup", &base(&staging)], &[]).fails(0, &["only with --point"]);
        assert_restores_with(&bucket, "a later manual backup", [expected, "old test"]);
    }
}

#[test]
fn manual_backup_that_continues_the_owner_is_the_default() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, mut staging] = with_older_copy(&bucket);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    staging.terminate();
    let owners_point = restore(&bucket).0.json()["point"].take();
    server.options.clear();
    server.restart();
    append(&base(&server), " too");
    bucket.run(&["backup", &base(&server)], &[]).ok();
    assert_eq!(restore(&bucket).1, "old real too");

    // So is that of a real recovery without `offsite`.
    server.kill();
    bucket.replace(&mut server, &["--point", owners_point.as_str().expect("a point")]);
    append(&base(&server), " again");
    bucket.run(&["backup", &base(&server)], &[]).ok();
    assert_restores_with(&bucket, "a later manual backup", ["old real again", "old real"]);
}

/// Regression: a restore returned the manual point for as many days as the clock had been ahead.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn manual_backup_from_a_clock_that_was_ahead_does_not_hide_later_writes() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = Server::new(folder.path());
    server.options = bucket.flags("100ms").map(str::to_owned).into();
    server.preload = Some(shim::build(folder.path()));
    let jump = Injected::clock_ahead(&server.data);
    server.restart();
    append_and_wait(&base(&server), "old ");
    bucket.run(&["backup", &base(&server)], &[]).ok();
    server.kill();
    drop(jump);
    server.restart();
    append(&base(&server), "real");
    server.terminate();
    assert_eq!(restore(&bucket).1, "old real");
}

/// Regression: with only manual points, a copy's data became the default restore without a word.
#[test]
fn restore_names_the_manual_point_that_a_copy_has_left_behind() {
    for (is_restored, has_offsite) in [(false, false), (false, true), (true, false), (true, true)] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let mut production = Server::new(folder.path());
        production.restart();
        append(&base(&production), "old ");
        bucket.run(&["backup", &base(&production)], &[]).ok();
        production.terminate();
        let mut staging = staging_for(&production, &bucket);
        if !is_restored {
            copy_folder(&production.data, &staging.data);
        }
        production.restart();
        append(&base(&production), "real");
        bucket.run(&["backup", &base(&production)], &[]).ok();
        let (real, _) = restore(&bucket);
        assert!(!real.stderr.contains("warning"), "{}", real.stderr);
        let advice = format!("--point {} ", real.json()["point"].as_str().expect("a point"));

        if is_restored {
            bucket.run(&["restore", "--data", text(&staging.data)], &[]).ok();
        }
        if has_offsite {
            staging.options = bucket.flags("100ms").map(str::to_owned).into();
        }
        staging.restart();
        if has_offsite {
            append_and_wait(&base(&staging), "test");
        } else {
            append(&base(&staging), "test");
            bucket.run(&["backup", &base(&staging)], &[]).fails(0, &["does not continue", &advice]);
            // The copy's next backup continues its own.
            bucket.run(&["backup", &base(&staging)], &[]).ok();
        }
        restore(&bucket).0.fails(0, &["warning: the line of writes changed", &advice]);

        // It may have been a rollback or a recovery after all.
        if has_offsite {
            highwater(["backup", "take-over", "--url", &base(&staging)]).ok();
            let (output, notes) = restore(&bucket);
            assert!(notes.ends_with("test") && !output.stderr.contains("warning"), "{}", output.stderr);
        }
    }
}

#[test]
fn server_that_begins_to_use_offsite_continues_its_manual_points() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = Server::new(folder.path());
    server.restart();
    append(&base(&server), "old ");
    bucket.run(&["backup", &base(&server)], &[]).ok();
    server.kill();
    bucket.run(&["backup", "--data", text(&server.data)], &[]).ok();
    server.options = bucket.flags("100ms").map(str::to_owned).into();
    server.restart();
    append_and_wait(&base(&server), "real");
    let (output, notes) = restore(&bucket);
    assert_eq!((notes.as_str(), output.stderr.contains("warning")), ("old real", false), "{}", output.stderr);
}

/// Production and a copy of it without `offsite`, which have both written since production's manual backup.
fn with_diverged_copy(bucket: &Bucket) -> [Server; 2] {
    let mut production = Server::new(bucket.folder.parent().expect("a parent"));
    production.restart();
    append(&base(&production), "old ");
    bucket.run(&["backup", &base(&production)], &[]).ok();
    production.terminate();
    let mut staging = staging_for(&production, bucket);
    copy_folder(&production.data, &staging.data);
    for (server, note) in [(&mut production, "real"), (&mut staging, "test")] {
        server.restart();
        append(&base(server), note);
    }
    [production, staging]
}

/// Regression: a copied crontab fires at the same time, and neither backup saw the other's point.
#[test]
fn overlapping_backups_of_a_server_and_its_copy_name_each_other() {
    for _ in 0..4 {
        let folder = folder();
        let bucket = &Bucket::new(folder.path());
        let urls = with_diverged_copy(bucket).map(|server| (base(&server), server));
        let outputs = std::thread::scope(|scope| {
            let backups = urls.each_ref().map(|(url, _)| scope.spawn(move || bucket.run(&["backup", url], &[])));
            backups.map(|backup| backup.join().expect("it ends").stderr)
        });
        assert!(outputs.iter().any(|stderr| stderr.contains("does not continue")), "{outputs:?}");
        restore(bucket).0.fails(0, &["warning: the line of writes changed"]);
    }
}

/// Regression: the copy's next point ended the warning.
#[test]
fn copy_with_offsite_does_not_hide_the_manual_backups_of_its_original() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [production, mut staging] = with_diverged_copy(&bucket);
    staging.terminate();
    staging.options = bucket.flags("100ms").map(str::to_owned).into();
    staging.restart();
    append_and_wait(&base(&staging), " and");
    bucket.run(&["backup", &base(&production)], &[]).fails(0, &["only with --point"]);
    append_and_wait(&base(&staging), " more");
    assert_restores_with(&bucket, "may lack the other's writes", ["old test and more", "old real"]);
}

/// Regression: without an owner, a restore returned the misdated point in place of every later one.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn manual_backup_replaces_one_that_it_continues_whatever_their_times() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = Server::new(folder.path());
    server.preload = Some(shim::build(folder.path()));
    let jump = Injected::clock_ahead(&server.data);
    server.restart();
    append(&base(&server), "old ");
    bucket.run(&["backup", &base(&server)], &[]).ok();
    server.kill();
    drop(jump);
    server.restart();
    for (note, expected) in [("real", "old real"), (" too", "old real too")] {
        append(&base(&server), note);
        bucket.run(&["backup", &base(&server)], &[]).ok();
        let (output, notes) = restore(&bucket);
        assert_eq!((notes.as_str(), output.stderr.contains("warning")), (expected, false), "{}", output.stderr);
    }
}

/// Regression: a damaged newest point showed no missing write.
#[test]
fn copy_is_compared_with_the_last_intact_manual_point() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [production, staging] = with_diverged_copy(&bucket);
    let back_up = || bucket.run(&["backup", &base(&production)], &[]).json()["point"].take();
    let entries = || std::fs::read_dir(&bucket.folder).expect("listed").map(|entry| entry.expect("read").path());
    let intact = back_up();
    let before = Vec::from_iter(entries());
    back_up();
    let newest = entries().find(|path| !before.contains(path)).expect("the data of the second point");
    std::fs::remove_dir_all(newest).expect("removed");
    bucket.run(&["backup", &base(&staging)], &[]).ok();
    restore(&bucket).0.fails(0, &[&format!("--point {} ", intact.as_str().expect("a point"))]);
}

/// A stopped server whose newest restore point has the note "old ", and is dated five days ahead.
fn with_future_point(bucket: &Bucket, has_offsite: bool) -> Server {
    let folder = bucket.folder.parent().expect("a parent");
    let mut server = Server::new(folder);
    server.preload = Some(shim::build(folder));
    let _jump = Injected::clock_ahead(&server.data);
    if has_offsite {
        server.options = bucket.flags("100ms").map(str::to_owned).into();
    }
    server.restart();
    if has_offsite {
        append_and_wait(&base(&server), "old ");
    } else {
        append(&base(&server), "old ");
        bucket.run(&["backup", &base(&server)], &[]).ok();
    }
    server.terminate();
    server.options.clear();
    server
}

/// Regression: a restore took the server's misdated last point.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn manual_backup_follows_a_future_point_of_the_owner() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = with_future_point(&bucket, true);
    server.restart();
    for (note, expected) in [("real", "old real"), (" too", "old real too")] {
        append(&base(&server), note);
        bucket.run(&["backup", &base(&server)], &[]).ok();
        assert_restores_with(&bucket, "a later manual backup", [expected, "old "]);
    }
    server.terminate();
    server.options = bucket.flags("100ms").map(str::to_owned).into();
    server.restart();
    append_and_wait(&base(&server), " again");
    let (output, notes) = restore(&bucket);
    assert_eq!((notes.as_str(), output.stderr.contains("warning")), ("old real too again", false), "{}", output.stderr);
}

/// An earlier release does not store which point its backup follows, and neither does an upload without `points_before`.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn restore_names_a_manual_backup_that_a_wrong_clock_hides() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = with_future_point(&bucket, true);
    server.restart();
    append(&base(&server), "real");
    let taken = folder.path().join("taken");
    highwater(["backup", &base(&server), text(&taken)]).ok();
    let opened = highwater_server::bucket::open(&bucket.url, Some(&bucket.key)).expect("it opens");
    upload_backup(&opened, &OsDisk::new(), &taken, &[], false, &mut SystemRandom, &mut |_| {}).expect("uploaded");
    assert_restores_with(&bucket, "although its time is earlier", ["old ", "old real"]);
}

/// Regression: a restore silently took the point that the server had been restored from.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn manual_backup_of_a_restored_server_follows_a_future_point() {
    for has_offsite in [false, true] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let mut server = with_future_point(&bucket, has_offsite);
        let future_point = restore(&bucket).0.json()["point"].take();
        bucket.replace(&mut server, &[]);
        append(&base(&server), "real");
        bucket.run(&["backup", &base(&server)], &[]).ok();
        let (output, notes) = restore(&bucket);
        assert_eq!(notes, "old real", "{}", output.stderr);
        // It may have been a test restore.
        output.fails(0, &[&format!("--point {} ", future_point.as_str().expect("a point"))]);
    }
}

/// Regression: the copy was compared with no point of the owner, so the command did not say that it is a copy.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn manual_backup_of_an_older_copy_does_not_follow_a_future_point() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut production = with_future_point(&bucket, true);
    let mut staging = staging_for(&production, &bucket);
    copy_folder(&production.data, &staging.data);
    let _jump = Injected::clock_ahead(&production.data);
    production.options = bucket.flags("100ms").map(str::to_owned).into();
    production.restart();
    append(&base(&production), "real");
    production.terminate();
    staging.restart();
    append(&base(&staging), "test");
    bucket.run(&["backup", &base(&staging)], &[]).fails(0, &["only with --point"]);
    assert_restores_with(&bucket, "may lack the other's writes", ["old real", "old test"]);
}

/// Regression: a point that another node added during the backup made it a second writer's until a takeover.
#[test]
fn backup_through_a_node_whose_clock_is_ahead_is_no_copy() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let server = bucket.server(folder.path(), "100ms");
    append_and_wait(&base(&server), "old ");
    let opened = highwater_server::bucket::open(&bucket.url, Some(&bucket.key)).expect("it opens");
    let points_before = opened.points().expect("listed");
    let (disk, taken) = (OsDisk::new(), folder.path().join("taken"));
    highwater(["backup", &base(&server), text(&taken)]).ok();
    let mut ahead = Manifest::read(&disk, &taken).expect("read");
    ahead.began_ms += 3_600_000;
    std::fs::write(taken.join(manifest::NAME), ahead.encode()).expect("written");
    append_and_wait(&base(&server), "real");
    let upload = |points_before| {
        let manual = ManualBackup { folder: &taken, faults: &[], may_lack_jobs: false, points_before };
        upload_manual(&opened, &disk, &manual, &mut SystemRandom, &mut |_| {}).expect("uploaded");
        let (output, notes) = restore(&bucket);
        (notes, output.stderr.contains("warning"))
    };
    assert_eq!(upload(Some(&points_before)), ("old real".to_owned(), false));
    // The same backup is a copy's if those writes were stored before it began.
    assert_eq!(upload(None), ("old real".to_owned(), true));
}

/// Regression: only restores named the copy, and the owner's status stayed healthy.
#[test]
fn owner_reports_the_manual_backup_of_a_second_writer_until_a_takeover() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_older_copy(&bucket);
    staging.options.clear();
    staging.restart();
    bucket.run(&["backup", &base(&staging)], &[]).fails(0, &["only with --point"]);
    production.restart();
    wait_until_shared(&production, true);
    highwater(["backup", "take-over", "--url", &base(&production)]).ok();
    wait_until_shared(&production, false);
}

/// Regression: a copy that lacked nothing was never reported, and a restore took its backup for the owner's own.
#[test]
fn running_owner_tells_the_manual_backup_of_a_test_restore_from_its_own() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    // An idle owner looks at the bucket every 40 s. With a short retention it also does so after each point, and it
    // then looks at the backups from a clock that is ahead.
    let mut production = Server::new(folder.path());
    production.options =
        [&bucket.flags("100ms")[..], &["--offsite-keep", "1s"]].concat().into_iter().map(str::to_owned).collect();
    production.restart();
    append_and_wait(&base(&production), "old ");

    let opened = highwater_server::bucket::open(&bucket.url, Some(&bucket.key)).expect("it opens");
    let upload_from = |server: &Server, name: &str| {
        let (disk, taken) = (OsDisk::new(), folder.path().join(name));
        highwater(["backup", &base(server), text(&taken)]).ok();
        let mut ahead = Manifest::read(&disk, &taken).expect("read");
        ahead.began_ms += 3_600_000;
        std::fs::write(taken.join(manifest::NAME), ahead.encode()).expect("written");
        upload_backup(&opened, &disk, &taken, &[], false, &mut SystemRandom, &mut |_| {}).expect("uploaded");
    };
    upload_from(&production, "own");
    append_and_wait(&base(&production), "real");
    let (output, _) = wait_for("the owner's point", || Some(restore(&bucket)).filter(|(_, notes)| notes == "old real"));
    assert!(!output.stderr.contains("warning"), "{}", output.stderr);
    wait_until_shared(&production, false);

    let mut staging = staging_for(&production, &bucket);
    staging.options.clear();
    bucket.run(&["restore", "--data", text(&staging.data)], &[]).ok();
    staging.restart();
    append(&base(&staging), " test");
    upload_from(&staging, "copy");
    append_and_wait(&base(&production), " too");
    wait_until_shared(&production, true);
    assert_restores_with(&bucket, "This restore follows the backup's owner", ["old real too", "old real test"]);
}

/// Regression: a restore returned the copy's data, however many backups the original took afterwards.
#[test]
fn restore_asks_once_a_server_that_a_copy_left_behind_backs_up_again() {
    for is_restored in [false, true] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let [production, mut staging] = with_diverged_copy(&bucket);
        let back_up = |server: &Server| bucket.run(&["backup", &base(server)], &[]).json()["point"].take();
        back_up(&production);
        staging.terminate();
        staging.options = bucket.flags("100ms").map(str::to_owned).into();
        if is_restored {
            bucket.replace(&mut staging, &[]);
        } else {
            staging.restart();
        }
        append_and_wait(&base(&staging), " and");

        // It may be a real rollback or recovery, whose own copies dispute nothing.
        staging.terminate();
        let mut further = crate::operations::server(folder.path(), "further");
        copy_folder(&staging.data, &further.data);
        staging.restart();
        append_and_wait(&base(&staging), " more");
        further.restart();
        back_up(&further);
        assert!(restore(&bucket).1.ends_with(" and more"));

        append(&base(&production), " too");
        let point = back_up(&production);
        let asked = ["choose with --point", point.as_str().expect("a point")];
        restore(&bucket).0.fails(2, &asked);
        staging.terminate();
        super::deploy(&mut staging);
        append_and_wait(&base(&staging), "!");
        restore(&bucket).0.fails(2, &asked);

        highwater(["backup", "take-over", "--url", &base(&staging)]).ok();
        back_up(&production);
        assert!(restore(&bucket).1.ends_with(" and more!"));
    }
}
