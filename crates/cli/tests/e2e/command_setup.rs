//! A wrong setting ends each kind of command with an error that names it.

use crate::fixture::{ProcessOutput, Server, folder, free_port, program, text};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

/// One command for each way to reach the server. After any other failure, `stream tail` retries for ever.
const COMMANDS: [&str; 5] = ["key list", "queue list", "queue send jobs body", "stream head a/b", "stream tail a/b"];

fn run(line: &str, url: &str, environment: &[(&str, &str)]) -> ProcessOutput {
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    command.args(line.split(' ')).env("HIGHWATER_URL", url).envs(environment.iter().copied());
    ProcessOutput::of(&mut command, b"")
}

fn assert_all_fail(url: &str, environment: &[(&str, &str)], status: i32, words: &[&str]) {
    for line in COMMANDS {
        let output = run(line, url, environment);
        let message = output.fails(status, words);
        assert!(!message.contains("outcome is unknown") && !message.contains("running?"), "{line}: {message}");
    }
}

#[test]
fn wrong_settings_are_named() {
    let folder = folder();
    let save = |name: &str, content: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, content).expect("written");
        path
    };
    let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let certificate = save("tls.pem", &pair.cert.pem());
    let key = save("tls.key", &pair.signing_key.serialize_pem());
    let mut server = Server::new(folder.path());
    let (plain, secure) = (format!("127.0.0.1:{}", server.port), format!("127.0.0.1:{}", free_port()));
    let tls = format!("address = '{secure}'\ntls_certificate = {certificate:?}\ntls_key = {key:?}");
    server.config = Some(save("config", &format!("[[listener]]\naddress = '{plain}'\n[[listener]]\n{tls}")));
    server.restart();
    let url = format!("http://{plain}");

    let absent = folder.path().join("absent");
    for setting in ["HIGHWATER_TOKEN_FILE", "HIGHWATER_CA_FILE"] {
        for file in [text(&absent), text(folder.path())] {
            assert_all_fail(&url, &[(setting, file)], 2, &[setting, file]);
        }
    }
    assert_all_fail(&url, &[("HIGHWATER_TOKEN", "two\nlines")], 2, &["HIGHWATER_TOKEN"]);
    assert_all_fail(&format!("https://{plain}"), &[], 2, &["use an http:// URL", "HIGHWATER_URL"]);
    assert_all_fail(&format!("http://{secure}"), &[], 2, &["use an https:// URL", "HIGHWATER_URL"]);
    assert_all_fail(&format!("https://{secure}"), &[], 2, &["HIGHWATER_CA_FILE"]);
    assert_all_fail(&format!("https://{secure}"), &[("HIGHWATER_CA_FILE", text(&certificate))], 2, &["another host"]);
    assert_all_fail(&format!("{url}/api"), &[], 3, &["path", "HIGHWATER_URL"]);
    assert_all_fail(&format!("{url}/v1"), &[], 3, &["path", "HIGHWATER_URL"]);
    for line in ["health --wait 1h", "pds follow", &format!("backup {}", text(&absent))] {
        run(line, &format!("https://{plain}"), &[]).fails(2, &["use an http:// URL"]);
    }

    let admin = run("key create --scopes admin", &url, &[]).ok();
    let narrow = run("key create --scopes metrics", &url, &[("HIGHWATER_TOKEN", &admin)]).ok();
    assert_all_fail(&url, &[], 1, &["HIGHWATER_TOKEN"]);
    assert_all_fail(&url, &[("HIGHWATER_TOKEN", &narrow)], 1, &["scope", "HIGHWATER_TOKEN"]);
}

#[test]
fn another_service_on_the_port_is_asked_once() {
    for response in ["SSH-2.0-Other\r\n", "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 0\r\n\r\n"] {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&requests);
        std::thread::spawn(move || {
            for mut connection in listener.incoming().flatten() {
                while connection.read(&mut [0; 4096]).is_ok_and(|count| count > 0) {
                    counted.fetch_add(1, SeqCst);
                    drop(connection.write_all(response.as_bytes()));
                }
            }
        });
        assert_all_fail(&url, &[], 2, &["port", "HIGHWATER_URL"]);
        assert_eq!(requests.load(SeqCst), COMMANDS.len());
    }
}
