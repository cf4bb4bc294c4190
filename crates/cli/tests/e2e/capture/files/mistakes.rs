//! What a user of other backup tools is likely to type.

use super::{listed, read, write};
use crate::capture::place::{Kind, Place};
use crate::capture::site::{CREATE, Running, WAL_MODE, insert, replace_folder};
use crate::content::stock_write;
use crate::fixture::wait_for;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn each_mistake_names_its_remedy() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/a", "tea");
    write(&place, "short", "x");
    place.follow(place.run("backup data/ URL").fails(2, &[]), "protect --files").ok();
    assert!(place.follow(place.run("backup list URL").fails(0, &[]), "db history").ok().contains("wrote a"));
    place.run("protect URL data/ -- 'echo tea'").fails(127, &["Remove the quotes", "sh -c 'echo tea'"]);
    place.run("protect ./bucket data/ -- true").fails(2, &["file:///"]);
    place
        .run(&format!("protect {}/bucket/app data/ -- true", place.server_url))
        .fails(2, &["s3://", "AWS_ENDPOINT_URL"]);
    place.run("protect URL data/ -- sh -c 'sleep 600 &'").fails(0, &["in the foreground"]);
    place.run("ls URL --key-file short").fails(2, &[": a key needs"]);
    place.run("restore URL").fails(2, &["<PATH>", "--data"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_bucket_with_several_keys_lists_what_can_be_read() {
    let place = Place::new(Kind::S3);
    write(&place, "one/key", "1".repeat(32));
    write(&place, "other", "2".repeat(32));
    place.sql("URL/one one/ --key-file one/key", "one/a.db", CREATE).fails(0, &["is lost with this machine"]);
    place.sql("URL/two two/", "two/a.db", CREATE).ok();
    for (flag, readable) in [("", 1), ("--key-file one/key", 0)] {
        let all = place.run(&format!("db list s3://bucket --json {flag}")).json()["databases"].take();
        assert!(
            all[readable]["last"].is_object() && all[1 - readable]["error"].is_string() && all[2].is_null(),
            "{all}"
        );
    }
    place.run("db list s3://bucket --key-file other").fails(2, &["key"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_reader_that_leaves_gets_no_error() {
    let place = Place::new(Kind::S3);
    place.sql("--files URL data/", "data/a.db", CREATE).ok();
    place.link.listing_delay_ms.store(50, std::sync::atomic::Ordering::SeqCst);
    let mut history = Running::spawn(place.command("db history URL").stdout(std::process::Stdio::piped()));
    std::io::Read::read_exact(&mut history.process.stdout.take().unwrap(), &mut [0]).unwrap();
    history.process.wait().unwrap();
    assert_eq!(history.log(), "");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_directory_is_verified_while_it_is_written() {
    let place = Place::new(Kind::Folder);
    place.sql("--files URL data/", "data/a.db", &format!("{WAL_MODE}; {CREATE}")).ok();
    let _running = place.sidecar("URL data/");
    let program = rusqlite::Connection::open(place.path("data/a.db")).unwrap();
    std::thread::scope(|scope| {
        let mut command = place.command("db verify data --json");
        let verify = scope.spawn(move || crate::fixture::ProcessOutput::of(&mut command, b""));
        for n in (0..).take_while(|_| !verify.is_finished()) {
            program.execute_batch(&insert(n)).unwrap();
            write(&place, &format!("data/uploads/{n}"), "tea");
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(verify.join().unwrap().json()["databases"][0]["commit"].as_u64() > Some(1));
    });
    wait_for("a comparison", || place.run("db verify data").ok().contains("matches its stream").then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_retention_of_files_is_set_without_a_database() {
    let place = Place::new(Kind::Folder);
    let days = || place.run("db status URL --json").json()["files"]["retention_ms"].as_u64().map(|ms| ms / 86_400_000);
    write(&place, "data/a", "one");
    place.run("protect --files URL data/ -- true").ok();
    write(&place, "data/a", "unsent");
    assert!(place.run("db retention data 7d").ok().contains("7 days"));
    assert_eq!(days(), Some(7));
    assert_eq!(place.run("status data --json").json()["files"]["paths"], 1);

    let running = place.sidecar("URL data/");
    assert_eq!(read(&place, "data/a").unwrap(), "unsent");
    place.run("db retention data 5d").fails(0, &["from 7 days to 5 days"]);
    assert_eq!(days(), Some(5));
    replace_folder(&place.path("data"), &place.path("copy"));
    place.run("db retention copy 1d").fails(1, &["wrote last"]);
    write(&place, "data/b", "two");
    assert!(running.stop().contains("with 7 days of history"));

    place.run("db retention URL 9d").fails(0, &["the retention is unchanged", "--yes"]);
    place.run("db retention URL 9d --yes").ok();
    place.sql("URL data/", "data/new.db", CREATE).ok();
    assert_eq!((days(), listed(&place, "URL")), (Some(9), "a b new.db".to_owned()));
    assert!(place.run("db retention data/new.db").ok().contains("9 days"));
    place.run("db retention URL 1d --yes").ok();
    place.run("protect URL data/ -- true").ok();
    assert_eq!(days(), Some(1));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_push_says_why_it_waits() {
    let mut place = Place::new(Kind::Folder);
    place.sql("--files URL data/", "data/a.db", CREATE).ok();
    let _running = place.sidecar("URL data/");
    place.run("db push data").ok();
    place.set_down(true);
    stock_write(&place.path("data/a.db"), &insert(2));
    let mut push = Running::spawn(&mut place.command("db push data/a.db"));
    push.wait_for("is still waiting: ");
    place.set_down(false);
    push.ends(0, "");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn promoting_an_empty_database_blames_no_other_writer() {
    let place = Place::new(Kind::Server);
    place.run("db bind a.db URL").ok();
    place.follow(place.run("db promote a.db").fails(5, &["no commit yet"]), "push").ok();
    place.run("db promote a.db").ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn help_leads_with_a_bucket_and_hides_flags_without_effect() {
    let place = Place::new(Kind::Folder);
    assert!(
        place.run("--help").ok().split("Usage:").next().unwrap().contains("protect --files --gate 8080=3000 s3://")
    );
    let shown = |command: &str| {
        let help = place.run(&format!("{command} --help")).ok();
        ["--key-file", "--bucket-interval"].map(|flag| help.contains(flag))
    };
    assert_eq!(["protect", "db restore", "db branch"].map(shown), [[true, true], [true, false], [false, false]]);
    write(&place, "key", "1".repeat(32));
    place.sql("URL a.db --key-file key", "a.db", CREATE).ok();
    for line in [
        "db --key-file key status URL --bucket-interval 1s",
        "db status URL --key-file key",
        "status --key-file key URL",
    ] {
        place.run(line).ok();
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn deleting_a_database_does_not_shorten_the_history_of_the_files() {
    let place = Place::new(Kind::Folder);
    let days = || place.run("db status URL --json").json()["files"]["retention_ms"].as_u64().map(|ms| ms / 86_400_000);
    for file in ["data/app.db", "data/cache.db"] {
        place.sql("--files --retention 30d URL data/", file, CREATE).ok();
    }
    place.run("db retention data/cache.db 2d").ok();
    for command in ["rm data/app.db", "true"] {
        place.run(&format!("protect URL data/ -- {command}")).ok();
        assert_eq!(days(), Some(30), "{command}");
    }
    place.run("protect --retention 3d URL data/ -- true").ok();
    assert_eq!(days(), Some(3));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_advice_for_a_backup_of_a_directory_keeps_its_key() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/.env", "secret");
    write(&place, "key", "0123456789abcdef".repeat(4));
    place.follow(place.run("backup data/ URL --offsite-key-file key").fails(2, &[]), "protect").ok();
    place.run("ls URL").fails(2, &["encrypted"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_window_that_does_not_apply_is_named() {
    let place = Place::new(Kind::Folder);
    place.sql("URL data/ --retention 30d", "data/a.db", CREATE).ok();
    place.sql("URL data/", "data/b.db", CREATE).fails(0, &["b.db gets 1 day of history"]);
    place.run("db retention URL 40d --yes").ok();
    place.run("db retention data 90d").fails(1, &["the stream keeps its window"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_closed_or_full_output_leaves_no_change_half_done() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/photo", "tea");
    stock_write(&place.path("data/a.db"), CREATE);
    place.sql("--files URL data/", "data/b.db", CREATE).ok();
    let status = |line: &str, out: OwnedFd| place.command(line).stdout(out).output().unwrap().status.code();
    let closed = || {
        let (reader, writer) = UnixStream::pair().unwrap();
        reader.shutdown(Shutdown::Both).unwrap();
        OwnedFd::from(writer)
    };
    assert_eq!(status("restore URL copy/", closed()), Some(141));
    assert_eq!(read(&place, "copy/photo").unwrap(), "tea");
    assert!(place.path("copy/a.db").exists() && place.path("copy/b.db").exists());
    if cfg!(target_os = "linux") {
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        assert_eq!(status("restore URL other/", full.into()), Some(1));
        assert_eq!(read(&place, "other/photo").unwrap(), "tea");
    }
    assert_eq!(status("db retention data/ 30d", closed()), Some(141));
    for name in ["a.db", "b.db"] {
        assert!(place.run(&format!("db retention URL/{name}")).ok().contains("30"), "{name}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_window_for_a_directory_that_stores_nothing_names_the_flag() {
    let place = Place::new(Kind::Folder);
    place.run("protect URL data/ -- true").ok();
    place.run("db retention data/ 7d").fails(3, &["--retention"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_restore_into_another_application_advises_no_rollback() {
    for files in ["", "--files"] {
        let place = Place::new(Kind::Folder);
        place.sql(&format!("{files} URL data/"), "data/a.db", CREATE).ok();
        place.sql(&format!("{files} URL-staging staging/"), "staging/a.db", CREATE).ok();
        for (target, is_own) in [("data", true), ("staging", false)] {
            for operands in [format!("URL {target}/"), format!("URL/a.db {target}/a.db")] {
                let said = place.run(&format!("restore {operands}")).stderr;
                assert!(said.contains("belongs to `protect`"), "{operands}: {said}");
                assert_eq!(said.contains("db rollback"), is_own, "{operands}: {said}");
            }
        }
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn an_earlier_database_in_the_live_directory_and_a_deletion_of_files_are_explained() {
    let place = Place::new(Kind::Folder);
    write(&place, "data/photo", "tea");
    place.sql("--files URL data/", "data/a.db", CREATE).ok();
    std::fs::remove_file(place.path("data/a.db")).unwrap();
    place.run("restore URL data/ --only a.db --at '0s ago'").fails(0, &["db rollback"]);
    place.run("db delete URL").fails(3, &["1 database and other files"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_rename_that_shortens_a_database_s_window_is_named() {
    let place = Place::new(Kind::Folder);
    place.sql("URL data/ --retention 30d", "data/a.db", CREATE).ok();
    place.run("protect URL data/ -- mv data/a.db data/c.db").fails(0, &["c.db gets 1 day of history"]);
}
