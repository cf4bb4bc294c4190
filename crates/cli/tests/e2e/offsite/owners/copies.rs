//! Copies, moves and rollbacks of a single server.

use super::{
    assert_restores_beside, change_host_name, deploy, restore, swap_volume, wait_until_shared, with_complete_copy,
    with_older_copy,
};
use crate::fixture::{copy_folder, folder, highwater, text, wait_for};
use crate::offsite::{Bucket, append_and_wait, status};
use crate::pds::base;
use std::fs;

/// Regression: the copy continued the original's line, so a restore gave no warning and a takeover did not hold.
#[test]
fn file_copy_with_the_same_host_and_path_is_another_writer() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "100ms");
    append_and_wait(&base(&server), "old ");
    server.terminate();
    let [other, third] = ["other-volume", "third-volume"].map(|name| folder.path().join(name));
    copy_folder(&server.data, &other);
    highwater(["mark-restored", "--moved", "--data", text(&other)]).ok();
    swap_volume(&mut server, &other);
    append_and_wait(&base(&server), "test");
    restore(&bucket).0.fails(0, &["the line of writes changed", "--point"]);
    server.terminate();

    swap_volume(&mut server, &other);
    append_and_wait(&base(&server), "real");
    assert_restores_beside(&bucket, "old real", "old test");
    wait_until_shared(&server, true);
    highwater(["backup", "take-over", "--url", &base(&server)]).ok();
    server.terminate();

    swap_volume(&mut server, &other);
    append_and_wait(&base(&server), " again");
    assert_restores_beside(&bucket, "old real", "old test again");
    wait_until_shared(&server, true);
    server.terminate();

    // A copy of the replaced copy has no better claim.
    copy_folder(&server.data, &third);
    swap_volume(&mut server, &third);
    append_and_wait(&base(&server), "!");
    assert_restores_beside(&bucket, "old real", "old test again!");
    server.terminate();

    // A copy of the owner's files continues the owner, although the other wrote last.
    fs::remove_dir_all(&third).expect("removed");
    copy_folder(&other, &third);
    swap_volume(&mut server, &third);
    append_and_wait(&base(&server), " too");
    assert_restores_beside(&bucket, "old real too", "old test again!");
}

/// Regression: the clone's next start passed for a rollback, and undid the takeover.
#[test]
fn takeover_holds_against_a_disk_clone_with_the_same_host_and_path() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, clone] = with_older_copy(&bucket);
    // A disk clone keeps the identity of this file.
    fs::remove_file(clone.data.join("cluster")).expect("removed");
    fs::hard_link(server.data.join("cluster"), clone.data.join("cluster")).expect("linked");
    swap_volume(&mut server, &clone.data);
    append_and_wait(&base(&server), "test");
    server.terminate();
    swap_volume(&mut server, &clone.data);
    append_and_wait(&base(&server), " too");
    highwater(["backup", "take-over", "--url", &base(&server)]).ok();
    for (note, expected) in [(" again", "old real too"), ("!", "old real too!")] {
        server.terminate();
        swap_volume(&mut server, &clone.data);
        append_and_wait(&base(&server), note);
        assert_restores_beside(&bucket, expected, "old test again");
        wait_until_shared(&server, true);
    }
}

/// Regression: a copy of it became the owner if production had the longer logs.
#[test]
fn second_writer_stays_one_on_the_host_of_the_owner() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_older_copy(&bucket);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    staging.terminate();
    let mut expected = "old real".to_owned();
    for _ in 0..8 {
        production.restart();
        append_and_wait(&base(&production), ".");
        production.terminate();
        expected += ".";
    }
    swap_volume(&mut production, &staging.data);
    append_and_wait(&base(&production), " again");
    assert_restores_beside(&bucket, &expected, "old test again");

    production.terminate();
    let copy = folder.path().join("copy");
    copy_folder(&production.data, &copy);
    swap_volume(&mut production, &copy);
    append_and_wait(&base(&production), "!");
    assert_restores_beside(&bucket, &expected, "old test again!");
}

#[test]
fn rollback_in_place_from_a_file_copy_needs_no_command() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, archive] = with_older_copy(&bucket);
    for note in ["first", "second"] {
        fs::remove_dir_all(&server.data).expect("removed");
        copy_folder(&archive.data, &server.data);
        server.restart();
        append_and_wait(&base(&server), note);
        let (output, notes) = restore(&bucket);
        assert_eq!(notes, format!("old {note}"));
        output.fails(0, &["from an older or copied data directory", "--point"]);
        wait_until_shared(&server, false);
        // An earlier takeover must not count against the next rollback.
        highwater(["backup", "take-over", "--url", &base(&server)]).ok();
        server.terminate();
    }
}

/// Regression: the server became a second writer, and a restore returned the data from before the rollback.
#[test]
fn rollback_in_place_under_a_new_host_name_needs_no_command() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, other] = with_older_copy(&bucket);
    change_host_name(&bucket);
    swap_volume(&mut server, &other.data);
    append_and_wait(&base(&server), "new");
    let (output, notes) = restore(&bucket);
    assert_eq!(notes, "old new");
    output.fails(0, &["on an older disk", "--point"]);
    wait_until_shared(&server, false);

    // A stop gives no claim to a disk that a takeover has replaced.
    highwater(["backup", "take-over", "--url", &base(&server)]).ok();
    server.terminate();
    change_host_name(&bucket);
    swap_volume(&mut server, &other.data);
    append_and_wait(&base(&server), " stale");
    assert_restores_beside(&bucket, "old new", "old real stale");
}

/// Regression: a restore returned the data that the rollback had discarded.
#[test]
fn restore_asks_after_a_crashed_container_is_rolled_back() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, snapshot] = with_older_copy(&bucket);
    // A volume's snapshot keeps the identity of this file.
    fs::remove_file(snapshot.data.join("cluster")).expect("removed");
    fs::hard_link(server.data.join("cluster"), snapshot.data.join("cluster")).expect("linked");
    server.restart();
    append_and_wait(&base(&server), " bad");
    server.kill();
    change_host_name(&bucket);
    swap_volume(&mut server, &snapshot.data);
    append_and_wait(&base(&server), "new");
    restore(&bucket).0.fails(2, &["choose with --point"]);
    server.terminate();
    deploy(&mut server);
    append_and_wait(&base(&server), " too");
    restore(&bucket).0.fails(2, &["choose with --point"]);
    highwater(["backup", "take-over", "--url", &base(&server)]).ok();
    assert_eq!(restore(&bucket).1, "old new too");
}

/// Regression: the copy passed for a rollback during a deploy, and became the owner again at each of its own.
#[test]
fn older_copy_stays_a_second_writer_once_the_original_has_returned() {
    for (is_disk_clone, has_new_host_names) in [(false, true), (true, true), (true, false)] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let [mut server, other] = with_older_copy(&bucket);
        if is_disk_clone {
            fs::remove_file(other.data.join("cluster")).expect("removed");
            fs::hard_link(server.data.join("cluster"), other.data.join("cluster")).expect("linked");
        }
        for note in ["test", " too", " again"] {
            if has_new_host_names {
                change_host_name(&bucket);
            }
            swap_volume(&mut server, &other.data);
            append_and_wait(&base(&server), note);
            server.terminate();
        }
        assert_restores_beside(&bucket, "old real too", "old test again");
    }
}

/// Regression: the line of a deleted staging copy made every later rollback a second writer.
#[test]
fn rollback_under_a_new_host_name_needs_no_command_beside_a_second_writer() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut server, mut staging] = with_older_copy(&bucket);
    let archive = folder.path().join("archive");
    copy_folder(&staging.data, &archive);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    staging.terminate();
    change_host_name(&bucket);
    swap_volume(&mut server, &archive);
    append_and_wait(&base(&server), "new");
    assert_restores_beside(&bucket, "old new", "old test");
    restore(&bucket).0.fails(0, &["on an older disk"]);

    // A stop gives no claim to the second writer's own disk.
    server.terminate();
    change_host_name(&bucket);
    swap_volume(&mut server, &staging.data);
    append_and_wait(&base(&server), " again");
    assert_restores_beside(&bucket, "old new", "old test again");
}

/// Regression: the first advice was `mark-restored`, which made the copy the owner.
#[test]
fn unmarked_file_copy_is_told_to_leave_the_prefix_first() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [production, mut staging] = with_older_copy(&bucket);
    fs::remove_dir_all(&staging.data).expect("removed");
    copy_folder(&production.data, &staging.data);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    let details = status(&base(&staging))["details"].to_string();
    assert!(details.contains("If this is a staging copy, first remove `offsite`"), "{details}");
}

#[test]
fn original_on_a_new_host_is_not_left_out_in_favor_of_its_copy() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    staging.terminate();
    deploy(&mut production);
    append_and_wait(&base(&production), "real");
    assert_restores_beside(&bucket, "old real", "old test");
    wait_until_shared(&production, true);
}

#[test]
fn older_copy_of_an_original_that_has_returned_is_a_second_writer() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    staging.terminate();
    production.restart();
    append_and_wait(&base(&production), "real");
    append_and_wait(&base(&production), " too");
    production.terminate();
    fs::remove_dir_all(&staging.data).expect("removed");
    copy_folder(&production.data, &staging.data);
    production.restart();
    append_and_wait(&base(&production), "!");
    deploy(&mut staging);
    append_and_wait(&base(&staging), " test");
    assert_eq!(restore(&bucket).1, "old real too!");
}

/// Regression: each refresh passed for a rollback in place, because a complete copy had once run there.
#[test]
fn older_copy_on_the_host_of_an_earlier_copy_is_a_second_writer() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    let mut expected = "old ".to_owned();
    for note in ["real", " too"] {
        staging.terminate();
        fs::remove_dir_all(&staging.data).expect("removed");
        copy_folder(&production.data, &staging.data);
        production.restart();
        append_and_wait(&base(&production), note);
        production.terminate();
        staging.restart();
        append_and_wait(&base(&staging), "test");
        expected += note;
        assert_eq!(restore(&bucket).1, expected);
    }
}

#[test]
fn original_that_is_rolled_back_after_its_copy_ran_is_the_owner_again() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    staging.terminate();
    let archive = folder.path().join("archive");
    copy_folder(&production.data, &archive);
    swap_volume(&mut production, &archive);
    append_and_wait(&base(&production), "real");
    assert_restores_beside(&bucket, "old real", "old test");
}

/// Regression: a restore returned the copy's data, and neither server reported anything.
#[test]
fn older_copy_of_a_single_server_backs_up_beside_the_owner() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_older_copy(&bucket);
    staging.restart();
    append_and_wait(&base(&staging), "test");
    wait_until_shared(&staging, true);
    assert!(status(&base(&staging))["details"].to_string().contains("returns its data only with `--point`"));
    restore(&bucket).0.fails(0, &["whose data is older"]);
    assert_eq!(restore(&bucket).1, "old real");
    let restored = bucket.run(&["restore", "--data", text(&folder.path().join("whole"))], &[]).json();
    assert_eq!(restored["other_writers"].as_array().map(Vec::len), Some(1), "{restored}");
    production.restart();
    wait_until_shared(&production, true);
    production.terminate();

    // It was a recovery from a snapshot after all.
    highwater(["backup", "take-over", "--url", &base(&staging)]).ok();
    assert_eq!(restore(&bucket).1, "old test");
    wait_until_shared(&staging, false);
}

/// Regression: the copy applied its own retention to the original's line, and deleted all of it.
#[test]
fn copy_with_a_shorter_retention_expires_only_its_own_points() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [_production, mut staging] = with_complete_copy(&bucket);
    let points = || bucket.run(&["backup", "list"], &[]).json()["points"].as_array().expect("a list").clone();
    let listed = points();
    let (own, originals): (Vec<_>, Vec<_>) = listed.iter().partition(|point| point["line"] != listed[0]["line"]);
    staging.terminate();
    staging.options.push("--offsite-keep=1s".to_owned());
    staging.restart();
    wait_for("a cleanup", || {
        append_and_wait(&base(&staging), "!");
        (!points().contains(own[own.len() - 1])).then_some(())
    });
    let remaining = points();
    assert!(originals.iter().all(|point| remaining.contains(point)), "{remaining:?}");
}

#[test]
fn return_to_an_earlier_host_is_a_move() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut first, mut second] = with_complete_copy(&bucket);
    second.terminate();
    fs::remove_dir_all(&first.data).expect("removed");
    copy_folder(&second.data, &first.data);
    highwater(["mark-restored", "--moved", "--data", text(&first.data)]).ok();
    first.restart();
    append_and_wait(&base(&first), " real");
    first.terminate();
    assert_eq!(restore(&bucket).1, "old test real");

    // A retired machine that boots again looks like an original that returns after its copy has run.
    second.restart();
    append_and_wait(&base(&second), " stale");
    assert_restores_beside(&bucket, "old test stale", "old test real");
    restore(&bucket).0.fails(0, &["a retired machine"]);
    wait_until_shared(&second, true);
    second.terminate();
    first.restart();
    append_and_wait(&base(&first), " too");
    assert_restores_beside(&bucket, "old test real too", "old test stale");
}

#[test]
fn restore_after_a_complete_copy_asks_only_while_both_write() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mut production, mut staging] = with_complete_copy(&bucket);
    production.restart();
    append_and_wait(&base(&production), "real");
    assert_restores_beside(&bucket, "old real", "old test");
    wait_until_shared(&production, true);

    // One point within 2 s of the owner's start may be a last upload, which a restore only names.
    append_and_wait(&base(&staging), " ");
    assert!(restore(&bucket).0.stderr.contains("--point"));
    append_and_wait(&base(&staging), "again");
    restore(&bucket).0.fails(2, &["--point"]);
    append_and_wait(&base(&production), " too");
    restore(&bucket).0.fails(2, &["--point"]);

    staging.terminate();
    production.terminate();
    production.restart();
    append_and_wait(&base(&production), "!");
    assert_restores_beside(&bucket, "old real too!", "old test again");
}
