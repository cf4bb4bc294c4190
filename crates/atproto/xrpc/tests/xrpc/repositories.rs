//! Tests the `com.atproto.sync` methods that return CAR files: repository exports, record proofs and blocks.

use crate::server::{COLLECTION, Server};
use crate::wire;
use bytes::Bytes;
use highwater_repo::{Cid, Commit, Tree, car};
use serde_json::json;
use std::collections::BTreeMap;

fn blocks(archive: &[u8]) -> (Vec<Cid>, BTreeMap<Cid, Bytes>) {
    let mut reader = car::Reader::new();
    reader.push(archive);
    let mut blocks = BTreeMap::new();
    while let Some((cid, block)) = reader.block().expect("an archive") {
        blocks.insert(cid, block);
    }
    (reader.finish().expect("intact"), blocks)
}

#[test]
fn export_is_complete_and_tagged_with_its_commit() {
    let server = Server::start();
    let account = server.account();
    for number in 0..100 {
        server.post(&account, &format!("key{number}"), &"text ".repeat(500));
    }
    let head = server.row(account.id).head.expect("a head");
    let path = format!("/xrpc/com.atproto.sync.getRepo?did={}", account.did);
    let response = server.get(&path);
    assert_eq!((response.status, response.header("content-type")), (200, Some("application/vnd.ipld.car")));
    let (roots, found) = blocks(&response.body);
    assert_eq!(roots, [head.commit]);
    let commit = Commit::decode(found[&head.commit].clone()).expect("a commit");
    assert_eq!((commit.rev, commit.data, &commit.did), (head.rev, head.data, &account.did));
    let tree = Tree::open(commit.data, &found).expect("a tree");
    let mut records = tree.records_of(COLLECTION, None, highwater_repo::mst::Order::Ascending);
    assert_eq!(records.page(1_000, &found).expect("all blocks").len(), 100);
    let tag = response.header("etag").expect("a tag").to_owned();
    assert_eq!(tag, format!("\"{}\"", head.commit));
    let again = wire::request_once(server.address, "GET", &path, &[("if-none-match", &tag)], None);
    assert_eq!((again.status, again.body.len()), (304, 0));
    server.post(&account, "another", "x");
    assert_eq!(wire::request_once(server.address, "GET", &path, &[("if-none-match", &tag)], None).status, 200);
    let since = server.get(&format!("{path}&since={}", head.rev));
    let newest = server.row(account.id).head.expect("a head").commit;
    assert!(blocks(&since.body).1.contains_key(&newest));
    assert_eq!(server.get(&format!("{path}&since=nonsense")).error_code(), (400, "InvalidRequest".to_owned()));
    let checkout = server.query("com.atproto.sync.getCheckout", &format!("did={}", account.did));
    assert_eq!(blocks(&checkout.body).0, [newest]);
    let root = server.query("com.atproto.sync.getHead", &format!("did={}", account.did));
    assert_eq!(root.ok()["root"], newest.to_string());
}

/// A client's blocks up to a revision, plus an export since it, must form the latest repository.
#[test]
fn export_since_completes_an_older_copy() {
    let server = Server::start();
    let account = server.account();
    let path = format!("/xrpc/com.atproto.sync.getRepo?did={}", account.did);
    let text = |number: usize| format!("{number} {}", "text ".repeat(300));
    for number in 0..60 {
        server.post(&account, &format!("key{number:02}"), &text(number));
    }
    let mut held = Vec::new();
    for number in 0..20 {
        let head = server.row(account.id).head.expect("a head");
        held.push((head.rev, blocks(&server.get(&path).body).1));
        let input =
            json!({ "repo": account.did.as_str(), "collection": COLLECTION, "rkey": format!("key{number:02}") });
        match number % 3 {
            0 => drop(server.write(&account, "deleteRecord", &input).ok()),
            // Write an earlier record's content again.
            1 => drop(server.post(&account, &format!("key{:02}", number - 1), &text(number - 1))),
            _ => drop(server.post(&account, &format!("other{number}"), "x")),
        }
    }
    let intact = server.get(&path).body;
    let (head, all) = (server.row(account.id).head.expect("a head"), blocks(&intact).1);
    for (rev, mut blocks_held) in held {
        let since = server.get(&format!("{path}&since={rev}"));
        let (roots, newer) = blocks(&since.body);
        assert_eq!(roots, [head.commit]);
        assert!(since.body.len() < intact.len() / 3, "{} of {} bytes since {rev}", since.body.len(), intact.len());
        blocks_held.extend(newer);
        assert!(all.iter().all(|(cid, block)| blocks_held.get(cid) == Some(block)), "incomplete since {rev}");
        let tree = Tree::open(head.data, &blocks_held).expect("a tree");
        let mut records = tree.records_of(COLLECTION, None, highwater_repo::mst::Order::Ascending);
        records.page(1_000, &blocks_held).expect("all blocks");
    }
    let newest = server.get(&format!("{path}&since={}", head.rev));
    assert_eq!(blocks(&newest.body).1.into_keys().collect::<Vec<_>>(), [head.commit], "there is nothing newer");
    // An unknown revision gives a full export.
    for unknown in ["2222222222222", "3jzfcijpj2z2a", "3zzzzzzzzzzzz"] {
        let response = server.get(&format!("{path}&since={unknown}"));
        assert!(response.status == 200 && response.body == intact, "{unknown}: {}", response.status);
    }
}

#[test]
fn proof_shows_presence_or_absence() {
    let server = Server::start();
    let account = server.account();
    for number in 0..50 {
        server.post(&account, &format!("key{number}"), "x");
    }
    let head = server.row(account.id).head.expect("a head");
    for (rkey, there) in [("key7", true), ("none", false)] {
        let query = format!("did={}&collection={COLLECTION}&rkey={rkey}", account.did);
        let response = server.query("com.atproto.sync.getRecord", &query);
        let (roots, found) = blocks(&response.body);
        assert_eq!(roots, [head.commit]);
        let tree = Tree::open(head.data, &found).expect("the root is there");
        let value = tree.get(&format!("{COLLECTION}/{rkey}"), &found).expect("the path exists");
        assert_eq!(value.is_some_and(|cid| found.contains_key(&cid)), there, "{rkey}");
    }
}

#[test]
fn get_blocks_returns_or_names_missing_blocks() {
    let server = Server::start();
    let account = server.account();
    let created = server.post(&account, "one", "x");
    let (cid, commit) = (created["cid"].as_str().expect("text"), created["commit"]["cid"].as_str().expect("text"));
    let response = server.query("com.atproto.sync.getBlocks", &format!("did={}&cids={cid}&cids={commit}", account.did));
    let found: Vec<String> = blocks(&response.body).1.keys().map(ToString::to_string).collect();
    assert!(found.len() == 2 && found.iter().any(|found| found == cid) && found.iter().any(|found| found == commit));
    let other = "bafyreidfayvfuwqa7qlnopdjiqrxzs6blmoeu4rujcjtnci5beludirz2a";
    let get_blocks =
        |cids: &str| server.query("com.atproto.sync.getBlocks", &format!("did={}{cids}", account.did)).error_code();
    assert_eq!(get_blocks(&format!("&cids={other}")), (400, "BlockNotFound".to_owned()));
    assert_eq!(get_blocks(""), (400, "InvalidRequest".to_owned()));
    assert_eq!(get_blocks("&cids=x"), (400, "InvalidRequest".to_owned()));
}
