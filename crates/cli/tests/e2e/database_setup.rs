//! A wrong setting fails a database's functions and commands with an error that names it. An outage does not.

use crate::fixture::{ProcessOutput, Server, folder, free_port, highwater, program, text, wait_for};
use crate::session::{Session, bound, uri};
use serde_json::{Value, json};
use std::path::Path;

#[track_caller]
fn assert_fails(session: &mut Session, sql: &str, words: [&str; 2]) {
    let error = format!("{:?}", session.run(sql).expect_err(sql));
    assert!(words.iter().all(|word| error.contains(word)), "{sql}: {error}");
}

fn bind(file: &Path, url: &str, options: &Value) -> String {
    format!("SELECT highwater_bind('{}', '{url}', '{options}')", file.display())
}

fn in_memory() -> Session {
    let mut session = Session::python();
    session.open("main", ":memory:").expect("it opens");
    session
}

/// Closes the server, and returns a key with these scopes.
fn create_key(server: &Server, scopes: &str) -> String {
    let create = ["key", "create", "--url", &format!(":{}", server.port), "--scopes"];
    let admin = highwater([&create[..], &["admin"]].concat()).ok();
    highwater([&create[..], &[scopes, "--key", admin.trim()]].concat()).ok().trim().to_owned()
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn bind_and_branch_name_the_wrong_setting() {
    let folder = folder();
    let [certificate, key, config, absent, file] =
        ["tls.pem", "tls.key", "config", "absent", "app.db"].map(|name| folder.path().join(name));
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    std::fs::write(&certificate, pair.cert.pem()).expect("written");
    std::fs::write(&key, pair.signing_key.serialize_pem()).expect("written");
    let mut server = Server::new(folder.path());
    let (plain, secure) = (format!("127.0.0.1:{}", server.port), format!("127.0.0.1:{}", free_port()));
    let tls = format!("address = '{secure}'\ntls_certificate = {certificate:?}\ntls_key = {key:?}");
    std::fs::write(&config, format!("[[listener]]\naddress = '{plain}'\n[[listener]]\n{tls}")).expect("written");
    server.config = Some(config);
    server.restart();
    let mut session = in_memory();
    let wrong_path = format!("http://{plain}/apps/a");
    assert_fails(&mut session, &bind(&file, &wrong_path, &json!({})), ["no_server_identity:", "the URL's path"]);
    let sender = json!({"token": create_key(&server, "send")});
    assert_fails(&mut session, &bind(&file, &wrong_path, &sender), ["forbidden:", "the URL's path"]);

    for (scheme, address, options, words) in [
        ("http", &plain, json!({"token_file": absent}), ["token_file:", text(&absent)]),
        ("http", &plain, json!({"token_file": folder.path()}), ["token_file:", "HIGHWATER_TOKEN_FILE"]),
        ("https", &secure, json!({"ca_file": absent}), ["ca_file:", text(&absent)]),
        ("https", &secure, json!({}), ["ca_file:", "HIGHWATER_CA_FILE"]),
        ("https", &plain, json!({}), ["url:", "use an http:// URL"]),
        ("http", &secure, json!({}), ["url:", "use an https:// URL"]),
        ("http", &plain, json!({}), ["unauthorized:", "HIGHWATER_TOKEN"]),
        ("http", &plain, sender, ["forbidden:", "HIGHWATER_TOKEN"]),
    ] {
        let url = format!("{scheme}://{address}/v1/stream/apps/a");
        assert_fails(&mut session, &bind(&file, &url, &options), words);
        assert_fails(&mut session, &format!("SELECT highwater_branch('{url}', 'apps/b', '{options}')"), words);
    }
    assert!(!file.exists());
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn bound_database_opens_with_a_rejected_key_or_no_server() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/a");
    let file = &bound(folder.path(), url);
    let token = folder.path().join("token");
    let reader = create_key(&server, "read");
    let push = || {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        ProcessOutput::of(command.args(["db", "push", text(file)]).env("HIGHWATER_TOKEN_FILE", &token), b"")
    };
    let prepare = &bind(file, url, &json!({"open": true, "token_file": token}));
    let mut session = in_memory();
    push().fails(2, &["HIGHWATER_TOKEN_FILE", text(&token)]);

    // A key can be replaced while the application runs, so a rejected one is logged and does not prevent its start.
    std::fs::write(&token, "expired").expect("written");
    push().fails(1, &["unauthorized", "HIGHWATER_TOKEN"]);
    assert_eq!(session.value(prepare), "already");
    assert!(session.value("SELECT highwater_notices(0)").to_string().contains("give a valid API key"));
    std::fs::write(&token, reader).expect("written");
    push().fails(1, &["forbidden", "scope append"]);

    server.kill();
    assert_eq!(session.value(prepare), "already");
    session.open("main", &uri(file)).expect("it opens offline");
    session.all(&["CREATE TABLE t AS SELECT 7 AS n"]);
    assert_eq!(session.value("SELECT n FROM t"), 7);
    session.kill();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn bound_database_commits_before_its_token_file_is_mounted() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/a");
    let file = &bound(folder.path(), url);
    highwater(["db", "push", text(file)]).ok();
    let token = folder.path().join("token");
    let key = create_key(&server, "admin");
    let mut exec = program(env!("CARGO_BIN_EXE_highwater"));
    exec.args(["db", "exec", url, text(file), "--", "true"]).env("HIGHWATER_TOKEN_FILE", &token);
    ProcessOutput::of(&mut exec, b"").fails(0, &["token_file:", text(&token)]);

    // The calls of the packages' `open`.
    let mut session = in_memory();
    assert_eq!(session.value(&bind(file, url, &json!({"open": true, "token_file": token}))), "already");
    session.open("main", &uri(file)).expect("it opens");
    assert!(session.value("SELECT highwater_notices(0)").to_string().contains(text(&token)));
    session.all(&["PRAGMA busy_timeout = 20000", "CREATE TABLE t AS SELECT 7 AS n"]);
    wait_for("the condition", || {
        let replication = &session.status(file)["replication"];
        (replication["condition"] == "retrying" && replication["last_error"].to_string().contains(text(&token)))
            .then_some(())
    });
    std::fs::write(&token, key).expect("written");
    session.synced(file);
}
