//! `--exclude` as the shell or `.gitignore` would read it.

use super::{listed, read, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, ROWS, Running, insert};
use crate::content::{stock, stock_write};
use crate::fixture::wait_for;
use std::fs;
use std::sync::atomic::Ordering::SeqCst;

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_secret_stays_here_however_its_path_is_typed() {
    for pattern in ["data/.env", "./data/.env", "ROOT/data/.env", "**/.env", "link/.env", "data/**/.e*"] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/.env", "secret");
        write(&place, "data/photo", "tea");
        std::os::unix::fs::symlink("data", place.path("link")).unwrap();
        let pattern = pattern.replace("ROOT", &place.path("").display().to_string());
        place.run(&format!("protect --files --exclude '{pattern}' URL data/ -- true")).fails(0, &["--exclude covers"]);
        assert_eq!(listed(&place, "URL"), "photo", "{pattern}");
        place.run("db verify data").ok();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn no_reading_leaves_out_the_whole_directory() {
    for pattern in ["data", "data/", "data/*", "data/**"] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/photo", "tea");
        write(&place, "data/data/inner", "tea");
        place
            .sql(&format!("--files --exclude '{pattern}' URL data/"), "data/app.db", CREATE)
            .fails(0, &["whole directory"]);
        assert_eq!(listed(&place, "URL").replace(" data ", " "), "app.db photo", "{pattern}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn stored_paths_stay_protected_until_the_printed_pattern_is_added() {
    for kind in [Kind::S3, Kind::Server] {
        let mut place = Place::new(kind);
        write(&place, "data/.env", "old");
        write(&place, "data/cache/a", "a");
        place.sql("--files URL data/", "data/app.db", CREATE).ok();
        fs::remove_dir_all(place.path("data")).unwrap();

        let start = "URL data/ --exclude '**/.env' --exclude 'data/*.db*' --exclude data/cache";
        let gated = place.gated(start);
        assert_eq!(read(&place, "data/.env").unwrap(), "old");
        for name in [".env", "cache/b", "cache/deep/.env"] {
            write(&place, &format!("data/{name}"), "new");
        }
        stock_write(&place.path("data/app.db"), &insert(2));
        stock_write(&place.path("data/scratch.db"), CREATE);
        confirm(&gated);
        wait_for("the verdict", || (place.run("status data --check").status == 0).then_some(()));
        let log = gated.capture.stop();
        assert!(
            ["`--exclude .env`", "`--exclude '/*.db*'`", "`--exclude /cache`"].iter().all(|it| log.contains(it)),
            "{log}"
        );

        // A start in an outage decides as the last one did.
        place.set_down(true);
        let running = place.sidecar(start);
        place.set_down(false);
        stock_write(&place.path("data/app.db"), &insert(3));
        running.stop();
        assert_eq!(listed(&place, "URL"), ".env app.db cache cache/a cache/b cache/deep scratch.db");

        write(&place, "data/.env", "secret");
        let advised = place.run(&format!("protect {start} --exclude .env -- true"));
        assert!(!advised.fails(0, &[]).contains("`--exclude .env`"));
        place.run("restore URL copy/").ok();
        assert_eq!(read(&place, "copy/.env").unwrap(), "new");
        assert_eq!(stock(&place.path("copy/app.db"), ROWS).trim(), "1,2,3");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_new_pattern_waits_out_a_short_outage_and_warns_in_a_long_one() {
    let mut place = Place::new(Kind::Server);
    write(&place, "data/config", "old");
    place.sql("--files URL data/", "data/app.db", CREATE).ok();
    place.set_down(true);
    place.sidecar("URL data/ --timeout-s 1 --exclude data/token").wait_for("add --exclude /token");

    fs::remove_file(place.path("data/config")).unwrap();
    write(&place, "data/config", "new");
    write(&place, "data/.env", "secret");
    let mut running = Running::spawn(&mut place.command("protect URL data/ --exclude data/.env --exclude data/config"));
    running.wait_for("waiting up to");
    place.set_down(false);
    running.wait_for("highwater: capturing");
    running.stop();
    assert_eq!(listed(&place, "URL"), "app.db config");
    place.run("restore URL copy/").ok();
    assert_eq!(read(&place, "copy/config").unwrap(), "new");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_unmounted_bucket_does_not_make_a_stored_database_a_new_one() {
    let mut place = Place::new(Kind::Folder);
    place.sql("URL data/", "data/app.db", CREATE).ok();
    place.set_down(true);
    place.run("protect URL data/ --exclude 'data/*.db' -- true").fails(1, &["stay protected: app.db", "any mount"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_slash_at_either_end_keeps_its_meaning() {
    let place = Place::new(Kind::Folder);
    for name in ["cache/a", "cache.txt", "media/thumbs/a", "media/photo", "data/a", "a"] {
        write(&place, &format!("data/{name}"), "tea");
    }
    place
        .run("protect --files URL data/ --exclude '**/cache*/' --exclude 'data/media/*/' --exclude /data/a -- true")
        .fails(0, &["matches both"]);
    assert_eq!(listed(&place, "URL"), "a cache.txt data media media/photo");
    let again = place.run("protect URL data/ --exclude 'data/media/*' -- touch data/media/new");
    assert!(!again.fails(0, &["stay protected: media/"]).contains("covers"));
    assert_eq!(listed(&place, "URL media/new"), "media/new");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stored_database_or_rotated_file_stays_protected_under_its_next_name() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/x/al/cache/a", "tea");
    write(&place, "data/x/al/1.log", "tea");
    place.sql("--files URL data/", "data/x/al/a.db", CREATE).ok();
    let patterns = "--exclude '**/cache' --exclude '**/*.log' --exclude '**/a.db'";
    place.run(&format!("protect URL data/ {patterns} -- sh -c 'cd data/x; mv al bo; mv bo/1.log bo/2.log'")).ok();
    assert_eq!(listed(&place, "URL"), "x x/bo x/bo/2.log x/bo/a.db x/bo/cache x/bo/cache/a");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_copy_of_a_captured_database_does_not_cancel_an_exclusion() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/backups/key", "secret");
    write(&place, "data/db/a", "tea");
    let start = "--files URL data/ --exclude data/backups";
    place.sql(start, "data/db/a.db", CREATE).ok();
    place.run(&format!("protect {start} -- cp -r data/db data/backups/monday")).ok();
    place.run(&format!("protect {start} -- true")).ok();
    assert_eq!(listed(&place, "URL"), "db db/a db/a.db");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn syntax_that_only_the_shell_knows_gets_a_warning() {
    let place = Place::new(Kind::Folder);
    place
        .run("protect --quiet URL data/ --exclude '*/' --exclude '*.{env,pem}' -- true")
        .fails(0, &["everything in", "braces"]);
    for pattern in ["*/.env", "*/**/.env", "**/*/.env"] {
        place.run(&format!("protect --quiet URL data/ --exclude '{pattern}' -- true")).fails(0, &["`--exclude /.env`"]);
    }
    for advised in ["'*/.env' --exclude /.env", "'/*/.env'"] {
        let start = place.run(&format!("protect --quiet URL data/ --exclude {advised} -- true"));
        assert!(!start.fails(0, &[]).contains("subfolders"));
    }
    for pattern in [".env,*.pem", ".env ", ".env *.pem", "$PWD/.env", ".env\r"] {
        place.run(&format!("protect --quiet URL data/ --exclude '{pattern}' -- true")).fails(0, &["literally"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_negated_path_is_not_left_out() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/.env", "secret");
    let start = "--quiet URL data/ --exclude '**/*.db' --exclude '!main.db' --exclude '*/.env'";
    place.sql(start, "data/main.db", CREATE).fails(0, &["brings no path back", "`--exclude /.env`"]);
    assert_eq!(listed(&place, "URL"), "main.db");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_excluded_folder_is_not_called_protected() {
    for pattern in ["private", "data/private", "private/*"] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/media/photo", "tea");
        write(&place, "data/private/key", "secret");
        stock_write(&place.path("data/private/p.db"), CREATE);
        let _running = place.sidecar(&format!("--files --exclude '{pattern}' URL data/"));
        wait_for("the verdict", || (place.run("status data/media --check").status == 0).then_some(()));
        place.run("status data/private --check").fails(5, &["--exclude leaves out"]);
        place.run("status data/private/p.db").fails(3, &["--exclude has left out"]);
        assert!(place.run("status data --check").ok().contains("except those that --exclude leaves out"));
        place.run("db retention data/media 90d").fails(0, &["warning", "whole protected directory"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_pattern_that_a_renamed_directory_has_outdated_gets_a_warning() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/photo", "tea");
    place.run("protect --files --exclude data/.env URL data/ -- true").ok();
    fs::rename(place.path("data"), place.path("site")).unwrap();
    write(&place, "site/.env", "secret");
    place.run("protect --exclude data/.env URL site/ -- true").fails(0, &["left out /.env in the last run"]);
    assert_eq!(listed(&place, "URL"), "photo");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn neither_a_negation_nor_printed_advice_uploads_a_secret() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/.env", "secret");
    write(&place, "data/.env.example", "tea");
    place.run("protect --files URL data/ --exclude '**/.env*' --exclude '!.env.example' -- true").ok();
    place.follow(place.run("db push data").fails(0, &[]), "protect").ok();
    place.follow(place.run("backup data/ URL").fails(2, &[]), "protect").ok();
    assert_eq!(listed(&place, "URL"), ".env.example");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_pattern_that_misses_its_secret_or_was_dropped_is_named() {
    let place = Place::new(Kind::Folder);
    for name in ["releases/1/.env", "é.key", "[id]/key", "data/photo", ".env"] {
        write(&place, &format!("data/{name}"), "secret");
    }
    std::os::unix::fs::symlink("releases/1", place.path("data/current")).unwrap();
    for (pattern, said) in [
        ("data/current/.env", "`--exclude /releases/1/.env`"),
        ("?.key", "misses é.key"),
        ("/data/.env", "`--exclude data/.env`"),
        ("/app/site/.env", "To leave out .env"),
        ("**/ap*/data/.env", "To leave out"),
        ("*/*/.env", "`--exclude /.env --exclude '/*/.env'`"),
        ("data/[id]/key", "To leave out [id]/key"),
        (".emv", "nothing matches --exclude .emv yet"),
        (".env", "the last run had --exclude .emv"),
    ] {
        place.run(&format!("protect --files URL data/ --exclude '{pattern}' -- true")).fails(0, &[said]);
    }
    assert!(!place.run("protect URL data/ --exclude .env -- true").fails(0, &[]).contains("--exclude"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_move_to_an_excluded_path_is_named_and_a_rollback_leaves_that_path_alone() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/private/old", "tea");
    write(&place, "data/photo", "tea");
    write(&place, "data/uploads/key", "secret");
    place.run("protect --files URL data/ -- true").ok();
    let time = humantime::format_rfc3339_millis(std::time::SystemTime::now());
    place.run("protect URL data/ -- rm -r data/private").ok();
    let gated = place.gated("URL data/ --exclude data/private");
    confirm(&gated);
    fs::rename(place.path("data/uploads"), place.path("data/private")).unwrap();
    confirm(&gated);
    assert!(gated.capture.stop().contains("uploads was moved to private"));
    place.run(&format!("db rollback URL --at {time} --yes")).ok();
    place.run("protect URL data/ --exclude data/private -- true").fails(0, &["still leaves out"]);
    assert_eq!(read(&place, "data/private/key").unwrap(), "secret");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_spared_file_that_moves_with_its_folder_is_named() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/x/y/.env", "secret");
    place.run("protect --files URL data/ -- true").ok();
    let gated = place.gated("URL data/ --exclude 'data/**/.env'");
    confirm(&gated);
    fs::rename(place.path("data/x"), place.path("data/z")).unwrap();
    confirm(&gated);
    assert!(gated.capture.stop().contains("x/y/.env was moved to z/y/.env, which --exclude leaves out"));
    assert_eq!(listed(&place, "URL"), "z z/y");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_excluded_file_that_moves_out_of_its_pattern_is_named() {
    for (pattern, is_named) in [("data/conf/.env", true), ("/conf/*.env", true), ("/*/.env", false), (".env", false)] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/conf/.env", "secret");
        let gated = place.gated(&format!("URL data/ --files --exclude '{pattern}'"));
        confirm(&gated);
        fs::rename(place.path("data/conf"), place.path("data/old")).unwrap();
        confirm(&gated);
        let log = gated.capture.stop();
        assert_eq!(log.contains("conf was moved to old, so --exclude no longer leaves out old/"), is_named, "{log}");
        assert_eq!(listed(&place, "URL").contains(".env"), is_named);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_excluded_path_is_named_however_it_gets_a_stored_name() {
    for (pattern, program, is_named) in [
        ("data/conf", "mv conf conf.old", true),
        ("/conf/key", "mkdir old; mv conf old/", true),
        ("/conf/key", "mv conf c2; mv c2 c3", true),
        ("key", "mv conf/key conf/key.bak", true),
        ("*.tmp", "echo tea > photo.tmp; mv photo.tmp photo", false),
        ("key", "rm conf/key; sleep 0.1; echo tea > conf/photo", false),
    ] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/conf/key", "secret");
        let run = place.run(&format!("protect --files URL data/ --exclude '{pattern}' -- sh -c 'cd data; {program}'"));
        assert_eq!(run.fails(0, &[]).contains("is uploaded"), is_named, "{program}: {}", run.stderr);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_wider_pattern_is_not_taken_for_a_dropped_one() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/.env", "secret");
    write(&place, "data/photo", "tea");
    place.run("protect --files URL data/ --exclude /.env -- true").ok();
    assert!(!place.run("protect URL data/ --exclude .env -- true").fails(0, &[]).contains("the last run had"));
    place.run("protect URL data/ --exclude /.env -- true").fails(0, &["the last run had --exclude .env"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_new_pattern_names_the_databases_that_it_stops_replicating() {
    for (files, pattern) in [("", "*.db"), ("--files", "*.db"), ("", "tenant"), ("--files", "/tenant/*")] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/tenant/photo", "tea");
        place.sql(&format!("URL data/ {files}"), "data/tenant/app.db", CREATE).ok();
        for is_first in [true, false] {
            let start = place.run(&format!("protect --quiet URL data/ --exclude '{pattern}' -- true"));
            let is_named = start.fails(0, &[]).contains("were replicated until now: tenant/app.db");
            assert_eq!(is_named, is_first, "{files} {pattern}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_file_whose_upload_was_interrupted_does_not_count_as_stored() {
    let place = Place::new(Kind::Server);
    write(&place, "data/photo", "tea");
    let gated = place.gated("URL data/ --files --files-wait 100kB");
    confirm(&gated);
    place.link.stalls_uploads.store(true, SeqCst);
    write(&place, "dump", super::noise(1, 1 << 20));
    fs::rename(place.path("dump"), place.path("data/dump")).unwrap();
    confirm(&gated);
    drop(gated);
    place.link.stalls_uploads.store(false, SeqCst);
    let verified = place.run("db verify URL");
    assert!(String::from_utf8_lossy(&verified.stdout).contains("a restore lacks the latest contents of 1 path"));
    assert!(!place.run("protect URL data/ --exclude data/dump -- true").fails(0, &[]).contains("stored already"));
    assert_eq!(listed(&place, "URL"), "photo");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn push_leaves_an_excluded_database_here() {
    for files in ["", "--files"] {
        let place = Place::new(Kind::Folder);
        place.sql(&format!("URL data/ {files}"), "data/secret.db", CREATE).ok();
        place.sql("URL data/ --exclude secret.db", "data/secret.db", &insert(2)).ok();
        place.run("status data --check").fails(5, &["not protected"]);
        place.run("db push data").fails(0, &["--exclude leaves out"]);
        assert_eq!(place.restored("URL/secret.db"), "1");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_pattern_that_misses_a_path_created_after_the_start_is_named_once() {
    let place = Place::new(Kind::Folder);
    let start = "protect --quiet --files URL data/ --exclude data/current/.env --exclude '?.key' --exclude '[id]/key'";
    let deploy = "sh -c 'cd data; mkdir v1 [id]; ln -s v1 current; touch current/.env é.key [id]/key'";
    for program in [deploy, "true"] {
        let run = place.run(&format!("{start} -- {program}"));
        let said = run.fails(0, &[]);
        for warning in ["`--exclude /v1/.env`", "misses é.key", "To leave out [id]/key"] {
            assert_eq!(said.matches(warning).count(), 1, "{said}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn what_only_another_url_has_stored_is_left_out() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/private/key", "secret");
    stock_write(&place.path("data/private/tokens.db"), CREATE);
    place.sql("URL-trial data/", "data/app.db", CREATE).ok();
    place.run("protect --files --adopt --exclude data/private URL data/ -- true").ok();
    assert_eq!(listed(&place, "URL"), "app.db");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_whose_stream_was_deleted_is_left_out() {
    let place = Place::new(Kind::Folder);
    place.sql("URL data/", "data/app.db", CREATE).ok();
    place.sql("URL data/", "data/tokens.db", CREATE).ok();
    place.run("db delete URL/tokens.db --yes").ok();
    place.run("protect --exclude data/tokens.db URL data/ -- true").ok();
    assert_eq!(listed(&place, "URL"), "app.db");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_whose_stream_is_lost_still_counts_as_stored() {
    let place = Place::new(Kind::Folder);
    place.sql("URL data/", "data/app.db", CREATE).ok();
    place.sql("URL data/", "data/tokens.db", CREATE).ok();
    fs::remove_dir_all(place.path("replica/app/tokens.db")).unwrap();
    let start = place.run("protect --adopt --exclude data/tokens.db URL data/ -- true");
    start.fails(0, &["stored already"]);
    assert_eq!(listed(&place, "URL"), "app.db tokens.db");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_negation_may_name_the_directory_by_its_link() {
    let place = Place::new(Kind::Folder);
    write(&place, "volume/photo", "tea");
    fs::create_dir(place.path("srv")).unwrap();
    std::os::unix::fs::symlink("../volume", place.path("srv/data")).unwrap();
    place.sql("--files URL srv/data/", "volume/app.db", CREATE).ok();
    place.sql("URL srv/data/ --exclude '**/*.db' --exclude '!data/app.db'", "volume/app.db", &insert(2)).ok();
    assert_eq!(place.restored("URL/app.db"), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_negation_of_other_paths_cancels_no_exclusion() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/.env", "secret");
    write(&place, "data/public/a/.env", "tea");
    place.run("protect --files URL data/ --exclude '**/.env' --exclude '!public/**' -- true").ok();
    assert_eq!(listed(&place, "URL"), "public public/a public/a/.env");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_negation_does_not_cancel_a_later_pattern() {
    let place = Place::new(Kind::Folder);
    for name in ["secret.txt", "notes.txt", "notes.bak"] {
        write(&place, &format!("data/{name}"), "tea");
    }
    let patterns = "--exclude '**/notes.*' --exclude '!*.txt' --exclude '**/secret.txt'";
    place.run(&format!("protect --files URL data/ {patterns} -- true")).ok();
    assert_eq!(listed(&place, "URL"), "notes.txt");
    place.run("db verify data").ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_pattern_may_begin_in_a_working_directory_below_the_protected_one() {
    let place = Place::new(Kind::Folder);
    for name in ["conf/.env", "app/v1/conf/.env", "app/shared/key", "shared/key"] {
        write(&place, &format!("data/{name}"), "secret");
    }
    let mut command = place.command("protect --files URL ../.. --exclude conf/.env --exclude ../shared/key -- true");
    assert!(command.current_dir(place.path("data/app/v1")).output().unwrap().status.success());
    assert_eq!(listed(&place, "URL"), "app app/shared app/v1 app/v1/conf conf shared shared/key");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_patterns_of_a_run_without_files_are_remembered() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/.env", "secret");
    place.sql("URL data/ --exclude data/.env", "data/app.db", CREATE).ok();
    let replaced = place.run("protect URL data/ --exclude /.env -- true");
    assert!(!replaced.fails(0, &[]).contains("the last run had"));
    place.follow(place.run("backup data/ URL").fails(2, &[]), "protect").ok();
    assert_eq!(listed(&place, "URL"), "app.db");

    place.sql("URL-2 other/ --exclude '*.bak'", "other/app.db", CREATE).ok();
    place.run("protect URL-2 other/ -- true").fails(0, &["the last run had --exclude '*.bak'"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_plain_pattern_that_the_shell_reads_otherwise_gets_a_warning() {
    let place = Place::new(Kind::Folder);
    let start = |pattern| place.run(&format!("protect --quiet URL data/ --exclude '{pattern}' -- true"));
    for (pattern, advised) in [("./*.db", "/*.db"), ("media/*/", "data/media/*/"), ("*/*/*", "/*/*/*")] {
        start(pattern).fails(0, &[&format!("`--exclude '{advised}'`")]);
        assert!(!start(advised).fails(0, &[]).contains("warning: --exclude"), "{advised}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_pattern_for_subfolders_spares_the_root_and_one_for_a_folder_warns_of_a_file() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/bin/cache", "tea");
    place
        .sql("--quiet URL data/ --exclude '[0-9a-f]*/*.db' --exclude cache/", "data/main.db", CREATE)
        .fails(0, &["matches only in subfolders", "leaves out files too", "data/**/cache/"]);
    assert_eq!(listed(&place, "URL"), "main.db");
}

/// The stored folder turned the pattern off, so the start that warned of that uploaded the secret.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stored_folder_that_is_empty_stays_without_its_contents() {
    for pattern in ["data/secrets", "**/secret*"] {
        let place = Place::new(Kind::Folder);
        write(&place, "data/photo", "tea");
        fs::create_dir(place.path("data/secrets")).unwrap();
        place.run("protect --files URL data/ -- true").ok();
        write(&place, "data/secrets/key", "secret");
        for folder in ["data", "data", "elsewhere"] {
            let pattern = pattern.replace("data", folder);
            let write = format!("touch {folder}/secrets/later");
            place.run(&format!("protect URL {folder}/ --exclude '{pattern}' -- {write}")).ok();
            assert_eq!(listed(&place, "URL"), "photo secrets", "{pattern}");
            place.run(&format!("db verify {folder}")).ok();
        }
        let _running = place.sidecar(&format!("URL data/ --exclude '{pattern}'"));
        let says = |words| String::from_utf8_lossy(&place.run("status data").stdout).contains(words);
        wait_for("the verdict", || says("except those that --exclude leaves out").then_some(()));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_pattern_for_folders_at_any_depth_warns_of_a_file() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/users/cache", "tea");
    let start = place.run("protect --files URL data/ --exclude '**/cache/' -- true");
    start.fails(0, &["leaves out files too", "`--exclude 'data/**/cache/'`"]);
    place.run("protect --files URL data/ --exclude 'data/**/cache/' -- true").ok();
    assert_eq!(listed(&place, "URL"), "users users/cache");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_folder_at_any_depth_is_not_taken_for_one_above_the_directory() {
    let place = Place::new(Kind::Folder);
    for name in ["a.json", "cache/b.json"] {
        write(&place, &format!("cache/shop/{name}"), "tea");
    }
    place.run("protect --files URL cache/shop/ --exclude '**/cache/**/*.json' -- true").ok();
    assert_eq!(listed(&place, "URL"), "a.json cache");

    let start = |pattern| place.run(&format!("protect --quiet --files URL-2 cache/ --exclude '{pattern}' -- true"));
    start("**/cache/**/*.json").fails(0, &["leaves out /**/*.json", "`--exclude 'cache/**/cache/**/*.json'`"]);
    start("cache/**/cache/**/*.json").ok();
    assert_eq!(listed(&place, "URL-2"), "shop shop/a.json shop/cache");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_new_pattern_names_what_it_leaves_out_of_a_restored_directory() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/old/photo", "tea");
    place.sql("--files URL data/", "data/old/a.db", CREATE).ok();
    place.run("restore URL new/").ok();
    let start = || place.run("protect URL new/ --exclude old -- touch new/other");
    start().fails(0, &["until now: old/a.db", "until now: old/photo"]);
    assert!(!start().fails(0, &[]).contains("until now"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_negation_that_has_no_effect_on_a_path_names_it() {
    let place = Place::new(Kind::Folder);
    for name in ["data/app/.env", "data/x/y/.env"] {
        write(&place, name, "tea");
    }
    let start =
        place.run("protect --files URL data/ --exclude '**/.env' --exclude '!app/.env' --exclude '!x/y/.env' -- true");
    assert_eq!(start.fails(0, &["app/.env is NOT stored"]).matches("NOT stored").count(), 1);
    assert_eq!(listed(&place, "URL"), "app x x/y x/y/.env");
}
