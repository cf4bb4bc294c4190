//! Checks that the reference pages match the program's flags and JSON fields.

use crate::content::stock_write;
use crate::fixture::{ProcessOutput, Server, folder, highwater, highwater_with, program, text, wait_for};
use crate::session::{Session, published};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const GENERATED: &str = "reference -->\n";

/// The flags that the page explains once.
const SHARED_FLAGS: [&str; 5] = ["--url", "--key", "--json", "--yes", "--help"];

fn page() -> PathBuf {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is two levels below the root");
    root.join("docs/reference/cli.md")
}

/// A table row for the command, or for each of its subcommands. `--help` has the rest.
fn index(command: &[&str], out: &mut String) {
    let help = highwater(command.iter().copied().chain(["-h"])).ok();
    if let Some((_, example)) = help.split_once("Example:\n") {
        let about = help.lines().next().unwrap_or_default();
        let lines = help.lines().map(|line| line.trim_start().trim_start_matches("-n, "));
        let flags = lines.filter(|line| line.starts_with("--")).filter_map(|line| line.split([' ', '[']).next());
        let flags = flags
            .filter(|flag| !SHARED_FLAGS.contains(flag) && (*flag != "--nodes" || command[0] == "lab"))
            .filter(|flag| *flag != "--account" || !matches!(command, ["queue" | "spool", ..]))
            .map(|flag| format!("`{flag}`"));
        let flags = match command {
            ["serve" | "check-config"] => "The [settings](settings.md)".to_owned(),
            _ => Vec::from_iter(flags).join(" "),
        };
        let example = example.trim().trim_start_matches("highwater ");
        out.push_str(&format!("| `{example}` | {about} | {flags} |\n"));
    }
    let help = help.replace(" commands:\n", "Commands:\n");
    let groups = help.split("Commands:\n").skip(1);
    let names = groups.flat_map(|group| group.lines().map_while(|line| line.strip_prefix("  ")?.split(' ').next()));
    for name in names.filter(|name| *name != "help") {
        index(&[command, &[name]].concat(), out);
    }
}

#[test]
#[first_tier(StatusAndManualMatch)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn cli_reference_lists_every_command_and_flag() {
    let written = fs::read_to_string(page()).expect("the page is there");
    let (by_hand, _) = written.split_once(GENERATED).expect("the page has a generated section");
    let mut expected = format!("{by_hand}{GENERATED}\n| Example | Purpose | Flags |\n| --- | --- | --- |\n");
    index(&[], &mut expected);
    if std::env::var_os("HIGHWATER_WRITE_DOCS").is_some() {
        fs::write(page(), &expected).expect("the page can be written");
    } else {
        assert!(written == expected, "docs/reference/cli.md is old; run this test with HIGHWATER_WRITE_DOCS=1");
    }
}

/// The JSON members that the reference page lists for each command, with their permitted types.
type Documented = BTreeMap<String, BTreeMap<String, Vec<&'static str>>>;

fn documented() -> Documented {
    let written = fs::read_to_string(page().with_file_name("json.md")).expect("the page is there");
    let mut commands = Documented::new();
    for section in written.split("\n## ").skip(1) {
        let heading = section.lines().next().unwrap_or_default();
        let members = sample_members(section.split("```").nth(1).expect("a sample"));
        commands.extend(heading.split('`').skip(1).step_by(2).map(|command| (command.to_owned(), members.clone())));
    }
    commands
}

/// A sample has one member on each line.
fn sample_members(sample: &str) -> BTreeMap<String, Vec<&'static str>> {
    let (mut members, mut path) = (BTreeMap::new(), Vec::new());
    for line in sample.lines() {
        let (code, comment) = line.split_once("  // ").unwrap_or((line, ""));
        if let Some((name, value)) = code.trim().trim_end_matches(',').split_once(": ") {
            path.push(name.trim_matches('"'));
            if value == "{" {
                continue;
            }
            let mut types = vec![type_of(&serde_json::from_str(value).expect(line))];
            types.extend(comment.starts_with("nullable").then_some("null"));
            members.insert(path.join("."), types);
        }
        path.pop();
    }
    members
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "list",
        Value::Object(_) => "object",
    }
}

/// `{"a":{"b":1}}` has the member `a.b`.
fn flatten(value: &Value, prefix: &str, out: &mut BTreeMap<String, &'static str>) {
    match value {
        Value::Object(members) => {
            for (name, value) in members {
                let dot = if prefix.is_empty() { "" } else { "." };
                flatten(value, &format!("{prefix}{dot}{name}"), out);
            }
        }
        other => drop(out.insert(prefix.to_owned(), type_of(other))),
    }
}

/// The commands that were compared with the page.
struct Check {
    documented: Documented,
    seen: BTreeSet<String>,
}

impl Check {
    #[track_caller]
    fn assert_documented(&mut self, command: &str, value: &Value) {
        let expected = self.documented.get(command).unwrap_or_else(|| panic!("the page lacks `{command} --json`"));
        let mut found = BTreeMap::new();
        flatten(value, "", &mut found);
        let names = |keys: Vec<&String>| keys.into_iter().cloned().collect::<BTreeSet<_>>();
        assert_eq!(names(found.keys().collect()), names(expected.keys().collect()), "{command}: {value}");
        for (name, found) in found {
            assert!(expected[&name].contains(&found), "{command}: {name} is of type {found}: {value}");
        }
        self.seen.insert(command.to_owned());
    }

    /// Runs a command with `--json`, and compares its output with the page.
    #[track_caller]
    fn run(&mut self, command: &str, rest: &[&str], input: &[u8]) -> ProcessOutput {
        let arguments: Vec<&str> = command.split(' ').chain(rest.iter().copied()).chain(["--json"]).collect();
        let ran = highwater_with(arguments, input);
        let printed = String::from_utf8_lossy(&ran.stdout).into_owned();
        assert!(!printed.is_empty(), "{command} printed nothing: {}", ran.stderr);
        for line in printed.lines() {
            self.assert_documented(command, &serde_json::from_str(line).expect("each line is JSON"));
        }
        ran
    }
}

#[test]
#[first_tier(StatusAndManualMatch)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn json_output_matches_the_reference_page() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let mut check = Check { documented: documented(), seen: BTreeSet::new() };
    let url = &server.url("json/stream");
    check.run("stream create", &[url], b"").ok();
    check.run("stream create", &[url], b"").ok();
    check.run("stream append", &[url], b"some bytes").ok();
    check.run("stream read", &[url], b"").ok();
    check.run("stream head", &[url], b"").ok();
    check.run("stream retention", &[url], b"").ok();
    check.run("stream list", &[url], b"").ok();
    check.run("stream copy", &[url, &server.url("json/copy")], b"").ok();
    check.run("stream forks", &[url], b"").ok();
    check.run("status", &[&format!(":{}", server.port)], b"").ok();
    check.run("extension path", &[], b"").ok();
    check.run("stream close", &[url], b"").ok();
    check.run("stream tail", &[url, "--offset", "0"], b"").ok();
    check.run("health", &[&format!("http://127.0.0.1:{}", server.port)], b"").ok();
    check.run("health", &["http://127.0.0.1:9"], b"").fails(5, &["is not ready"]);
    check.run("check-config", &["--data", text(&folder.path().join("none"))], b"").ok();
    let (backup, data) = (folder.path().join("backup"), folder.path().join("restored"));
    check.run("backup", &[&server.url("").replace("/v1/stream/", ""), text(&backup)], b"").ok();
    check.run("backup verify", &[text(&backup)], b"").ok();
    check.run("backup list", &[text(folder.path())], b"").ok();
    check.run("restore", &[text(&backup), "--data", text(&data)], b"").ok();
    databases(&mut check, folder.path(), &mut server);
    accounts(&mut check, folder.path(), &server);
    server.terminate();
    check.run("pds mark-restored", &["--data", text(&server.data)], b"").ok();
    let moved = folder.path().join("accounts");
    fs::create_dir(&moved).expect("a folder");
    check.run("pds restore", &[text(&folder.path().join("pds-backup")), "--data", text(&moved)], b"").ok();
    check.run("pds verify", &[text(&server.data)], b"").ok();
    check.run("pds forget", &["--data", text(&folder.path().join("given-up")), "--yes"], b"").ok();
    check.run("mark-restored", &["--data", text(&server.data)], b"").ok();
    assert_eq!(check.seen, check.documented.keys().cloned().collect(), "commands on the page that were not run");
}

fn accounts(check: &mut Check, folder: &Path, server: &Server) {
    let url = format!("http://127.0.0.1:{}", server.port);
    let url_flags = ["--url", &url];
    let created = check.run("pds account create", &url_flags, b"").json();
    let did = created["did"].as_str().expect("a DID");
    check.run("pds account list", &url_flags, b"").ok();
    check.run("pds account show", &[did, "--url", &url], b"").ok();
    check.run("pds account lock", &[did, "--url", &url], b"").ok();
    check.run("pds status", &url_flags, b"").ok();
    check.run("pds check-relay", &url_flags, b"").fails(2, &["pds.relays"]);
    check.run("pds announce", &url_flags, b"").ok();
    check.run("pds backup", &[text(&folder.join("pds-backup")), "--url", &url], b"").ok();
    check.run("pds follow", &[&url, "--cursor", "0", "--until", "4"], b"").ok();
    check.run("pds new-key", &[text(&folder.join("pds.key"))], b"").ok();
}

fn databases(check: &mut Check, folder: &Path, server: &mut Server) {
    let (old, url) = (&folder.join("old.db"), &server.url("json/database"));
    stock_write(old, "CREATE TABLE t (n INTEGER)");
    check.run("db bind", &[text(old), url], b"").ok();
    check.run("db bind", &[text(old), url], b"").ok();
    check.run("db bind", &[text(&folder.join("new.db")), &server.url("json/new")], b"").ok();
    check.run("db status", &[text(old)], b"").ok();
    check.run("db push", &[text(old)], b"").ok();
    check.run("db restore", &[url, text(&folder.join("copy.db"))], b"").ok();
    check.run("db verify", &[text(old), url], b"").ok();
    statuses(check, &folder.join("copy.db"), old, server);
    for command in ["db retention", "db snapshot"] {
        check.run(command, &[text(old)], b"").ok();
    }
    check.run("db promote", &[text(old)], b"").ok();
    check.run("db branch", &[url, "json/branch"], b"").ok();
    check.run("db deployment", &[&server.url("json")], b"").ok();
    check.run("db list", &[&server.url("json")], b"").ok();
    check.run("db rollback", &[&server.url("json/branch"), "--commit", "1", "--yes"], b"").ok();
    check.run("db delete", &[&server.url("json/branch"), "--yes"], b"").ok();
    check.run("db history", &[url], b"").ok();
    check.run("ls", &[url], b"").ok();
    check.run("db set-url", &[text(old), url], b"").ok();
    check.run("db export-lost", &[text(&folder.join("copy.db"))], b"").ok();
}

/// The status of a database that is owned, disconnected, fenced and closed.
fn statuses(check: &mut Check, copy: &Path, old: &Path, server: &mut Server) {
    let mut first = Session::on(old);
    let mut hold = |what: &str, file: &Path, wanted: &dyn Fn(&Value) -> bool| {
        let mut page = wait_for(what, || published(file).filter(|page| wanted(page)));
        let snapshot = page["snapshot"].take();
        if !snapshot.is_null() {
            check.assert_documented("db snapshot", &snapshot);
        }
        check.assert_documented("db status", &page);
    };
    first.all(&["INSERT INTO t VALUES (1)"]);
    first.synced(old);
    hold("an owner", old, &|page| page["ownership"]["state"] == "owner");
    server.kill();
    first.all(&["INSERT INTO t VALUES (2)"]);
    hold("an outage", old, &|page| page["replication"]["condition"] == "retrying");
    server.restart();
    first.synced(old);
    first.finish();
    hold("a close", old, &|page| page["ownership"]["state"] == "closed");

    let take_over = |file: &Path| {
        highwater(["db", "exec", &server.url("json/database"), text(file), "--", "true"]).ok();
        let mut session = Session::on(file);
        session.all(&["INSERT INTO t VALUES (3)"]);
        session.synced(file);
        session
    };
    let mut second = take_over(copy);
    take_over(old).finish();
    second.all(&["INSERT INTO t VALUES (4)"]);
    hold("a stop", copy, &|page| page["ownership"]["state"] == "stopped");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn printed_settings_round_trip() {
    let folder = folder();
    let data = folder.path().join("data");
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    command.args(["serve", "--print-config", "--groups", "4", "--data"]).arg(&data).env("HIGHWATER_LOG", "warn");
    let printed = ProcessOutput::of(&mut command, b"").ok();
    let file = folder.path().join("highwater.toml");
    fs::write(&file, &printed).expect("it can be written");
    let again = highwater(["serve", "--print-config", "--config", text(&file)]).ok();
    let values = |text: &str| -> Vec<String> {
        text.lines().map(|line| line.split("  # ").next().unwrap_or_default().to_owned()).collect()
    };
    assert_eq!(values(&printed), values(&again));
    let set = again.lines().filter(|line| line.contains(" = ")).all(|line| line.ends_with("# file"));
    assert!(set && !data.exists(), "{again}");
    fs::write(&file, "listen = \"127.0.0.1:1\"\ngruops = 4\n").expect("it can be written");
    highwater(["serve", "--config", text(&file)]).fails(2, &["gruops", "the settings are", "groups"]);
    highwater(["serve", "--config", "/no/such/file"]).fails(2, &["cannot read /no/such/file"]);
}
