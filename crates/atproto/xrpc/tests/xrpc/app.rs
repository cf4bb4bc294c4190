//! Tests features that the Bluesky app needs: email flows, account deletion, read-after-write, reports, and takedowns
//! of records and blobs.

use crate::auth_server::{PASSWORD, error_code};
use crate::migration::{put, upload};
use crate::network::{Network, text};
use crate::server::COLLECTION;
use serde_json::{Value, json};

#[test]
fn confirmed_address_changes_only_with_a_token() {
    let network = Network::start();
    let home = network.server();
    let (alice, _) = (home.sign_up("alice"), home.sign_up("bob"));
    let confirm = |email: &str, token: &str| {
        home.call_as(&alice, "server.confirmEmail", json!({ "email": email, "token": token }))
    };
    let update = |input| home.call_as(&alice, "server.updateEmail", input);
    let stale = home.token(&alice.did, "confirm-email");
    assert_eq!(update(json!({ "email": "bob@mail.test" })).status, 400);
    assert_eq!(update(json!({ "email": "a@b.test\r\nBcc: c@d.test" })).status, 400);
    update(json!({ "email": "second@mail.test" })).ok_empty();
    assert_eq!(
        confirm("second@mail.test", &stale).error_code(),
        error_code(400, "InvalidToken"),
        "the token was issued for the previous address"
    );
    let token = home.token(&alice.did, "confirm-email");
    assert_eq!(confirm("alice@mail.test", &token).error_code(), error_code(400, "InvalidEmail"));
    confirm("second@mail.test", &token.to_lowercase()).ok_empty();
    assert_eq!(home.call_as(&alice, "server.getSession", Value::Null).ok()["emailConfirmed"], true);
    assert_eq!(update(json!({ "email": "third@mail.test" })).error_code(), error_code(400, "TokenRequired"));
    update(json!({ "email": "third@mail.test", "token": home.token(&alice.did, "update-email") })).ok_empty();
    assert_eq!(home.call_as(&alice, "server.getSession", Value::Null).ok()["emailConfirmed"], false);
}

#[test]
fn reset_token_works_once_and_expires() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let reset = |token: &str| {
        home.send(
            "com.atproto.server.resetPassword",
            &[],
            Some(json!({ "token": token, "password": "a new password" })),
        )
    };
    assert_eq!(reset(&home.token(&alice.did, "confirm-email")).error_code(), error_code(400, "InvalidToken"));
    let late = home.token(&alice.did, "reset-password");
    home.clock.advance_seconds(15 * 60);
    assert_eq!(reset(&late).error_code(), error_code(400, "InvalidToken"));
    let token = home.token(&alice.did, "reset-password");
    reset(&token).ok_empty();
    assert_eq!(reset(&token).error_code(), error_code(400, "InvalidToken"));
    assert_eq!(home.call_as(&alice, "server.getSession", Value::Null).error_code(), error_code(400, "ExpiredToken"));
    home.login(&alice.did, "a new password");
}

#[test]
fn deletion_needs_the_password_and_a_token() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let token = home.token(&alice.did, "delete-account");
    let delete = |password: &str, token: &str| {
        home.send(
            "com.atproto.server.deleteAccount",
            &[],
            Some(json!({ "did": alice.did, "password": password, "token": token })),
        )
    };
    assert_eq!([delete("wrong password", &token).status, delete(PASSWORD, "AAAAA-AAAAA").status], [401, 400]);
    delete(PASSWORD, &token).ok_empty();
    assert!(home.row(&alice.did).standing.erased);
    home.sign_up("alice");
}

#[test]
fn unindexed_posts_and_profile_are_merged() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let create = |collection: &str, rkey: Value, record: Value| {
        home.clock.advance_seconds(1);
        home.call_as(
            &alice,
            "repo.createRecord",
            json!({ "repo": alice.did, "collection": collection, "rkey": rkey, "record": record }),
        )
        .ok()
    };
    let post = |more: Value| {
        let mut record = json!({ "text": "hello", "createdAt": "2026-01-01T00:00:00Z" });
        record.as_object_mut().expect("an object").extend(more.as_object().cloned().unwrap_or_default());
        create("app.bsky.feed.post", Value::Null, record)
    };
    let first = post(Value::Null);
    let indexed = text(&create(COLLECTION, Value::Null, json!({}))["commit"]["rev"]);
    let parent = json!({ "uri": first["uri"], "cid": first["cid"] });
    let reply = post(json!({ "reply": { "root": parent, "parent": parent } }));
    let newest =
        text(&create("app.bsky.actor.profile", "self".into(), json!({ "displayName": "New" }))["commit"]["rev"]);
    let view = |method: &str, rev: &str, status: u16, body: Value| {
        network.contents().view = (rev.to_owned(), status, body);
        home.call(&format!("app.bsky.{method}"), &alice.token, None).ok()
    };
    let author = json!({ "did": alice.did, "handle": "alice.pds.test", "displayName": "Old" });
    assert_eq!(view("actor.getProfile?actor=x", &indexed, 200, author.clone())["displayName"], "New");
    assert_eq!(view("actor.getProfile?actor=x", &newest, 200, author.clone()), author);
    let old = json!({ "post": { "uri": first["uri"], "author": author }, "replies": [] });
    for method in ["feed.getTimeline", "feed.getAuthorFeed?actor=alice.pds.test"] {
        let feed = view(method, &indexed, 200, json!({ "feed": [old] }))["feed"].clone();
        assert_eq!(
            json!([feed[0]["post"]["uri"], feed[1]["post"]["author"]["displayName"], feed[2]]),
            json!([reply["uri"], "New", null])
        );
    }
    for method in ["feed.getTimeline?cursor=2", "feed.getAuthorFeed?actor=bob.test"] {
        assert_eq!(view(method, &indexed, 200, json!({ "feed": [] })), json!({ "feed": [] }));
    }
    let thread = view("feed.getPostThread?uri=x", &indexed, 200, json!({ "thread": old }));
    assert_eq!(thread["thread"]["replies"][0]["post"]["uri"], reply["uri"]);
    let own =
        view(&format!("feed.getPostThread?uri={}", text(&reply["uri"])), &indexed, 400, json!({ "error": "NotFound" }));
    assert_eq!(own["thread"]["post"]["cid"], reply["cid"]);
    assert_eq!(view("feed.getTimeline", &indexed, 200, json!({ "feed": 7 })), json!({ "feed": 7 }));
}

/// Regression: posts were chosen by their keys, always came first, and lost their quotes.
#[test]
fn posts_are_merged_by_revision_and_time_with_their_quotes() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let post = |rkey: &str, mut record: Value| {
        home.clock.advance_seconds(1);
        record["createdAt"] = "2026-01-01T00:00:00Z".into();
        let input = json!({ "repo": alice.did, "collection": "app.bsky.feed.post", "rkey": rkey, "record": record });
        home.call_as(&alice, "repo.putRecord", input).ok()
    };
    let first = post("7kznmn7xqxl22", json!({ "text": "indexed" }));
    post("3bznmn7xqxl22", json!({ "text": "draft" }));
    post("3bznmn7xqxl22", json!({ "text": "edited" }));
    home.clock.advance_seconds(1);
    let item = |text, at: &str| json!({ "post": { "record": { "text": text }, "indexedAt": at } });
    let between = item("between", &home.server.host.now().to_string());
    let embed = json!({ "$type": "app.bsky.embed.record", "record": { "uri": first["uri"], "cid": first["cid"] } });
    post("3aznmn7xqxl22", json!({ "text": "quote", "embed": embed }));
    for (feed, expected) in
        [(json!([between, item("last", "2000")]), "quote between edited last"), (json!([between]), "quote between")]
    {
        let body = json!({ "feed": feed, "posts": [{ "record": { "text": "indexed" } }] });
        network.contents().view = (text(&first["commit"]["rev"]), 200, body);
        let response = home.call("app.bsky.feed.getTimeline", &alice.token, None);
        let feed = response.ok()["feed"].as_array().cloned().expect("a feed");
        assert_eq!(Vec::from_iter(feed.iter().map(|item| text(&item["post"]["record"]["text"]))).join(" "), expected);
        assert_eq!(feed[0]["post"]["embed"]["record"]["value"]["text"], "indexed");
        assert!(response.header("atproto-upstream-lag").is_some());
    }
}

#[test]
fn report_goes_to_the_default_service() {
    let network = Network::start();
    let home = network.server();
    network.contents().view = (String::new(), 200, json!({ "id": 7 }));
    assert_eq!(home.call_as(&home.sign_up("alice"), "moderation.createReport", json!({})).ok()["id"], 7);
}

#[test]
fn record_and_blob_takedowns_hide_without_a_commit() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let blob = upload(&home, &alice, "uploadBlob", b"a blob").ok()["blob"].clone();
    let (record, cid) = (put(&home, &alice, "one", &json!({ "file": blob })), text(&blob["ref"]["$link"]));
    let head = home.row(&alice.did).head;
    for applied in [true, false] {
        for subject in [json!({ "uri": record["uri"], "cid": record["cid"] }), json!({ "did": alice.did, "cid": cid })]
        {
            let input = json!({ "subject": subject, "takedown": { "applied": applied, "ref": "case-1" } });
            home.admin("com.atproto.admin.updateSubjectStatus", Some(input)).ok();
        }
        let query = format!("repo={0}&did={0}&collection={COLLECTION}", alice.did);
        let statuses = [
            home.server.query("com.atproto.repo.getRecord", &format!("{query}&rkey=one")).status,
            home.server.query("com.atproto.sync.getBlob", &format!("{query}&cid={cid}")).status,
            upload(&home, &alice, "uploadBlob", b"a blob").status,
        ];
        assert_eq!(statuses, [if applied { 400 } else { 200 }; 3]);
        assert_eq!(home.server.query("com.atproto.repo.listRecords", &query).ok()["records"][0].is_null(), applied);
        let status = home.admin(&format!("com.atproto.admin.getSubjectStatus?uri={}", text(&record["uri"])), None).ok();
        assert_eq!((&status["takedown"]["applied"], &status["subject"]["cid"]), (&json!(applied), &record["cid"]));
    }
    assert_eq!(home.row(&alice.did).head, head);
}
