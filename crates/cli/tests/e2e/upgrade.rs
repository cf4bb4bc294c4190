//! Tests that data written by each release opens intact. `fixtures/write.sh` created the archives.

use crate::content::{assert_same, stock};
use crate::fixture::{ProcessOutput, Server, disk_folder, highwater, program, text};
use crate::pds::{Account, NOTES, answer, base, get};
use crate::readers::clock_shim;
use crate::session::Session;
use serde_json::json;
use std::fs;
use std::path::PathBuf;

/// The port in the fixture's binding and DIDs. `free_port` never returns it.
const PORT: u16 = 19_437;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

/// It had no queues, commit times or default retention.
const FIRST_RELEASE: &str = "dafe6c1";

/// The server's clock is set to this long after its fixture was written, because producers and messages expire.
const FIXTURE_AGE_SECONDS: u64 = 2 * 3_600;

/// The commits that have a fixture.
fn releases() -> Vec<String> {
    let names = fs::read_dir(FIXTURES).expect("readable").map(|entry| entry.expect("readable").file_name());
    let releases = Vec::from_iter(names.filter_map(|name| Some(name.to_str()?.strip_suffix(".tar.gz")?.to_owned())));
    assert!(releases.iter().any(|release| release == FIRST_RELEASE), "{releases:?}");
    releases
}

struct Fixture {
    has_queues: bool,
    server: Server,
    folder: tempfile::TempDir,
    /// Keeps other tests, also of other checkouts, off the port.
    _port: fs::File,
}

impl Fixture {
    fn unpack(release: &str) -> Self {
        println!("release {release}");
        let folder = disk_folder();
        let archive = &format!("{FIXTURES}/{release}.tar.gz");
        ProcessOutput::of(program("tar").args(["-xzf", archive, "-C", text(folder.path())]), b"").ok();
        let lock = fs::File::create(std::env::temp_dir().join(format!("highwater-port-{PORT}.lock"))).expect("created");
        lock.lock().expect("locked");
        let mut server = Server::new(folder.path());
        server.port = PORT;
        let written = folder.path().join("admin.key").metadata().and_then(|key| key.modified()).expect("a time");
        let excess_seconds = written.elapsed().unwrap_or_default().as_secs().saturating_sub(FIXTURE_AGE_SECONDS);
        server.preload = Some(clock_shim(folder.path()));
        server.environment.push(("SHIFT_SECONDS", format!("-{excess_seconds}").leak()));
        Self { has_queues: release != FIRST_RELEASE, server, folder, _port: lock }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn key(&self, name: &str) -> String {
        fs::read_to_string(self.path(&format!("{name}.key"))).expect("the key is in the fixture").trim().to_owned()
    }

    fn run(&self, key: &str, words: &[&str]) -> ProcessOutput {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.env("HIGHWATER_URL", base(&self.server)).env("HIGHWATER_TOKEN", self.key(key));
        ProcessOutput::of(command.args(words), b"")
    }

    /// `rounds` are the rounds of writes that the data must hold.
    fn check_streams(&self, rounds: &[&str]) {
        let stream = |key, verb, name| self.run(key, &["stream", verb, &self.server.url(name)]);
        for key in rounds {
            assert_eq!(stream(*key, "read", "shop/text").ok(), rounds.join(";") + ";");
            stream(*key, "read", "other/text").fails(1, &["403"]);
        }
        stream("revoked", "read", "shop/text").fails(1, &["401"]);
        stream("admin", "read", "shop/deleted").fails(3, &[]);
        assert_eq!(stream("admin", "read", "shop/json").ok(), "{\"n\":1}\n{\"n\":2}\n");
        let head = self.run("admin", &["stream", "head", &self.server.url("shop/json"), "--json"]).json();
        assert_eq!((&head["closed"], &head["expires_at"]), (&json!(true), &json!("2999-01-01T00:00:00.000Z")));
        assert_eq!(stream("admin", "read", "shop/trimmed").ok(), "kept");
        let snapshot = ureq::get(self.server.url("shop/trimmed/snapshot/00000000000000000004"));
        assert_eq!(answer(snapshot.header("authorization", format!("Bearer {}", self.key("admin"))).call()).1, "state");
        let account = &self.run("admin", &["account", "list", "--json"]).json()["accounts"][0];
        assert_eq!((&account["plan"], &account["buckets"]), (&json!("small"), &json!(["shop"])));
        assert!(self.run("admin", &["plan", "list", "--json"]).ok().contains("50000000"));
        let name = account["name"].as_str().expect("a name");
        let queue = self.run("admin", &["queue", "create", "jobs", "--account", name, "--json"]).json();
        assert_eq!(queue["spool"], "default", "a released account gains its default spool");
    }

    /// Takes the messages out of the queue.
    fn check_queue(&self, rounds: &[&str]) {
        if self.has_queues {
            let bodies = self.run("admin", &["queue", "work", "orders", "--until-empty", "--", "cat"]).ok();
            assert_eq!(bodies, rounds.concat());
        }
    }

    fn check_pds(&self, rounds: &[&str]) {
        let server = &self.server;
        let login = ureq::post(format!("{}/xrpc/com.atproto.server.createSession", base(server)));
        let credentials = json!({ "identifier": "alice.localhost", "password": "fixture-password" });
        let alice = Account::of(&answer(login.send_json(credentials)).1);
        let did = alice.query();
        for round in rounds {
            let (_, note) =
                get(server, &format!("com.atproto.repo.getRecord?repo={did}&collection={NOTES}&rkey={round}"));
            assert_eq!(note["value"]["text"], *round);
            let cid = note["value"]["file"]["blob"]["ref"]["$link"].as_str().expect("a blob");
            assert_eq!(
                get(server, &format!("com.atproto.sync.getBlob?did={did}&cid={cid}")).1,
                format!("blob {round}")
            );
        }
        alice.write(server, "new", "signed with the stored key");
        assert_eq!(
            self.run("admin", &["pds", "account", "show", "locked.localhost", "--json"]).json()["state"],
            "locked"
        );
    }

    fn restore_database(&self) -> PathBuf {
        let copy = self.path("copy.db");
        self.run("admin", &["db", "restore", &self.server.url("shop/db"), text(&copy)]).ok();
        copy
    }
}

#[test]
#[first_tier(ReleasedDataOpens)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn released_server_and_database_open_after_a_kill() {
    for release in releases() {
        open_after_a_kill(&release);
    }
}

fn open_after_a_kill(release: &str) {
    let mut fixture = Fixture::unpack(release);
    // The second start reads what the first one migrated.
    for _ in 0..2 {
        fixture.server.restart();
        let repeat = ureq::post(fixture.server.url("shop/text"))
            .header("authorization", format!("Bearer {}", fixture.key("admin")))
            .header("content-type", "text/plain")
            .header("producer-id", "fixture")
            .header("producer-epoch", "0")
            .header("producer-seq", "1");
        assert_eq!(answer(repeat.send("logged;")).0, 204, "the producer's last write is known");
        fixture.check_streams(&["checkpointed", "logged"]);
        fixture.check_pds(&["checkpointed", "logged"]);
        fixture.server.kill();
    }
    fixture.server.restart();
    fixture.check_queue(&["checkpointed", "logged"]);
    let file = &fixture.path("app.db");
    fixture.run("admin", &["db", "verify", text(file), &fixture.server.url("shop/db")]).ok();
    assert_eq!(fixture.run("admin", &["db", "push", text(file), "--timeout-s", "30", "--json"]).json()["commits"], 2);
    let mut session = Session::python();
    let uri = format!("{}&token_file={}", crate::session::uri(file), text(&fixture.path("admin.key")));
    session.open("main", &uri).expect("it opens");
    session.all(&["INSERT INTO notes VALUES ('new')"]);
    session.synced(file);
    session.finish();
    let copy = fixture.restore_database();
    assert_eq!(stock(&copy, "SELECT * FROM notes"), "checkpointed\nlogged\npending 1\npending 2\nnew\n");
    assert_same(file, &copy);

    // Commits without a timestamp stay restorable, and no history is deleted until a retention window is set.
    let (url, old) = (&fixture.server.url("shop/db"), &fixture.path("old.db"));
    let snapshot = fixture.run("admin", &["db", "snapshot", "--json", text(file)]).json();
    assert!(snapshot["offset"] != 0 && snapshot["retained_offset"] == 0);
    if release == FIRST_RELEASE {
        assert!(snapshot["retention_ms"].is_null());
        fixture.run("admin", &["db", "restore", "--at", "1h ago", url, text(old)]).fails(2, &["--commit"]);
    }
    fixture.run("admin", &["db", "restore", "--commit", "2", url, text(old)]).ok();
}

#[test]
#[first_tier(ReleasedDataOpens)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn released_backups_verify_and_restore() {
    for release in releases() {
        restore_backups(&release);
    }
}

fn restore_backups(release: &str) {
    for name in ["backup-online", "backup-offline"] {
        let mut fixture = Fixture::unpack(release);
        let (backup, pds, data) = (fixture.path(name), fixture.path("backup-pds"), fixture.path("restored"));
        highwater(["backup", "verify", text(&backup)]).ok();
        highwater(["pds", "verify", text(&pds)]).ok();
        highwater(["restore", text(&backup), "--data", text(&data)]).ok();
        highwater(["pds", "restore", text(&pds), "--data", text(&data)]).ok();
        fixture.server.data = data;

        fixture.server.restart();
        fixture.check_streams(&["checkpointed"]);
        fixture.check_queue(&["checkpointed"]);
        fixture.check_pds(&["checkpointed"]);
        assert_eq!(stock(&fixture.restore_database(), "SELECT * FROM notes"), "checkpointed\n");
    }
}

/// That release switched databases to WAL mode and kept their `-wal`, unless they were left alone.
#[test]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn released_captures_continue_without_an_upload() {
    const NAMES: [&str; 3] = ["rollback.db", "wal.db", "watched.db"];
    const WRITE_VERSION: usize = 18;
    let mut fixture = Fixture::unpack("36f2354");
    fixture.server.restart();
    for (site, rows) in [("stopped", "sent\nnew\n"), ("killed", "sent\nunsent\nnew\n")] {
        let (url, folder) = (fixture.server.url(&format!("shop/{site}")), fixture.path(site));
        let journal_modes = || NAMES.map(|name| fs::read(folder.join(name)).unwrap()[WRITE_VERSION]);
        let modes_before = journal_modes();
        let script = r#"for file in "$0"/*.db; do "$1" "$file" "INSERT INTO notes VALUES ('new')"; done"#;
        let shell = crate::content::SHELL;
        let protect = ["protect", "--files", "--leave-alone", "watched.db", &url, text(&folder)];
        let run = fixture.run("admin", &[&protect[..], &["--", "sh", "-ec", script, text(&folder), shell]].concat());
        assert!(!run.stderr.contains("restored") && !run.stderr.contains("uploading"), "{}", run.stderr);
        for words in ["continued 3 databases and", "To switch back"] {
            assert!(run.status == 0 && run.stderr.contains(words), "{words}: {}", run.stderr);
        }
        assert_eq!(journal_modes(), modes_before);

        let copies = fixture.path(&format!("{site}-copies"));
        fixture.run("admin", &["db", "restore", &url, &format!("{}/", text(&copies))]).ok();
        assert_eq!(fs::read_to_string(copies.join("upload.txt")).unwrap(), "upload\n");
        for name in NAMES {
            assert_eq!(stock(&copies.join(name), "SELECT * FROM notes"), rows, "{site}/{name}");
            let history = fixture.run("admin", &["db", "history", "--json", &format!("{url}/{name}")]).json();
            let (upload, later) = history["commits"].as_array().unwrap().split_first().unwrap();
            assert_eq!((upload["pages"].as_u64(), later.len()), (Some(10), rows.lines().count()), "{history}");
            assert!(later.iter().all(|commit| commit["pages"].as_u64().unwrap() <= 2), "{history}");
        }
    }
}
