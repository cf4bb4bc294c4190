//! `protect` on one file, and how its state shows in the exit status, the metrics and the server.

use super::gate::{Gated, assert_silent, line, respond};
use super::site::{CREATE, ROWS, Running, Site, insert};
use crate::content::{SHELL, stock_write};
use crate::fixture::{ProcessOutput, free_port, highwater, program, text, wait_for};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

/// The whole response.
pub fn get(port: u16, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("a working socket");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a working socket");
    response
}

pub fn metric(port: u16, name: &str) -> f64 {
    let prefix = format!("highwater_capture_{name} ");
    get(port, "/metrics").lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()).unwrap_or(0.0)
}

#[test]
#[first_tier(OneMachineConfirms)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn fenced_instance_has_its_own_exit_status() {
    let site = Site::start();
    let old = Running::ready(&mut site.protect("app.db", &["--", "sleep", "600"]));
    site.sql(&site.path("new.db"), &[], &insert(2)).ok();
    stock_write(&site.file, &insert(3));
    old.ends(100, "fenced");
    assert_eq!(site.restored(ROWS), "1,2");
    let crashed = ProcessOutput::of(&mut site.protect("new.db", &["--", "false"]), b"");
    assert_eq!(crashed.status, 1);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn command_that_does_not_exist_fences_no_machine() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    for command in ["no-such-program", "./no-such-program"] {
        ProcessOutput::of(&mut site.protect("other.db", &["--", command]), b"").fails(127, &["cannot run"]);
    }
    stock_write(&site.file, &insert(2));
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn database_beside_the_file_is_named() {
    let site = Site::start();
    stock_write(&site.path("second.db"), CREATE);
    let ran = ProcessOutput::of(&mut site.protect("app.db", &["--", SHELL, "app.db", ROWS]), b"");
    assert_eq!(ran.ok(), "1\n");
    let warning = ran.stderr.lines().find(|line| line.contains("warning")).unwrap();
    assert!(warning.contains("second.db") && !warning.contains("app.db"), "{warning}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn outage_shows_in_the_metrics_and_the_check_until_it_ends() {
    let mut site = Site::start();
    let file = site.file.clone();
    let check = || highwater(["db", "status", text(&file), "--check"]);
    check().fails(5, &["capture is not running"]);
    let port = free_port();
    let address = port.to_string();
    let gated =
        Gated::of(|gate| Running::ready(&mut site.protect("app.db", &[gate, &["--metrics", &address]].concat())));
    stock_write(&file, &insert(2));
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    assert!(get(port, "/healthz").contains(" 200 "));
    assert!(check().ok().lines().next().unwrap().ends_with("  protected"));
    assert_eq!(["protected", "gate_waits_total"].map(|name| metric(port, name).min(1.0)), [1.0, 1.0]);

    site.server.kill();
    stock_write(&file, &insert(3));
    let client = respond(&gated);
    wait_for("an old commit", || (metric(port, "oldest_pending_seconds") >= 1.0).then_some(()));
    wait_for("the condition", || (metric(port, "conditions{condition=\"retrying\"}") == 1.0).then_some(()));
    assert_eq!(["protected", "pending_commits", "gate_held"].map(|name| metric(port, name)), [0.0, 1.0, 1.0]);
    assert!(get(port, "/healthz").contains(" 503 "));
    wait_for("the check to fail", || (check().status == 5).then_some(()));
    assert_silent(&client);

    site.server.restart();
    assert_eq!(line(&client).unwrap(), "saved\n");
    wait_for("protection", || (metric(port, "protected") == 1.0 && check().status == 0).then_some(()));
    assert_eq!(metric(port, "oldest_pending_seconds"), 0.0);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn server_reports_a_killed_capture_and_not_a_stopped_one() {
    let site = Site::start();
    let server = format!("http://127.0.0.1:{}", site.server.port);
    let start = |verb: &[&str], name: &str| {
        stock_write(&site.path(name), CREATE);
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        Running::ready(command.args(verb).args([&site.server.url(&format!("silent/{name}")), text(&site.path(name))]))
    };
    let stopped = start(&["protect"], "stopped");
    let killed = [start(&["protect"], "protected"), start(&["db", "exec", "--capture"], "captured")];
    wait_for("three reports", || {
        let listed = highwater(["db", "list", &site.server.url("silent/"), "--json"]).json();
        let live = listed["databases"].as_array()?.iter().filter(|database| database["copies"][0]["live"] == true);
        (live.count() == 3).then_some(())
    });
    stopped.stop();
    drop(killed);
    let status = || highwater(["status", &server, "--json"]);
    let problems = || String::from_utf8(status().stdout).unwrap();
    let is_reported = |code: &str| problems().contains(code);
    // The server allows for two missed reports.
    std::thread::sleep(std::time::Duration::from_secs(20));
    wait_for("both problems", || {
        (is_reported("database_unprotected") && is_reported("capture_vanished")).then_some(())
    });
    assert!(status().status == 5 && !is_reported("silent/stopped"), "{}", problems());
    highwater(["health", &server]).ok();

    highwater(["db", "dismiss", &site.server.url("silent/protected")]).ok();
    wait_for("only the notice", || (status().status == 0).then_some(()));
    assert!(is_reported("capture_vanished"));
    highwater(["db", "verify", text(&site.path("protected")), &site.server.url("silent/protected")]).ok();
    highwater(["protect", &site.server.url("silent/captured"), text(&site.path("captured")), "--", "true"]).ok();
    wait_for("no problem", || (!is_reported("capture_vanished")).then_some(()));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn secret_in_place_of_a_path_is_not_printed() {
    let site = Site::empty();
    let key = highwater(["key", "generate"]).ok().trim().to_owned();
    let data = site.path("unused");
    let settings = ["check-config", "--data", text(&data)];
    let secret = &key[key.len() - 40..];
    let runs = [
        ProcessOutput::of(site.protect("app.db", &["--", "true"]).env("HIGHWATER_TOKEN_FILE", &key), b""),
        highwater(settings.into_iter().chain(["--admin-key-file", &key])),
        highwater(settings.into_iter().chain(["--peers", "127.0.0.1:1", "--cluster-secret-file", &key[3..]])),
        highwater(["status", "--url", &key]),
    ];
    for ran in runs {
        let printed = format!("{}{}", String::from_utf8_lossy(&ran.stdout), ran.stderr);
        assert!(ran.status != 0 && !printed.contains(secret), "{printed}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn recipes_are_valid_and_their_commands_run() {
    const PAGE: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/databases/recipes.md"));
    let site = Site::empty();
    let unit = PAGE.split("```").find_map(|block| block.strip_prefix("ini\n")).unwrap();
    let file = site.path("notes.service");
    // systemd verifies that the executable exists.
    std::fs::write(&file, unit.replace("/usr/local/bin/highwater", env!("CARGO_BIN_EXE_highwater"))).unwrap();
    let verified =
        ProcessOutput::of(program("/usr/bin/systemd-analyze").args(["verify", "--man=no", text(&file)]), b"");
    assert!(verified.status == 0 && !verified.stderr.contains("notes.service"), "{}", verified.stderr);

    let code = PAGE.split("```").skip(1).step_by(2).flat_map(str::lines);
    let commands = Vec::from_iter(code.filter(|line| line.contains("protect") && line.contains("--gate")));
    assert_eq!(commands.len(), 3);
    let bucket = format!("file://{}", text(&site.path("bucket")));
    let key = site.path("encryption.key");
    std::fs::write(&key, "0123456789abcdef".repeat(4)).unwrap();
    for (n, command) in commands.into_iter().enumerate() {
        let words = command.split([' ', ',', '"', '[', ']']).filter(|word| !word.is_empty());
        let words = words.skip_while(|word| *word != "protect").take_while(|word| *word != "--");
        let directory = format!("{}/", text(&site.path(&n.to_string())));
        let local = |word: &str| {
            if word.ends_with("/encryption.key") {
                return text(&key).to_owned();
            }
            if let Some(prefix) = word.strip_prefix("s3://example-bucket") {
                return format!("{bucket}{prefix}");
            }
            let word = if word.ends_with('/') { &directory } else { word }.replace("0.0.0.0", "127.0.0.1");
            word.replace("8080", &free_port().to_string()).replace("9437", &free_port().to_string())
        };
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(words.map(local)).env("HIGHWATER_URL", format!("http://127.0.0.1:{}", site.server.port));
        let sql = "CREATE TABLE IF NOT EXISTS t (n); INSERT INTO t VALUES (1); SELECT count(*) FROM t";
        command.args(["--", SHELL, "-cmd", ".timeout 10000", &format!("{directory}notes.db"), sql]);
        assert_eq!(ProcessOutput::of(&mut command, b"").ok(), format!("{}\n", n + 1));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn common_mistakes_are_named() {
    let site = Site::start();
    let run = |line: &str| {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(line.split(' ')).current_dir(site.folder.path());
        ProcessOutput::of(command.env("HIGHWATER_URL", format!("http://127.0.0.1:{}", site.server.port)), b"")
    };
    for (line, status, advice) in [
        ("db replicate app.db", 2, "highwater protect URL PATH"),
        ("replicate app.db", 2, "highwater protect URL PATH"),
        ("capture app.db", 2, "highwater protect URL PATH"),
        ("protect apps/site app.db python3 app.py", 2, "put `--` before the program"),
        ("protect apps/site data/ --exclude a.pem b.pem -- true", 2, "quote each pattern"),
        ("protect S3://bucket/app new.db -- true", 2, "s3://, gs://"),
        ("serve --port 1", 2, "--listen HOST:PORT"),
        ("db status apps/typo", 1, "not its stream"),
        ("db retention apps/site 7d", 1, "fences a running program"),
        ("db delete app.db --yes", 3, "/v1/stream/apps/site"),
        ("protect apps/site sqlite:///app.db -- true", 2, "a file belongs here"),
    ] {
        let ran = run(line);
        ran.fails(status, &[advice]);
        assert!(!ran.stderr.contains("similar") && !ran.stderr.contains("--pds"), "{}", ran.stderr);
    }
}

// The console showed it as protected, because only the replicator's trouble was reported.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn server_learns_why_a_running_capture_protects_nothing() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    assert_eq!(line(&respond(&gated)).unwrap(), "saved\n");
    wait_for("the condition", || {
        let listed = highwater(["db", "list", &site.url, "--json"]).json();
        (listed["databases"][0]["copies"][0]["error"] == "database_unused").then_some(())
    });
}
