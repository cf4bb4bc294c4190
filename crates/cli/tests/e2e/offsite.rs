//! Tests the off-site backup on real processes, with a directory as the bucket. `interop/s3` does so over S3.

mod items;
mod owners;
pub mod recovery;
mod round_trips;
mod s3;

use crate::fixture::{ProcessOutput, Server, copy_folder, folder, highwater, highwater_with, text, wait_for};
use crate::lab::Lab;
use crate::operations::{cluster, peer};
use crate::pds::{base, create, newest};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

pub struct Bucket {
    pub folder: PathBuf,
    url: String,
    key: PathBuf,
}

impl Bucket {
    pub fn new(parent: &Path) -> Self {
        let folder = parent.join("bucket");
        let key = parent.join("key");
        fs::create_dir(&folder).expect("created");
        fs::write(&key, [0xfe; 32]).expect("written");
        Self { url: format!("file://{}", folder.display()), folder, key }
    }

    pub fn flags<'a>(&'a self, interval: &'a str) -> [&'a str; 6] {
        ["--offsite", &self.url, "--offsite-key-file", text(&self.key), "--offsite-interval", interval]
    }

    fn server(&self, parent: &Path, interval: &str) -> Server {
        let mut server = Server::new(parent);
        server.options = self.flags(interval).map(str::to_owned).into();
        server.restart();
        server
    }

    fn run(&self, command: &[&str], flags: &[&str]) -> ProcessOutput {
        highwater([command, &[&self.url, "--offsite-key-file", text(&self.key), "--json"], flags].concat())
    }

    pub fn replace(&self, server: &mut Server, flags: &[&str]) {
        fs::remove_dir_all(&server.data).expect("removed");
        self.run(&["restore", "--data", text(&server.data)], flags).ok();
        server.restart();
    }
}

fn status(url: &str) -> Value {
    serde_json::from_slice::<Value>(&highwater(["status", url, "--json"]).stdout).unwrap_or_default()
}

/// Appends, and waits until the node at `url` reports that the bucket has everything.
pub fn append_and_wait(url: &str, bytes: &str) {
    append(url, bytes);
    // The status can be a second old. A point of a later write shows that it is from after the append.
    let began_ms = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_millis() as u64;
    highwater(["stream", "create", &format!("marks/{began_ms}"), "--url", url]).ok();
    wait_for("a round", || {
        let offsite = status(url)["offsite"].take();
        (offsite["lag_ms"] == 0 && offsite["last_point_ms"].as_u64()? >= began_ms).then_some(())
    });
}

fn append(url: &str, bytes: &str) {
    highwater(["stream", "create", "notes/one", "--url", url]).ok();
    highwater_with(["stream", "append", "notes/one", "--url", url], bytes.as_bytes()).ok();
}

fn notes(server: &Server) -> String {
    highwater(["stream", "read", &server.url("notes/one")]).ok()
}

#[test]
#[first_tier(RestoresAreComplete)]
fn a_lost_server_is_restored_with_every_service() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    let url = base(&server);
    let account = create(&server, &[]);
    account.write(&server, "note", "kept");
    highwater(["queue", "create", "jobs", "--url", &url]).ok();
    highwater(["queue", "send", "jobs", "first", "--url", &url]).ok();
    append(&url, "one ");
    wait_for("the lag", || (status(&url)["offsite"]["lag_ms"].as_u64()? > 0).then_some(()));
    // A shutdown runs a last round.
    server.terminate();
    let listed = bucket.run(&["backup", "list"], &[]).json();
    let earlier = listed["points"].as_array().and_then(|points| points.last()?["time"].as_str()).expect("a point");
    server.restart();
    append(&url, "two");
    account.write(&server, "note", "changed");
    let sequence = newest(&server);
    server.terminate();
    assert_eq!(bucket.run(&["backup", "verify"], &[]).json()["pds_included"], 1);

    bucket.replace(&mut server, &[]);
    assert_eq!((notes(&server).as_str(), account.note(&server, "note").as_deref()), ("one two", Some("changed")));
    assert!(newest(&server) > sequence);
    account.write(&server, "note", "again");
    highwater(["queue", "send", "jobs", "second", "--url", &url]).ok();
    assert_eq!(highwater(["queue", "show", "jobs", "--url", &url, "--json"]).json()["stats"]["ready"], 2);
    append(&url, " three");
    server.terminate();
    bucket.replace(&mut server, &[]);
    assert_eq!(notes(&server), "one two three");
    server.kill();
    bucket.replace(&mut server, &["--at", earlier]);
    assert_eq!((notes(&server).as_str(), account.note(&server, "note").as_deref()), ("one ", Some("kept")));
}

/// A restore used to take the copy's points for the newest of the original.
#[test]
#[first_tier(RestoresAreComplete)]
fn copy_with_a_new_address_uploads_nothing_and_a_moved_cluster_continues() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut original = bucket.server(folder.path(), "100ms");
    cluster(&original, &["init", "--peer-address", &peer()]);
    create(&original, &[]);
    highwater(["queue", "create", "jobs", "--url", &base(&original)]).ok();
    append_and_wait(&base(&original), "one ");
    original.terminate();
    let mut copy = crate::operations::server(folder.path(), "copy");
    copy.options.clone_from(&original.options);
    copy_folder(&original.data, &copy.data);
    highwater(["mark-restored", "--moved", "--data", text(&copy.data)]).ok();
    for server in [&original, &copy] {
        highwater(["cluster", "set-address", "--data", text(&server.data), "--peer-address", &peer()]).ok();
    }
    original.restart();
    append_and_wait(&base(&original), "two ");
    append_and_wait(&base(&original), "three");
    original.terminate();
    assert!(!original.data.join("member.moved").exists());

    let points = bucket.run(&["backup", "list"], &[]).json();
    copy.restart();
    let error = wait_for("the refusal", || status(&base(&copy))["offsite"]["error"].as_str().map(str::to_owned));
    assert!(error.contains("taken for a copy"), "{error}");
    append(&base(&copy), "staging");
    copy.terminate();
    assert_eq!(bucket.run(&["backup", "list"], &[]).json(), points);

    // The remedy.
    let other = Bucket::new(&folder.path().join("copy"));
    copy.options = other.flags("100ms").map(str::to_owned).into();
    copy.restart();
    append_and_wait(&base(&copy), " again");

    // Neither more writes nor a backup of its own make it the owner. The command does.
    copy.terminate();
    copy.options.clone_from(&original.options);
    copy.restart();
    let error = wait_for("the refusal", || status(&base(&copy))["offsite"]["error"].as_str().map(str::to_owned));
    assert!(error.contains("highwater backup take-over"), "{error}");
    for _ in 0..2 {
        highwater(["backup", "take-over", "--url", &base(&copy)]).ok();
    }
    copy.terminate();
    bucket.replace(&mut copy, &[]);
    assert_eq!(notes(&copy), "one staging again");
    let listed = bucket.run(&["backup", "list"], &[]).json();
    let mut kept = Vec::new();
    for point in listed["points"].as_array().into_iter().flatten().filter(|point| point["kind"] == "kept") {
        bucket.replace(&mut original, &["--point", point["id"].as_str().expect("an ID")]);
        kept.push(notes(&original));
        original.terminate();
    }
    assert_eq!(kept, ["one ", "one two three"], "the last points before the move and the takeover");
}

/// Regression: while the original was stopped, a restore returned a complete copy's data without a warning.
#[test]
fn restore_of_a_possible_copy_names_the_command_for_the_original() {
    for cause in ["host", "addresses", "restore"] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let mut original = bucket.server(folder.path(), "100ms");
        if cause == "addresses" {
            cluster(&original, &["init", "--peer-address", &peer()]);
        }
        append_and_wait(&base(&original), "one ");
        original.terminate();
        original.restart();
        append_and_wait(&base(&original), "two ");
        original.terminate();
        let restore = |name: &str| bucket.run(&["restore", "--data", text(&folder.path().join(name))], &[]);
        assert_eq!(restore("before").json()["line_changes"], Value::Array(Vec::new()), "a restart is no change");

        let mut copy = crate::operations::server(folder.path(), "copy");
        copy.options.clone_from(&original.options);
        copy_folder(&original.data, &copy.data);
        let moved = (cause != "restore").then_some("--moved");
        highwater(["mark-restored", "--data", text(&copy.data)].into_iter().chain(moved)).ok();
        if cause == "addresses" {
            highwater(["cluster", "set-address", "--data", text(&copy.data), "--peer-address", &peer()]).ok();
        }
        copy.restart();
        append_and_wait(&base(&copy), "staging");
        copy.terminate();

        let restored = restore("after");
        let warning = restored.stderr.clone();
        assert_eq!(restored.json()["line_changes"][0]["cause"], cause, "{warning}");
        let advice = warning.lines().find_map(|line| line.strip_prefix("  highwater ")).expect("a command");
        let words = shlex::split(&advice.replace("NEW_DIRECTORY", text(&original.data))).expect("shell words");
        fs::remove_dir_all(&original.data).expect("removed");
        highwater(words.iter().map(String::as_str)).ok();
        original.restart();
        assert_eq!(notes(&original), "one two ", "{cause}");
    }
}

#[test]
fn mistakes_stop_a_start_and_an_outage_does_not() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "100ms");
    let url = base(&server);
    append_and_wait(&url, "one ");
    server.terminate();
    let [empty, other_key, away] = ["empty", "other-key", "away"].map(|name| folder.path().join(name));
    let serve = |data: &Path, flags: &[&str]| ProcessOutput::of(Server::command(data, 0).args(flags), b"");
    let with_other_key = ["--offsite", &bucket.url, "--offsite-key-file", text(&other_key)];
    serve(&server.data, &with_other_key[..2]).fails(2, &["offsite_key_file"]);
    fs::write(&other_key, "short").expect("written");
    serve(&server.data, &with_other_key).fails(2, &["32 bytes"]);
    fs::write(&other_key, [0xfd; 32]).expect("written");
    serve(&server.data, &with_other_key).fails(2, &["wrong key"]);
    serve(&empty, &bucket.flags("1s")).fails(2, &["another cluster", "highwater restore"]);
    highwater(["restore", &bucket.url, "--data", text(&empty)]).fails(2, &["--offsite-key-file"]);
    bucket.run(&["restore", "--data", text(&empty)], &["--at", "1d ago"]).fails(3, &["the oldest is"]);
    bucket.run(&["restore", "--data", text(&server.data)], &[]).fails(1, &["not empty"]);
    fs::rename(&bucket.folder, &away).expect("renamed");
    serve(&empty, &bucket.flags("1s")).fails(5, &[&bucket.url]);
    assert!(!empty.exists());

    server.restart();
    append(&url, "two");
    wait_for("the problem", || status(&url)["details"].to_string().contains("offsite_behind").then_some(()));
    assert!(crate::cluster::get(&format!("{url}/metrics")).contains("\nhighwater_offsite_lag_seconds "));
    fs::rename(&away, &bucket.folder).expect("renamed");
    wait_for("the end of the problem", || (status(&url)["healthy"] == true).then_some(()));
    server.kill();
    bucket.replace(&mut server, &[]);
    assert_eq!(notes(&server), "one two");
}

#[test]
fn a_manual_backup_goes_to_a_bucket_and_its_corruption_is_found() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = Server::start(folder.path());
    append(&base(&server), "one");
    let taken = bucket.run(&["backup", &base(&server)], &[]).json();
    server.kill();
    bucket.replace(&mut server, &["--point", taken["point"].as_str().expect("an ID")]);
    assert_eq!(notes(&server), "one");

    let listed = bucket.run(&["backup", "list"], &[]).json();
    let packs = bucket.folder.join(listed["points"][0]["history"].as_str().expect("a name")).join("packs");
    let pack = fs::read_dir(packs).expect("packs").next().expect("a pack").expect("readable").path();
    let intact = fs::read(&pack).expect("readable");
    fs::write(&pack, &intact[..intact.len() - 1]).expect("written");
    let target = folder.path().join("target");
    bucket.run(&["backup", "verify"], &[]).fails(4, &["corrupt"]);
    bucket.run(&["restore", "--data", text(&target)], &[]).fails(4, &["corrupt"]);
    assert_ne!(ProcessOutput::of(&mut Server::command(&target, 0), b"").status, 0);
    fs::write(&pack, intact).expect("written");
    assert_ne!(bucket.run(&["restore", "--data", text(&target)], &[]).json()["resumed_bytes"], 0);
}

#[test]
fn a_cluster_keeps_backing_up_without_its_uploader() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let lab = Lab::with(folder.path(), &[], &bucket.flags("200ms"));
    lab.run(1, &["pds", "account", "create"]).ok();
    lab.run(1, &["queue", "create", "jobs"]).ok();
    lab.run(1, &["queue", "send", "jobs", "first"]).ok();
    append_and_wait(lab.url(1), "one ");
    lab.healthy();
    let uploader = status(lab.url(1))["offsite"]["node"].as_u64().expect("a node");
    lab.act("kill", uploader);
    append_and_wait(lab.url(uploader % 3 + 1), "two");
    assert_eq!(bucket.run(&["backup", "verify"], &[]).json()["pds_included"], 1);
    drop(lab);

    let mut server = Server::new(folder.path());
    bucket.run(&["restore", "--data", text(&server.data)], &[]).ok();
    server.restart();
    assert_eq!(notes(&server), "one two");
    let url = base(&server);
    wait_for("the next step", || status(&url).to_string().contains("accept-single-copy").then_some(()));
    highwater(["cluster", "accept-single-copy", "--url", &url]).ok();
    highwater(["queue", "send", "jobs", "second", "--url", &url]).ok();
    assert_eq!(highwater(["queue", "show", "jobs", "--url", &url, "--json"]).json()["stats"]["ready"], 2);
}

#[test]
fn an_emptied_bucket_is_filled_again_by_the_next_round() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "200ms");
    append_and_wait(&base(&server), "before,");
    for entry in fs::read_dir(&bucket.folder).expect("a listing").map(|entry| entry.expect("an entry")) {
        fs::rename(entry.path(), folder.path().join(entry.file_name())).expect("moved");
    }
    append_and_wait(&base(&server), "after");
    server.kill();
    bucket.replace(&mut server, &[]);
    assert_eq!(notes(&server), "before,after");
}

/// Regression: after a remount, points named packs that were hidden in the mount point, and the status was healthy.
#[test]
fn backup_is_whole_again_after_its_mount_has_dropped() {
    for last_write in ["three", ""] {
        let folder = folder();
        let bucket = Bucket::new(folder.path());
        let [mounted, mount_point] = ["mounted", "mount-point"].map(|name| folder.path().join(name));
        let swap = |hidden: &Path, shown: &Path| {
            fs::rename(&bucket.folder, hidden).expect("renamed");
            fs::rename(shown, &bucket.folder).expect("renamed");
        };
        fs::create_dir(&mount_point).expect("created");
        let mut server = bucket.server(folder.path(), "100ms");
        append_and_wait(&base(&server), "one ");
        swap(&mounted, &mount_point);
        append_and_wait(&base(&server), "two ");
        swap(&mount_point, &mounted);
        // Without a write, no round is due.
        if !last_write.is_empty() {
            append_and_wait(&base(&server), last_write);
        }
        server.terminate();
        let listed = bucket.run(&["backup", "list"], &[]).json();
        for point in listed["points"].as_array().expect("a list") {
            bucket.run(&["backup", "verify"], &["--point", point["id"].as_str().expect("an ID")]).ok();
        }
        bucket.replace(&mut server, &[]);
        assert_eq!(notes(&server), format!("one two {last_write}"));
    }
}

/// Regression: the server numbered its points from 1 again, so a restore took them for those of another server.
#[test]
fn server_that_starts_before_its_mount_continues_the_backup() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let [mounted, mount_point] = ["mounted", "mount-point"].map(|name| folder.path().join(name));
    let mut server = bucket.server(folder.path(), "100ms");
    for _ in 0..4 {
        append_and_wait(&base(&server), ".");
    }
    server.terminate();
    fs::rename(&bucket.folder, &mounted).expect("renamed");
    fs::create_dir(&bucket.folder).expect("created");
    server.restart();
    append_and_wait(&base(&server), "one ");
    fs::rename(&bucket.folder, &mount_point).expect("renamed");
    fs::rename(&mounted, &bucket.folder).expect("renamed");
    append_and_wait(&base(&server), "two");
    server.kill();
    bucket.replace(&mut server, &[]);
    assert_eq!(notes(&server), "....one two");
}

/// The fixture has one group, and the key of [`Bucket::new`]. Its server was restarted between the two appends.
#[test]
#[first_tier(ReleasedDataOpens)]
fn a_bucket_of_an_earlier_release_is_restored_whole_and_takes_new_points() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    fs::remove_dir(&bucket.folder).expect("it is empty");
    copy_folder(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/bucket-052121f"), &bucket.folder);
    bucket.run(&["backup", "verify"], &[]).ok();
    let mut server = Server::new(folder.path());
    bucket.run(&["restore", "--data", text(&server.data)], &[]).ok();
    server.options = bucket.flags("1h").map(str::to_owned).into();
    server.restart();
    assert_eq!(notes(&server), "one two");
    assert!(highwater(["queue", "browse", "jobs", "--url", &base(&server), "--json"]).ok().contains("\"first\""));
    let file = folder.path().join("shop.db");
    highwater(["db", "restore", "--detached", &server.url("apps/shop"), text(&file)]).ok();
    let database = rusqlite::Connection::open(file).expect("it opens");
    assert_eq!(database.query_row("SELECT n FROM t", [], |row| row.get(0)), Ok(7));
    append(&base(&server), " three");
    server.terminate();
    let listed = bucket.run(&["backup", "list"], &[]).json();
    // This machine's clock may be behind the fixture's.
    let is_new = |point: &&Value| point["history"].as_str().is_some_and(|history| history.starts_with("1-"));
    let newest = listed["points"].as_array().and_then(|points| points.iter().rfind(is_new)?["id"].as_str());
    bucket.replace(&mut server, &["--point", newest.expect("a new point")]);
    assert_eq!(notes(&server), "one two three");
}
