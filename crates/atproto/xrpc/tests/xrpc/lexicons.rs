//! Tests the validation of written records against built-in and operator-supplied Lexicon schemas.

use crate::auth_server::AuthServer;
use crate::server::{COLLECTION, Server};
use highwater_xrpc::lexicons;
use serde_json::json;

const POST: &str = "app.bsky.feed.post";

#[test]
fn validate_has_three_meanings_in_every_write_method() {
    let server = Server::start();
    let account = server.account();
    for (collection, graphemes, outcomes) in [
        (POST, 300, ["valid", "valid", "unknown"]),
        (POST, 301, ["InvalidRequest", "InvalidRequest", "unknown"]),
        (COLLECTION, 301, ["InvalidRequest", "unknown", "unknown"]),
    ] {
        for (validate, expected) in [Some(true), None, Some(false)].into_iter().zip(outcomes) {
            let record = json!({ "text": "🇳🇴".repeat(graphemes), "createdAt": "2026-01-01T00:00:00Z" });
            let writes =
                [json!({ "$type": "com.atproto.repo.applyWrites#create", "collection": collection, "value": record })];
            for (method, rkey) in [("createRecord", None), ("putRecord", Some("3kznmn7xqxl22")), ("applyWrites", None)]
            {
                let input = json!({
                    "repo": account.did.as_str(), "collection": collection, "rkey": rkey,
                    "validate": validate, "record": record, "writes": writes,
                });
                let body = server.write(&account, method, &input).json();
                let found = ["/error", "/validationStatus", "/results/0/validationStatus"]
                    .iter()
                    .find_map(|path| body.pointer(path));
                assert_eq!(found, Some(&json!(expected)), "{method} {collection} {validate:?}: {body}");
            }
        }
    }
}

#[test]
fn an_operator_adds_lexicons_from_a_folder() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::create_dir(folder.path().join("com")).expect("created");
    let save = |name: &str, target: &str| {
        let record = json!({ "type": "object", "properties": { "text": { "type": "ref", "ref": target } } });
        let lexicon = json!({ "lexicon": 1, "id": COLLECTION, "defs": { "main": { "type": "record", "key": "tid", "record": record } } });
        std::fs::write(folder.path().join(name), format!("\u{feff}{lexicon}")).expect("written");
        lexicons::load(folder.path()).map_err(|error| error.to_string())
    };
    assert!(save("com/note.json", "no name").expect_err("malformed").contains("note.json: definition main"));
    assert!(
        save("com/note.json", "com.example.absent").expect_err("unresolved").contains("refers to com.example.absent")
    );
    let home = AuthServer::with_services(|services| {
        services.lexicons = save("com/note.json", "com.atproto.repo.strongRef").expect("valid")
    });
    let (account, token) = home.logged_in();
    assert_eq!(
        home.post(&account, &token).json()["message"],
        "invalid com.example.note: record/text must be an object"
    );
    assert!(save("._note.json", "no name").is_ok() && save("README.md", "no name").is_ok());
    assert!(save("copy.json", "#main").expect_err("a duplicate").contains("also defined in"));
}

#[test]
fn built_in_lexicons_follow_the_published_rules() {
    const CID: &str = "bafyreiclp443lavogvhj3d2ob2cxbfuscni2k5jk7bebjzg7khl3esabwq";
    const BLOB: &str = "bafkreiclp443lavogvhj3d2ob2cxbfuscni2k5jk7bebjzg7khl3esabwq";
    let server = Server::start();
    let account = server.account();
    let now = "2026-01-01T00:00:00Z";
    let like =
        |cid: &str| json!({ "subject": { "uri": "at://a.test/app.bsky.feed.post/a", "cid": cid }, "createdAt": now });
    let video = |size: u64| {
        let video = json!({ "$type": "blob", "ref": { "$link": BLOB }, "mimeType": "video/mp4", "size": size });
        json!({ "text": "", "createdAt": now, "embed": { "$type": "app.bsky.embed.video", "video": video, "alt": "a".repeat(11_000) } })
    };
    let visibility = "app.bsky.actor.contentVisibilityDeclaration";
    for (collection, record, expected) in [
        ("app.bsky.feed.like", like(CID), "valid"),
        ("app.bsky.feed.like", like("undefined"), "InvalidRequest"),
        // Blobs are looked up after validation.
        (POST, video(300_000_000), "BlobNotFound"),
        (POST, video(300_000_001), "InvalidRequest"),
        (visibility, json!({}), "InvalidRequest"),
        (visibility, json!({ "hideFromAlgorithmicRecommendations": true }), "valid"),
    ] {
        let rkey = (collection == visibility).then_some("self");
        let input = json!({ "repo": account.did.as_str(), "collection": collection, "rkey": rkey, "record": record });
        let body = server.write(&account, "createRecord", &input).json();
        assert_eq!(body.get("error").unwrap_or(&body["validationStatus"]), expected, "{collection}: {body}");
    }
}
