//! Tests the routes that list a database's commits, and the writers by which its jobs are found.

use super::{Api, column};
use crate::chunks::{filled, rewrite, snapshot};
use crate::fixture::{Server, folder, highwater, text};
use crate::session::{Session, bound};
use serde_json::{Value, json};
use std::path::Path;

fn all_commits(api: &Api) -> Vec<Value> {
    let mut commits = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = api.get(&format!("databases/commits?path=app/db&limit=3{cursor}"));
        commits.extend(column(&page["commits"], "commit"));
        let Some(next) = page["cursor"].as_str() else { return commits };
        cursor = format!("&cursor={next}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commits_are_paged_across_snapshots() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    let file = &bound(folder.path(), &server.url("app/db"));
    assert!(all_commits(&api).is_empty());
    let mut session = filled(file, 3);
    for round in 0..6 {
        rewrite(&mut session, file, "1");
        if round == 1 {
            snapshot(file);
        }
    }
    assert_eq!(all_commits(&api), [8, 7, 6, 5, 4, 3, 2, 1]);
    let fifth = api.get("databases/commits?path=app/db&cursor=5");
    assert_eq!(api.get(&format!("databases/commits?path=app/db&time_ms={}", fifth["commits"][0]["time_ms"])), fifth);
    api.call("GET databases/commits?path=app/db&limit=0", "").is(400);
    api.call("GET databases/commits?path=app/absent", "").is(404);
}

/// Sends a job, and returns the source that its message carries.
fn send_job(api: &Api, session: &mut Session, file: &Path) -> Value {
    session
        .all(&["SELECT highwater_create_outbox()", "INSERT INTO highwater_outbox (queue, body) VALUES ('jobs', 'a')"]);
    session.synced(file);
    api.receive("jobs")["origin"]["source"].clone()
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn writers_match_the_origins_of_their_jobs() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    let url = &server.url("app/db");
    let writers = |path: &str| api.get(&format!("databases/writers?path={path}"))["writers"].clone();
    api.retried("PUT queues/jobs", json!({})).is(201);
    let file = &bound(folder.path(), url);
    let first = send_job(&api, &mut Session::on(file), file);

    let file = &folder.path().join("second.db");
    highwater(["db", "restore", url, text(file)]).ok();
    highwater(["db", "retention", text(file), "0"]).ok();
    let mut session = filled(file, 1);
    let second = send_job(&api, &mut session, file);
    assert_eq!(column(&writers("app/db"), "lineage"), [second.clone(), first]);

    highwater(["db", "branch", url, "app/a b"]).ok();
    assert_eq!(writers("app/a%20b"), json!([]));
    let copy = &folder.path().join("branch.db");
    highwater(["db", "restore", &server.url("app/a b"), text(copy)]).ok();
    rewrite(&mut Session::on(copy), copy, "1");
    assert_eq!(column(&writers("app/a%20b"), "lineage").len(), 1);

    // Retention removes every claim.
    for _ in 0..3 {
        rewrite(&mut session, file, "1");
        snapshot(file);
    }
    send_job(&api, &mut session, file);
    let found = writers("app/db");
    assert_eq!((&found[0]["lineage"], &found[0]["claimed_ms"]), (&second, &Value::Null), "{found}");
}
