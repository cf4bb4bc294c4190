//! Checks the systemd unit, the container file and their settings against the program.

use crate::fixture::{ProcessOutput, folder, highwater, program, text};
use std::fs;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Command;

fn packaged(name: &str) -> PathBuf {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is two levels below the root");
    root.join("packaging").join(name)
}

fn read(name: &str) -> String {
    fs::read_to_string(packaged(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The values of a key of the unit.
fn values<'a>(unit: &'a str, key: &str) -> Vec<&'a str> {
    unit.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).collect()
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn packaged_settings_are_valid() {
    let folder = folder();
    let check = |file: &Path| {
        let data = folder.path().join("data");
        highwater(["check-config", "--config", text(file), "--data", text(&data), "--json"])
    };
    let found = check(&packaged("highwater.toml")).json();
    assert_eq!(found["listeners"][0]["keys_required"], false);
    // Commented-out settings are examples and must parse too. They are rejected only for the missing certificate.
    let lines = read("highwater.toml");
    let proposal = lines.split_once("# [[listener]]").expect("a proposal").1;
    let proposal: String = proposal.lines().map(|line| line.trim_start_matches('#').trim().to_owned() + "\n").collect();
    let file = folder.path().join("proposal.toml");
    fs::write(&file, format!("[[listener]]\n{proposal}")).expect("written");
    check(&file).fails(2, &["/etc/highwater/tls.pem cannot be read"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn systemd_unit_is_valid_and_allows_a_clean_shutdown() {
    let unit = read("highwater.service");
    for (key, value) in [
        ("Type", "notify"),
        ("DynamicUser", "yes"),
        ("ProtectSystem", "strict"),
        ("StateDirectory", "highwater highwater-witness"),
    ] {
        assert_eq!(values(&unit, key), [value], "{key}");
    }
    let seconds = |key: &str| values(&unit, key)[0].parse::<u64>().expect("seconds");
    let stop_ms = highwater_http::HttpOptions::default().shutdown_ms_max;
    assert!(
        seconds("TimeoutStopSec") * 1_000 >= 2 * stop_ms,
        "the stop timeout should cover draining requests and closing the log"
    );
    assert!(seconds("WatchdogSec") >= 30, "the watchdog should outlast a brief disk stall");
    let started = values(&unit, "ExecStart")[0];
    let words: Vec<&str> = started.split(' ').collect();
    assert_eq!(words[..3], ["/usr/local/bin/highwater", "serve", "--config"]);
    // With two state directories, the variable would contain both.
    assert_eq!(words[4..], ["--data", "%S/highwater"]);
    // The service must be able to write the PDS's external high-water-mark file (`witness_path`).
    let page = read("../docs/pds/deploy.md");
    let witness: Vec<&str> = page.lines().filter(|line| line.starts_with("witness_path")).collect();
    assert_eq!(witness, ["witness_path = \"/var/lib/highwater-witness/pds.witness\""]);
    let drop_in = read("highwater.service.d/tls.conf");
    // A listener variable would conflict with `[[listener]]` tables, which public servers need.
    assert_eq!(values(&drop_in, "Environment"), [""; 0]);
    for credential in values(&drop_in, "LoadCredential") {
        let name = credential.split(':').next().expect("a name");
        assert!(
            drop_in.contains(&format!("\"/run/credentials/highwater.service/{name}\"")),
            "the drop-in does not mention the path of credential {name}"
        );
    }
    assert_eq!(values(&unit, "RestartPreventExitStatus"), ["2"], "the exit status of wrong settings");
    let socket = read("highwater.socket");
    let listen = format!("listen = \"{}\"", values(&socket, "ListenStream").concat());
    assert!(read("highwater.toml").lines().any(|line| line == listen), "the socket must be the configured listener");
    let verify = verified(&unit, &drop_in);
    for word in ["Unknown", "ignoring", "Failed to parse", "Invalid"] {
        assert!(!verify.stderr.contains(word), "{}", verify.stderr);
    }
    assert_eq!(verify.status, 0, "{}", verify.stderr);
}

/// What systemd says of the unit with its drop-in, and of the socket unit.
fn verified(unit: &str, drop_in: &str) -> ProcessOutput {
    let folder = folder();
    let file = folder.path().join("highwater.service");
    // systemd verifies that the executable exists.
    let here = unit.replace("/usr/local/bin/highwater", env!("CARGO_BIN_EXE_highwater"));
    fs::write(&file, here).expect("written");
    let more = folder.path().join("highwater.service.d");
    fs::create_dir(&more).expect("made");
    fs::write(more.join("tls.conf"), drop_in).expect("written");
    let socket = folder.path().join("highwater.socket");
    fs::write(&socket, read("highwater.socket")).expect("written");
    let mut command = Command::new("/usr/bin/systemd-analyze");
    command.args(["verify", "--man=no", text(&file), text(&socket)]);
    ProcessOutput::try_of(&mut command).expect("this test needs systemd-analyze; install the systemd package")
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn the_container_file_builds_in_stages_and_runs_nothing_as_root() {
    let file = read("Containerfile");
    let of = |word: &str| -> Vec<String> {
        let lines = file.lines().filter_map(|line| line.strip_prefix(word)?.strip_prefix(' '));
        lines.map(str::to_owned).collect()
    };
    let stages = of("FROM");
    assert!(stages.len() == 2 && stages[0].ends_with(" AS build"), "{stages:?}");
    let toolchain = fs::read_to_string(packaged("../rust-toolchain.toml")).expect("readable");
    let version = stages[0].split(':').nth(1).and_then(|tag| tag.split('-').next()).expect("a version");
    assert!(toolchain.contains(version), "the image builds with {version}, the tree with {toolchain}");
    assert_eq!(of("VOLUME"), ["/var/lib/highwater /var/lib/highwater-witness"]);
    assert!(file.contains("--features highwater/s3") && file.contains("ca-certificates"));
    assert_eq!(of("USER"), ["10001:10001"]);
    let words = |line: &str| -> Vec<String> {
        let list = line.split_once('[').map(|(_, list)| format!("[{list}")).expect("a list of words");
        serde_json::from_str(&list).expect("JSON")
    };
    assert_eq!(words(&of("ENTRYPOINT")[0]), ["highwater"]);
    let start = words(&of("CMD")[0]);
    assert_eq!(start[..2], ["serve", "--config"]);
    assert!(of("COPY").iter().any(|line| *line == format!("packaging/highwater.toml {}", start[2])), "{start:?}");
    let health = of("HEALTHCHECK");
    let health = words(&health[0]);
    assert_eq!(health[0], "highwater");
    // Runs the same command against a closed port, to check that it exists and reports a result.
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    command.args(&health[1..]).arg("http://127.0.0.1:9");
    ProcessOutput::of(&mut command, b"").fails(5, &["is not ready"]);
}

/// A socket plays the service manager. It must receive readiness, watchdog pings and, at SIGTERM, the stop notice.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn service_manager_gets_ready_watchdog_and_stop_notices() {
    let folder = folder();
    let path = folder.path().join("notify");
    notifies(text(&path), &SocketAddr::from_pathname(&path).expect("a path"));
    let name = format!("highwater-test-{}", std::process::id());
    notifies(&format!("@{name}"), &SocketAddr::from_abstract_name(&name).expect("a name"));
}

fn notifies(variable: &str, address: &SocketAddr) {
    let folder = folder();
    let socket = UnixDatagram::bind_addr(address).expect("a socket");
    socket.set_read_timeout(Some(crate::fixture::WAIT_TIMEOUT)).expect("a timeout");
    let mut command = crate::fixture::Server::command(&folder.path().join("data"), crate::fixture::free_port());
    let mut process = command.env("NOTIFY_SOCKET", variable).env("WATCHDOG_USEC", "400000").spawn().expect("it runs");
    let wait_for = |wanted: &str| loop {
        let mut bytes = [0; 4_096];
        let length = socket.recv(&mut bytes).unwrap_or_else(|error| panic!("never heard {wanted}: {error}"));
        if String::from_utf8_lossy(&bytes[..length]).lines().any(|line| line == wanted) {
            return;
        }
    };
    wait_for("READY=1");
    wait_for("WATCHDOG=1");
    wait_for("WATCHDOG=1");
    crate::fixture::signal(&process, rustix::process::Signal::TERM);
    wait_for("STOPPING=1");
    assert!(process.wait().expect("it ends").success());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn version_names_the_commit() {
    let version = crate::fixture::highwater(["--version"]).ok();
    assert_eq!(version, format!("highwater {} ({})\n", env!("CARGO_PKG_VERSION"), env!("BUILD_COMMIT")));
    let is_checkout = std::path::Path::new("../../.git").exists();
    assert!(!is_checkout || !version.contains("unknown"), "{version}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn fenced_container_waits_until_its_marker_is_deleted() {
    let folder = folder();
    let marker = folder.path().join("state/fenced");
    let wrapped = |script: &str| {
        let mut command = program(packaged("unless-fenced"));
        command.args([text(&marker), "sh", "-c", script]).current_dir(folder.path());
        command
    };
    ProcessOutput::of(&mut wrapped("read status; exit $status"), b"7\n").fails(7, &[]);
    assert!(!marker.exists(), "a crash must allow a restart");

    // An instance can learn of the takeover while it stops.
    let stopped = "trap 'sleep 0.2; exit 100' TERM; kill $PPID; for _ in $(seq 600); do sleep 0.1; done";
    ProcessOutput::of(&mut wrapped(stopped), b"").fails(100, &[]);

    let log = folder.path().join("log");
    let stderr = fs::File::create(&log).expect("created");
    let mut restarted = wrapped("test ! -e state/fenced").stderr(stderr).spawn().expect("it runs");
    crate::fixture::wait_for("the notice", || fs::read_to_string(&log).ok().filter(|log| log.contains("was fenced")));
    fs::remove_file(&marker).expect("the marker exists");
    assert!(restarted.wait().expect("it ends").success());
}
