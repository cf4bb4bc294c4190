//! Tests the command line with everyday input: pipes, repeated calls, units, unescaped paths, and files with byte order
//! marks.

use crate::fixture::{ProcessOutput, Server, folder, free_port, highwater, highwater_with, program, text, wait_for};
use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

fn command(server: &Server, line: &str) -> Command {
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    let (url, folder) = (format!(":{}/", server.port), server.data.with_file_name(""));
    command.args(line.replace('@', &format!("{url}v1/stream/")).split(' '));
    command.env("HIGHWATER_URL", url).env("XDG_CACHE_HOME", &folder).current_dir(folder);
    command
}

fn run(server: &Server, line: &str, input: &str) -> ProcessOutput {
    ProcessOutput::of(&mut command(server, line), input.as_bytes())
}

#[test]
fn piped_input_is_stored_while_the_pipe_is_open() {
    let folder = folder();
    let server = Server::start(folder.path());
    for kind in ["text/plain", "application/json"] {
        run(&server, &format!("stream create @{kind} --content-type {kind}"), "").ok();
        let mut append = command(&server, &format!("stream append @{kind} --close"));
        let mut append = append.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("runs");
        for count in 1..=2 {
            append.stdin.as_mut().expect("piped").write_all(b"1\n").expect("written");
            let stored = || run(&server, &format!("stream read @{kind}"), "").ok();
            wait_for("the line", || (stored() == "1\n".repeat(count)).then_some(()));
        }
        assert!(append.wait().expect("ends").success());
        assert_eq!(run(&server, &format!("stream head @{kind} --json"), "").json()["closed"], true);
    }
}

#[test]
fn repeated_appends_reuse_producers_and_apply_once_each_even_across_a_restore() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    run(&server, "stream create @loop", "").ok();
    let url = server.url("loop");
    let claim = |agent: &ureq::Agent, id: usize| {
        let request = agent.post(&url).header("producer-id", id).header("producer-epoch", 0).header("producer-seq", 0);
        request.content_type("application/octet-stream").send(".").expect("a new producer fits");
    };
    let append = |server: &Server| (0..4).for_each(|_| drop(run(server, "stream append @loop", "x").ok()));
    let others = highwater_base::limits::PRODUCERS_PER_STREAM_MAX - 4;
    std::thread::scope(|scope| {
        for first in 0..32 {
            let agent = ureq::agent();
            scope.spawn(move || (first..others).step_by(32).for_each(|id| claim(&agent, id)));
        }
        (0..3).for_each(|_| drop(scope.spawn(|| append(&server))));
    });
    server.terminate();
    highwater(["mark-restored", "--data", text(&server.data)]).ok();
    server.restart();
    append(&server);
    claim(&ureq::agent(), others);
    assert_eq!(run(&server, "stream read @loop", "").ok().matches('x').count(), 16);

    wait_for("the restore to end", || server.log().contains("restore complete").then_some(()));
    server.terminate();
    let before = server.log().len();
    server.restart();
    assert!(!server.log()[before..].contains("incarnation"), "an ordinary restart reports a restore");
}

#[test]
fn units_short_addresses_and_unescaped_paths_are_accepted() {
    let folder = folder();
    let server = Server::start(folder.path());
    let json = |line: &str| run(&server, &format!("{line} --json"), "").json();
    assert_eq!(json("stream create @menü/ --ttl 1h30m")["ttl_s"], 5_400);
    run(&server, "stream append @men%C3%BC - --close", "soup").ok();
    assert_eq!(run(&server, "stream tail @menü --offset -1", "").ok(), "soup");
    json("db bind größe.db @größe/ --page-size 8KiB");
    assert_eq!(json("db bind größe.db @größe")["bound"], "already");
    assert_eq!(json("stream list")["streams"][0]["path"], "größe");
    assert_eq!(json("stream list @men")["streams"][0]["bytes"], 4);
    let queue = json("queue create q --lease-seconds 2m --max-bytes 64MB --retry-delay 1s,1h");
    assert_eq!([&queue["leaseSeconds"], &queue["maxBytes"], &queue["retryDelay"]["max"]], [120, 64_000_000, 3_600]);
    assert_eq!(json("plan create p --storage-bytes-max 1GiB")["storage_bytes_max"], 1 << 30);
    let checked = json("check-config --log-requests --listen :0 --pds-enabled=no --log-bytes-max 1GB");
    assert!(checked["pds"].is_null() && checked["listeners"][0]["address"] == "127.0.0.1:0", "{checked}");

    fs::write(folder.path().join("bad"), "listen = 1:2").expect("written");
    for (line, message) in [
        ("queue set q --lease-seconds soon", "1h30m"),
        ("plan set p --storage-bytes-max lots", "64MB"),
        ("serve --config bad", "not valid TOML"),
        ("serve --listen 4437", "HOST:PORT"),
        ("serve --listen 127.0.0.1:0 --tls-certificate bad --tls-key bad", "no PEM"),
        ("db bind a.db ftp://nowhere/a", "not a stream URL"),
    ] {
        run(&server, line, "").fails(2, &[message]);
    }
    highwater(["stream", "head", &server.url("a").replace("http:", "https:")]).fails(2, &["use an http:// URL"]);
}

#[test]
fn a_closed_output_ends_a_command_quietly() {
    let folder = folder();
    let server = Server::start(folder.path());
    highwater(["stream", "create", &server.url("a")]).ok();
    highwater_with(["stream", "append", &server.url("a")], &[b'a'; 9_000]).ok();
    for line in ["stream read @a", "stream read @a --json", "stream list", "health", "completions zsh"] {
        // Unlike closing a pipe, a shutdown also holds for descriptors that another test's fork has copied.
        let (reader, writer) = std::os::unix::net::UnixStream::pair().expect("a pair");
        reader.shutdown(std::net::Shutdown::Both).expect("closed");
        let ran = command(&server, line).stdout(std::os::fd::OwnedFd::from(writer)).output().expect("runs");
        assert_eq!((ran.status.code(), String::from_utf8_lossy(&ran.stderr).as_ref()), (Some(141), ""), "{line}");
    }
}

#[test]
fn files_may_have_byte_order_marks_and_the_system_names_trusted_roots() {
    let folder = folder();
    let (mut server, secure) = (Server::new(folder.path()), free_port());
    let save = |name: &str, content: &str| {
        let (path, content) = (folder.path().join(name), format!("\u{feff}{}", content.replace('\n', "\r\n")));
        let utf16 = content.encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(&path, if name.ends_with("16") { utf16 } else { content.into_bytes() }).expect("written");
        path
    };
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let (certificate, key) = (save("pem", &pair.cert.pem()), save("key16", &pair.signing_key.serialize_pem()));
    let tls = format!("address = '127.0.0.1:{secure}'\ntls_certificate = {certificate:?}\ntls_key = {key:?}");
    server.config = Some(save("toml16", &format!("[[listener]]\naddress = ':{}'\n[[listener]]\n{tls}", server.port)));
    server.restart();
    run(&server, "stream create @j --content-type application/json", "").ok();
    run(&server, &format!("stream append @j {}", text(&save("json16", "\"é\"\n"))), "").ok();
    let token = save("token16", &run(&server, "key create --scopes admin,read --expires-in 1h30m", "").ok());
    let roots = folder.path().join("roots");
    fs::create_dir(&roots).and_then(|()| fs::write(roots.join("00000000.0"), pair.cert.pem())).expect("written");
    let read = || command(&server, &format!("stream read https://127.0.0.1:{secure}/v1/stream/j"));
    run(&server, &format!("status :{secure}"), "").fails(2, &["use an https:// URL"]);
    ProcessOutput::of(&mut read(), b"").fails(2, &["not trusted"]);
    for trust in [("SSL_CERT_FILE", &certificate), ("SSL_CERT_DIR", &roots), ("HIGHWATER_CA_FILE", &certificate)] {
        assert_eq!(ProcessOutput::of(read().envs([trust, ("HIGHWATER_TOKEN_FILE", &token)]), b"").ok(), "\"é\"\n");
    }
}

#[test]
fn endless_input_fails_within_400_mb() {
    let folder = folder();
    let server = Server::start(folder.path());
    run(&server, "stream create @events --content-type application/json", "").ok();
    run(&server, "queue create jobs", "").ok();
    for (line, limit) in [
        ("hw check-config --config /dev/zero", "16 MiB"),
        ("yes 0, | head -c 14000000 | hw check-config --config /dev/stdin", "1 MiB"),
        ("hw check-config --tls-certificate /dev/zero --tls-key /dev/zero", "1048576"),
        ("hw check-config --pds-admin-password-file /dev/zero", "16 MiB"),
        ("hw check-config --admin-key-file /dev/zero", "1 MiB"),
        ("hw pds takeover . --data new --env-file /dev/zero", "16 MiB"),
        ("HIGHWATER_TOKEN_FILE=/dev/zero hw stream head events", "16 MiB"),
        ("HIGHWATER_CA_FILE=/dev/zero hw stream head events", "16 MiB"),
        ("hw stream delete events < /dev/zero", "64 KiB"),
        ("hw pds account create --password-stdin < /dev/zero", "64 KiB"),
        ("hw queue send jobs < /dev/zero", "1048576"),
        (r"printf '\377\376' | cat - /dev/zero | hw queue send jobs --lines", "1048576"),
        (r#"(printf '"'; tr '\0' x < /dev/zero) | hw stream append events"#, "32 MiB"),
    ] {
        let mut shell = program("sh");
        shell.args([
            "-c",
            &format!("ulimit -v 390000; {}", line.replace("hw ", "\"$0\" ")),
            env!("CARGO_BIN_EXE_highwater"),
        ]);
        shell.env("HIGHWATER_URL", format!(":{}", server.port)).env("XDG_CACHE_HOME", folder.path());
        let output = shell.current_dir(folder.path()).output().expect("sh runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(matches!(output.status.code(), Some(1 | 2)) && said.contains(limit), "{line}: {output:?}");
    }
}
