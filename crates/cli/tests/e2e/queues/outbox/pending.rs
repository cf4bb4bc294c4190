//! Commits and jobs that are unsent when their database is closed or detached, or when its process ends.

use super::proxy::Link;
use super::{Shop, create_tables, held, jobs, order, string};
use crate::fixture::{copy_folder, extension, highwater, text, wait_for};
use crate::session::{PYTHON, Session, uri};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// More than a process keeps attached without a connection, including those that it resumes.
const TENANTS: usize = 60;

/// Creates databases below `tenants/`, and leaves the last one open.
fn create_tenants(shop: &Shop, session: &mut Session, count: usize) -> Vec<PathBuf> {
    let folder = shop.folder.path().join("tenants/eu");
    std::fs::create_dir_all(&folder).expect("a folder");
    let files = Vec::from_iter((0..count).map(|number| folder.join(format!("{number:02}.db"))));
    for (number, file) in files.iter().enumerate() {
        session.value(&format!("SELECT highwater_bind('{}', '{}-{number}')", file.display(), shop.url));
        switch_to(session, &uri(file));
        create_tables(session);
    }
    files
}

/// Replaces the connection `main`.
fn switch_to(session: &mut Session, uri: &str) {
    session.close("main");
    session.open("main", uri).expect("it opens");
}

fn order_in_each(session: &mut Session, files: &[PathBuf]) {
    for file in files {
        switch_to(session, &uri(file));
        order(session, "jobs", text(file));
    }
}

fn detach(session: &mut Session, file: &Path) {
    switch_to(session, "file::memory:");
    assert_eq!(session.value(&format!("SELECT highwater_detach('{}')", file.display())), 1);
}

fn notices(session: &mut Session, exiting: bool) -> String {
    session.value(&format!("SELECT highwater_notices({exiting})")).as_str().expect("JSON").to_owned()
}

/// The files of this process whose path ends with `suffix`.
fn open_files(session: &Session, suffix: &str) -> usize {
    let entries = std::fs::read_dir(format!("/proc/{}/fd", session.pid())).expect("it runs").flatten();
    entries.filter(|entry| entry.path().read_link().is_ok_and(|path| text(&path).ends_with(suffix))).count()
}

fn statuses(shop: &Shop) -> Vec<Value> {
    let listed = highwater(["db", "status", text(&shop.folder.path().join("tenants")), "--json"]).json();
    listed["databases"].as_array().expect("a list").clone()
}

#[track_caller]
fn assert_one_job_each(shop: &Shop, files: &[PathBuf]) {
    let mut found = wait_for("the jobs", || Some(jobs(&shop.api, "jobs")).filter(|jobs| jobs.len() >= files.len()));
    found.sort();
    assert_eq!(found, Vec::from_iter(files.iter().map(|file| text(file))));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn closed_databases_send_their_work_after_an_outage() {
    let (shop, mut session) = Shop::start();
    let files = create_tenants(&shop, &mut session, TENANTS);
    shop.proxy.set_streams(Link::Cut);
    order_in_each(&mut session, &files);
    assert!(open_files(&session, "-highwater/shm") <= 1 + 32 + 8);
    assert!(notices(&mut session, false).contains("detached with 1 unsent commit(s)"));
    shop.proxy.set_streams(Link::Up);
    assert_one_job_each(&shop, &files);
    assert!(statuses(&shop).iter().all(|status| status["commits"]["pending"] == 0));
    wait_for("the resumed databases to be detached", || (open_files(&session, "-highwater/shm") <= 33).then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn exit_sends_the_work_of_detached_databases() {
    let (shop, mut session) = Shop::start();
    let files = create_tenants(&shop, &mut session, 1);
    order(&mut session, "later", "job");
    detach(&mut session, &files[0]);
    let at_exit = notices(&mut session, true);
    assert!(at_exit.contains("00.db: exiting with 1 unsent outbox message(s) (queue_not_found"), "{at_exit}");
    shop.api.retried("PUT queues/later", "{}").is(201);
    session.finish();
    assert_eq!(jobs(&shop.api, "later"), ["job"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn read_only_connection_does_not_end_the_sending_for_a_detached_database() {
    let (shop, mut session) = Shop::start();
    let files = create_tenants(&shop, &mut session, 1);
    order(&mut session, "later", "job");
    detach(&mut session, &files[0]);
    switch_to(&mut session, &format!("{}&mode=ro", uri(&files[0])));
    shop.api.retried("PUT queues/later", "{}").is(201);
    wait_for("the job", || (jobs(&shop.api, "later") == ["job"]).then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn exec_sends_the_job_of_a_command_that_skips_its_exit_handlers() {
    let (shop, session) = Shop::start();
    session.finish();
    let exec = |queue: &str| {
        let program = format!(
            "import os, sqlite3, sys
loader = sqlite3.connect(':memory:')
loader.enable_load_extension(True)
loader.load_extension(sys.argv[1])
db = sqlite3.connect(sys.argv[2], uri=True, isolation_level=None)
db.execute(\"INSERT INTO orders VALUES ('{queue}', 'report')\")
os._exit(0)"
        );
        let command = [PYTHON, "-c", &program, text(&extension()), &uri(&shop.file)].map(str::to_owned);
        highwater(["db", "exec", &shop.url, text(&shop.file), "--"].map(str::to_owned).into_iter().chain(command))
    };
    exec("jobs").ok();
    assert_eq!(jobs(&shop.api, "jobs"), ["report"]);

    // The job is replicated, so its missing queue fails no command.
    let warning = ["warning", "outbox_unsent: 1 unsent outbox message(s)", "queue_not_found"];
    exec("later").fails(0, &warning);
    highwater(["db", "adopt", text(&shop.file)]).fails(0, &warning);
    assert!(string(&highwater(["db", "push", text(&shop.file), "--json"]).json()["outbox_error"]).contains(warning[2]));
    shop.proxy.set_streams(Link::Cut);
    highwater(["db", "exec", "--timeout-s", "0", &shop.url, text(&shop.file), "--", "true"]).fails(0, &["warning"]);
    shop.proxy.set_streams(Link::Up);
    assert_eq!(held(&shop.file, "queue_not_found")["pending"], 1);
    shop.api.retried("PUT queues/later", "{}").is(201);
    assert_eq!(highwater(["db", "push", text(&shop.file), "--json"]).json()["outbox_messages"], 1);
    assert_eq!(jobs(&shop.api, "later"), ["report"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn push_and_status_take_a_directory() {
    let (shop, mut session) = Shop::start();
    let files = create_tenants(&shop, &mut session, 4);
    // A later commit without a job must not make the outbox look unread.
    order(&mut session, "jobs", text(&files[3]));
    session.all(&["CREATE TABLE other (x)"]);
    session.finish();
    let is_sent = |status: &Value| status["commits"]["pending"] == 0 && status["outbox_unread"] == false;
    assert!(statuses(&shop).iter().all(is_sent), "{:?}", statuses(&shop));

    shop.proxy.set_streams(Link::Cut);
    let mut session = Session::on(&shop.file);
    order_in_each(&mut session, &files[..3]);
    session.kill();
    let folder = shop.folder.path().join("tenants");
    let listed = highwater(["db", "status", text(&folder)]).ok();
    assert!(listed.contains("1 commit pending") && listed.contains("4 databases, 3 with unsent"), "{listed}");
    let push = |timeout_s| highwater(["db", "push", text(&folder), "--json", "--timeout-s", timeout_s]);
    push("1").fails(5, &["00.db: synced_timeout", "unsent work is left in 3 of 4 databases"]);

    shop.proxy.set_streams(Link::Up);
    let pushed = push("30").json();
    assert_eq!(pushed["nothing_pending"], 1);
    let first = &pushed["databases"][0];
    assert_eq!([&first["commits"], &first["outbox_messages"]], [&json!(1), &json!(1)]);
    assert_one_job_each(&shop, &files);
    assert!(statuses(&shop).iter().all(is_sent));
    highwater(["db", "push", text(&shop.server.data)]).fails(3, &["no database below"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn idle_databases_release_descriptors_and_still_notice_work() {
    let (shop, mut session) = Shop::start();
    let files = create_tenants(&shop, &mut session, TENANTS);
    for file in &files {
        session.open(text(file), &uri(file)).expect("it opens");
    }
    let is_released = || open_files(&session, "/meta") + open_files(&session, ".log") == 0;
    wait_for("the databases to be idle", || is_released().then_some(()));

    // Another process is killed with a commit and its job unsent.
    shop.proxy.set_streams(Link::Cut);
    let mut other = Session::on(&files[0]);
    order_in_each(&mut other, &files[..1]);
    other.kill();
    shop.proxy.set_streams(Link::Up);
    order_in_each(&mut session, &files[1..2]);
    assert_one_job_each(&shop, &files[..2]);

    // The files that take an idle database's place are not written.
    switch_to(&mut session, &uri(&files[2]));
    let folder = |file: &Path| PathBuf::from(format!("{}-highwater", file.display()));
    std::fs::rename(folder(&files[2]), shop.folder.path().join("moved")).expect("it can be moved");
    copy_folder(&folder(&files[3]), &folder(&files[2]));
    assert!(session.run("INSERT INTO orders VALUES ('jobs', 'lost')").is_err());
    assert!(string(&session.value("PRAGMA highwater_error")).contains("was replaced"));
}
