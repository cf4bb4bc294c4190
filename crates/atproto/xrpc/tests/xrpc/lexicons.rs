//! Validation of records.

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
