//! `highwater db rejoin`: a database continues after its server was restored from an older backup.

use super::proxy::Link;
use super::{Shop, drained, held, jobs, order};
use crate::fixture::{ProcessOutput, copy_folder, highwater, text};
use crate::offsite::{Bucket, append_and_wait};
use crate::pds::base;
use crate::session::Session;
use std::fs;
use std::path::Path;
use std::time::Duration;

fn back_up(shop: &Shop) {
    highwater(["backup", &base(&shop.server), text(&shop.folder.path().join("backup"))]).ok();
}

fn restore_server(shop: &mut Shop) {
    fs::remove_dir_all(&shop.server.data).expect("removed");
    highwater(["restore", text(&shop.folder.path().join("backup")), "--data", text(&shop.server.data)]).ok();
    shop.server.restart();
}

fn rejoin(file: &Path, flags: &[&str]) -> ProcessOutput {
    highwater([&["db", "rejoin", text(file), "--timeout-s", "20"], flags].concat())
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rejoin_sends_the_newer_commits_and_each_job_once() {
    let (mut shop, mut session) = Shop::start();
    order(&mut session, "jobs", "backed up");
    drained(&mut session, &shop.file);
    highwater(["db", "snapshot", text(&shop.file)]).ok();
    back_up(&shop);
    order(&mut session, "jobs", "lost by the server");
    drained(&mut session, &shop.file);
    let newer = shop.folder.path().join("newer.db");
    highwater(["db", "bind", text(&newer), &shop.server.url("shops/newer")]).ok();
    highwater(["db", "push", text(&newer)]).ok();
    shop.server.kill();
    order(&mut session, "jobs", "never sent");
    restore_server(&mut shop);
    rejoin(&shop.file, &[]).fails(5, &[]);
    session.kill();
    highwater(["db", "push", text(&shop.file)]).fails(1, &["history", "db rejoin"]);

    // An interrupted attempt leaves the start of a new log beside the old one.
    let log = shop.folder.path().join(format!("{}-highwater/log", shop.file.display()));
    fs::write(log.join(format!("{:020}.log", 1 << 30)), "torn").expect("written");
    rejoin(&shop.file, &["--server", &base(&shop.server)]).ok();
    shop.assert_matches("jobs", &["backed up", "lost by the server", "never sent"]);
    assert!(rejoin(&shop.file, &[]).stderr.contains("already"));
    let mut session = Session::on(&shop.file);
    order(&mut session, "jobs", "new");
    drained(&mut session, &shop.file);
    highwater(["db", "snapshot", text(&shop.file)]).ok();
    shop.assert_matches("jobs", &["backed up", "lost by the server", "never sent", "new"]);

    rejoin(&newer, &[]).ok();
    highwater(["db", "verify", text(&newer), &shop.server.url("shops/newer")]).ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rejoin_overwrites_no_commit_that_the_file_lacks() {
    let (mut shop, mut session) = Shop::start();
    let outdated = shop.restore("outdated.db");
    order(&mut session, "jobs", "first");
    drained(&mut session, &shop.file);
    session.finish();
    let twin = shop.folder.path().join("twin.db");
    fs::copy(&shop.file, &twin).expect("copied");
    copy_folder(
        Path::new(&format!("{}-highwater", shop.file.display())),
        &shop.folder.path().join("twin.db-highwater"),
    );
    back_up(&shop);
    shop.server.kill();
    restore_server(&mut shop);

    rejoin(&outdated, &[]).fails(1, &["lacks its commits"]);
    rejoin(&shop.file, &[]).ok();
    rejoin(&twin, &[]).fails(1, &["since the restore"]);
    shop.assert_matches("jobs", &["first"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rejoin_sends_the_jobs_that_were_sent_while_the_bucket_was_down() {
    let (mut shop, mut session) = Shop::start();
    let bucket = Bucket::new(shop.folder.path());
    shop.server.terminate();
    shop.server.options = bucket.flags("100ms").map(str::to_owned).into();
    shop.server.restart();
    append_and_wait(&base(&shop.server), "backed up");
    let away = shop.folder.path().join("away");
    fs::rename(&bucket.folder, &away).expect("renamed");
    // Without a backup, a sent row is deleted after two periods of 10 s at most.
    let names = ["1", "2", "3", "4", "5", "6"];
    for (name, pause_ms) in names.into_iter().zip([0, 10_100, 0, 10_100, 0, 0]) {
        std::thread::sleep(Duration::from_millis(pause_ms));
        order(&mut session, "jobs", name);
        drained(&mut session, &shop.file);
    }
    session.finish();
    shop.server.kill();
    fs::rename(&away, &bucket.folder).expect("renamed");
    bucket.replace(&mut shop.server, &[]);
    rejoin(&shop.file, &[]).ok();
    shop.assert_matches("jobs", &names);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_running_application_sends_no_job_to_a_restored_server_before_the_rejoin() {
    let (mut shop, mut session) = Shop::start();
    back_up(&shop);
    order(&mut session, "jobs", "lost by the server");
    drained(&mut session, &shop.file);
    shop.proxy.set_queues(Link::Cut);
    order(&mut session, "jobs", "unsent");
    session.synced(&shop.file);
    shop.server.kill();
    shop.proxy.set_queues(Link::Up);
    restore_server(&mut shop);
    held(&shop.file, "history");
    assert!(jobs(&shop.api, "jobs").is_empty());
    session.kill();
    rejoin(&shop.file, &[]).ok();
    shop.assert_matches("jobs", &["lost by the server", "unsent"]);
}
