//! Behaviour that the Bluesky app and the tools around the reference PDS rely on.

use crate::auth_server::{AuthServer, PASSWORD};
use crate::migration::{put, upload};
use crate::network::{Network, text};
use crate::oauth_client::Client;
use crate::server::{COLLECTION, Server};
use crate::wire;
use highwater_pds::lifecycle::Change;
use highwater_repo::{Cid, Codec};
use serde_json::{Value, json};
use std::io::Read as _;

#[test]
fn repeated_follow_block_like_or_repost_leaves_one_record() {
    let server = Server::start();
    let account = server.account();
    let did = account.did.as_str();
    for kind in ["graph.follow", "graph.block", "feed.like", "feed.repost"] {
        let collection = format!("app.bsky.{kind}");
        let create = |name: &str, validate: bool| {
            let mut subject = json!(format!("did:web:{name}.test"));
            if kind.starts_with("feed") {
                let uri = format!("at://did:web:other.test/app.bsky.feed.post/{name}");
                subject = json!({ "uri": uri, "cid": Cid::of(Codec::DagCbor, b"").to_string() });
            }
            let record = json!({ "subject": subject, "createdAt": "2026-01-01T00:00:00Z" });
            let input = json!({ "repo": did, "collection": collection, "record": record, "validate": validate });
            text(&server.write(&account, "createRecord", &input).ok()["uri"])
        };
        let listed = || {
            let page =
                server.query("com.atproto.repo.listRecords", &format!("repo={did}&collection={collection}")).ok();
            Vec::from_iter(page["records"].as_array().expect("a list").iter().map(|record| text(&record["uri"])))
        };
        create("a", false);
        let other = create("b", true);
        create("a", false);
        assert_eq!(listed().len(), 3, "`validate: false` keeps duplicates");
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| create("a", true));
            }
        });
        assert_eq!(listed().len(), 2);
        assert_eq!(vec![create("a", true), other], listed());
    }
}

#[test]
fn large_responses_are_compressed_on_request() {
    let server = Server::start();
    let account = server.account();
    server.post(&account, "a", &"long ".repeat(100_000));
    for query in [format!("repo.listRecords?collection={COLLECTION}&repo"), "sync.getRepo?did".into()] {
        let path = format!("/xrpc/com.atproto.{query}={}", account.did);
        let get = |accepted| wire::request_once(server.address, "GET", &path, &[("accept-encoding", accepted)], None);
        let (plain, packed) = (get("br, gzip;q=0"), get("br, gzip"));
        assert_eq!([plain.header("content-encoding"), packed.header("content-encoding")], [None, Some("gzip")]);
        let mut unpacked = Vec::new();
        flate2::read::GzDecoder::new(&packed.body[..]).read_to_end(&mut unpacked).expect("gzip");
        assert!(unpacked == plain.body && packed.body.len() < 20_000);
    }
}

#[test]
fn compressed_upload_is_limited_by_its_plain_size() {
    let server = Server::with(|options| options.blob_bytes_max = 100_000, |_| ());
    let token = format!("Bearer {}", server.account().did);
    let send = |bytes: usize, cut: usize| {
        let mut body = Vec::new();
        flate2::read::GzEncoder::new(&vec![1; bytes][..], flate2::Compression::fast())
            .read_to_end(&mut body)
            .expect("gzip");
        let headers = [("authorization", token.as_str()), ("content-encoding", "gzip")];
        wire::request_once(
            server.address,
            "POST",
            "/xrpc/com.atproto.repo.uploadBlob",
            &headers,
            Some(&body[..body.len() - cut]),
        )
    };
    assert_eq!(send(100_000, 0).ok()["blob"]["ref"]["$link"], Cid::of(Codec::Raw, &[1; 100_000]).to_string());
    assert_eq!(send(100_001, 0).error_code().1, "BlobTooLarge");
    assert_eq!(send(100_000, 3).error_code().1, "InvalidRequest");
}

#[test]
fn legacy_avatar_is_upgraded_when_the_profile_is_edited() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let blob = upload(&home, &alice, "uploadBlob", b"\xff\xd8\xff an image").ok()["blob"].clone();
    let record = json!({ "avatar": { "cid": blob["ref"]["$link"], "mimeType": "image/jpeg" } });
    let input = json!({ "repo": alice.did, "collection": "app.bsky.actor.profile", "rkey": "self", "record": record });
    home.call_as(&alice, "repo.putRecord", input).ok();
    let query = format!("repo={}&collection=app.bsky.actor.profile&rkey=self", alice.did);
    assert_eq!(home.server.query("com.atproto.repo.getRecord", &query).ok()["value"]["avatar"], blob);
}

#[test]
fn taken_down_blob_gets_no_new_reference() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let record = upload(&home, &alice, "uploadBlob", b"a file").ok();
    put(&home, &alice, "a", &record);
    let subject = json!({ "did": alice.did, "cid": record["blob"]["ref"]["$link"] });
    home.admin(
        "com.atproto.admin.updateSubjectStatus",
        Some(json!({ "subject": subject, "takedown": { "applied": true } })),
    )
    .ok();
    put(&home, &alice, "a", &json!({ "edited": record }));
    let input = json!({ "repo": alice.did, "collection": COLLECTION, "record": record });
    assert_eq!(home.call_as(&alice, "repo.createRecord", input).error_code().1, "BlobNotFound");
}

#[test]
fn tls_check_approves_only_served_names() {
    let server = Server::start();
    let account = server.account();
    let names =
        ["pds.test", account.handle.as_str(), &account.did.as_str()["did:web:".len()..], "free.pds.test", "other.test"];
    assert_eq!(names.map(|name| server.get(&format!("/tls-check?domain={name}")).status), [200, 200, 200, 404, 404]);
}

#[test]
fn invites_of_a_barred_account_do_not_work() {
    let home = AuthServer::new();
    let account = home.account();
    let input = json!({ "useCount": 1, "forAccount": account.did.as_str() });
    let code = text(&home.admin("com.atproto.server.createInviteCode", Some(input)).ok()["code"]);
    for (bar, undo) in [(Change::TakeDown, Change::Restore), (Change::Lock, Change::Lift)] {
        home.change(&account, bar);
        assert_eq!(home.try_sign_up("bob", &code).error_code().1, "InvalidInviteCode");
        home.change(&account, undo);
    }
    home.try_sign_up("bob", &code).ok();
}

#[test]
fn status_scope_deactivates_and_disconnects_apps() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    home.app_token(&home.row(&alice.did), &alice.token);
    for (scope, expected) in
        [("atproto account:status", [403, 200]), ("atproto account:status?action=manage", [200, 401])]
    {
        let client = Client::local(&home, scope);
        let tokens = client.log_in();
        let response = client.call(&tokens, "com.atproto.server.deactivateAccount", json!({}));
        assert_eq!([response.status, client.session(&tokens).status], expected);
    }
    assert_eq!(home.call_as(&alice, "server.getSession", Value::Null).ok()["active"], false);
    assert!(home.row(&alice.did).credentials.app_passwords.is_empty());
}

#[test]
fn handle_errors_have_the_texts_that_the_app_matches() {
    let home = AuthServer::with_services(|services| services.invite_required = false);
    let alice = home.sign_up("alice");
    home.send("com.atproto.server.createAccount", &[], Some(json!({ "handle": "bob.pds.test", "password": PASSWORD })))
        .ok();
    let rename = |handle| home.call_as(&alice, "identity.updateHandle", json!({ "handle": handle }));
    assert!(text(&rename("bob.pds.test").json()["message"]).starts_with("Handle already taken"));
    assert_eq!(rename("admin.pds.test").json()["message"], "Reserved handle");
    home.admin("com.atproto.admin.updateAccountHandle", Some(json!({ "did": alice.did, "handle": "admin.pds.test" })))
        .ok_empty();
    rename("admin.pds.test").ok_empty();
}

#[test]
fn imported_two_factor_login_needs_the_same_address_and_a_mail_server() {
    let sink = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("smtp://{}", sink.local_addr().expect("an address"));
    for mailer in [None, Some(highwater_xrpc::mail::Mailer::new(&url, "pds@mail.test").expect("a mailer"))] {
        let has_mailer = mailer.is_some();
        let home = AuthServer::with_services(|services| services.mailer = mailer);
        let alice = home.sign_up("alice");
        for (email, is_same) in [("other@mail.test", false), ("alice@mail.test", true)] {
            let applied = home.operate(&alice.did, "import-email", &json!({ "email": email, "two_factor": true })).ok();
            let session = home.call_as(&alice, "server.getSession", Value::Null).ok();
            assert_eq!(applied, json!({ "confirmed": is_same, "two_factor": is_same && has_mailer }));
            assert_eq!(
                [&session["emailConfirmed"], &session["emailAuthFactor"]],
                [&applied["confirmed"], &applied["two_factor"]]
            );
        }
    }
}

#[test]
fn directory_gets_no_requests_until_its_retry_after_has_passed() {
    let network = Network::start();
    let home = network.server();
    network.contents().throttled = Some(0);
    for name in ["alice", "bob"] {
        assert_eq!(home.try_sign_up(name, &home.invite()).status, 502);
    }
    home.check_identities();
    assert_eq!(network.contents().throttled, Some(1));
    assert!(home.warnings().contains("429"));
}
