//! Tests blob upload, download, listing and expiry over HTTP, including size, time and quota limits.

use crate::auth_server::{AuthServer, CHEAP, PASSWORD, error_code};
use crate::server::COLLECTION;
use crate::wire::{self, Response};
use highwater_pds::lifecycle::Change;
use highwater_pds::{Account, Fact, blob};
use highwater_repo::{Cid, Codec};
use serde_json::{Value, json};
use std::os::unix::fs::FileExt;

const PNG: &[u8] = b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR and so on";

struct Uploader {
    home: AuthServer,
    account: Account,
    token: String,
}

impl Uploader {
    fn new(home: AuthServer) -> Self {
        let account = home.account();
        let token = home.login(account.handle.as_str(), PASSWORD).access;
        Self { home, account, token }
    }

    /// Adds a blob's metadata without its bytes, as after restoring a backup that lacks the blob's file.
    fn row_without_bytes(&self, bytes: &[u8]) -> Value {
        let (host, id, cid) = (&self.home.server.host, self.account.id, Cid::of(Codec::Raw, bytes));
        let row =
            blob::Change::Uploaded { cid, bytes: bytes.len() as u64, media_type: "text/plain".into(), at: host.now() };
        host.fact(id, Fact::Blob(id, row)).wait().expect("a row");
        json!({ "$type": "blob", "ref": { "$link": cid.to_string() }, "mimeType": "text/plain", "size": bytes.len() })
    }

    fn send(&self, kind: &str, bytes: &[u8]) -> Response {
        let authorization = format!("Bearer {}", self.token);
        let headers = [("authorization", authorization.as_str()), ("content-type", kind)];
        wire::request_once(self.home.server.address, "POST", "/xrpc/com.atproto.repo.uploadBlob", &headers, Some(bytes))
    }

    /// Uploads a blob and returns its reference.
    fn upload(&self, kind: &str, bytes: &[u8]) -> Value {
        self.send(kind, bytes).ok()["blob"].clone()
    }

    fn put(&self, rkey: &str, blobs: &[&Value]) -> Response {
        let record = json!({ "$type": COLLECTION, "pictures": blobs });
        let input =
            json!({ "repo": self.account.did.as_str(), "collection": COLLECTION, "rkey": rkey, "record": record });
        self.home.call("com.atproto.repo.putRecord", &self.token, Some(input))
    }

    fn delete(&self, rkey: &str) {
        let input = json!({ "repo": self.account.did.as_str(), "collection": COLLECTION, "rkey": rkey });
        self.home.call("com.atproto.repo.deleteRecord", &self.token, Some(input)).ok();
    }

    fn get(&self, blob: &Value) -> Response {
        let cid = blob["ref"]["$link"].as_str().expect("a CID");
        self.home.server.query("com.atproto.sync.getBlob", &format!("did={}&cid={cid}", self.account.did))
    }

    fn list(&self, query: &str) -> Response {
        self.home.server.query("com.atproto.sync.listBlobs", &format!("did={}{query}", self.account.did))
    }

    fn listed(&self, query: &str) -> Vec<String> {
        let cids = self.list(query).ok()["cids"].as_array().expect("a list").clone();
        cids.iter().map(|cid| cid.as_str().expect("a CID").to_owned()).collect()
    }
}

fn not_found() -> (u16, String) {
    error_code(400, "BlobNotFound")
}

#[test]
fn blob_is_public_while_referenced() {
    let uploader = Uploader::new(AuthServer::new());
    let picture = uploader.upload("application/octet-stream", PNG);
    assert_eq!(
        (&picture["mimeType"], &picture["size"]),
        (&json!("image/png"), &json!(PNG.len())),
        "the media type should be detected from the content"
    );
    assert_eq!(uploader.get(&picture).error_code(), not_found(), "temporary");
    assert_eq!(uploader.listed(""), [""; 0]);
    uploader.put("one", &[&picture]).ok();
    let response = uploader.get(&picture);
    assert_eq!((response.status, response.body.as_slice()), (200, PNG));
    for (name, value) in [
        ("content-type", "image/png"),
        ("content-security-policy", "default-src 'none'; sandbox"),
        ("x-content-type-options", "nosniff"),
        ("content-disposition", "attachment"),
        ("access-control-allow-origin", "*"),
    ] {
        assert_eq!(response.header(name), Some(value), "{name}");
    }
    uploader.put("two", &[&picture]).ok();
    uploader.delete("one");
    assert_eq!(uploader.get(&picture).status, 200, "one record refers to it");
    uploader.delete("two");
    assert_eq!(uploader.get(&picture).error_code(), not_found());
    assert_eq!(uploader.put("three", &[&picture]).error_code(), not_found(), "it is rejected like an unknown one");
}

#[test]
fn invalid_blob_reference_rejects_the_write() {
    let uploader = Uploader::new(AuthServer::new());
    let mut picture = uploader.upload("image/png", PNG);
    picture["ref"]["$link"] = "bafkreibm6jg3ux5qumhcn2b3flc3tyu6dmlb4xa7u5bf44yegnrjhc4yeq".into();
    assert_eq!(uploader.put("one", &[&picture]).error_code(), not_found());
    for (field, value, name) in
        [("size", json!(1), "InvalidSize"), ("mimeType", json!("image/jpeg"), "InvalidMimeType")]
    {
        let mut picture = uploader.upload("image/png", PNG);
        picture[field] = value;
        assert_eq!(uploader.put("one", &[&picture]).error_code(), error_code(400, name), "{field}");
    }
    let records = uploader
        .home
        .server
        .query("com.atproto.repo.listRecords", &format!("repo={}&collection={COLLECTION}", uploader.account.did));
    assert_eq!(records.ok()["records"], json!([]));
}

#[test]
fn list_blobs_supports_paging_and_since() {
    let uploader = Uploader::new(AuthServer::new());
    let mut rev = String::new();
    for number in 0..5 {
        let blob = uploader.upload("text/plain", format!("blob {number}").as_bytes());
        let written = uploader.put(&format!("key{number}"), &[&blob]).ok();
        if number == 2 {
            rev = written["commit"]["rev"].as_str().expect("a revision").to_owned();
        }
    }
    let all = uploader.listed("");
    assert_eq!(all.len(), 5);
    let mut paged = Vec::new();
    let mut cursor = String::new();
    for _ in 0..3 {
        let page = uploader.list(&format!("&limit=2{cursor}")).ok();
        paged.extend(page["cids"].as_array().expect("a list").iter().filter_map(Value::as_str).map(str::to_owned));
        let Some(next) = page["cursor"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(paged, all);
    assert_eq!(uploader.listed(&format!("&since={rev}")).len(), 2);
    for bad in ["&limit=0", "&limit=1001", "&cursor=x", "&since=x"] {
        assert_eq!(uploader.list(bad).error_code(), error_code(400, "InvalidRequest"), "{bad}");
    }
}

#[test]
fn empty_blob_behaves_like_any_other() {
    let uploader = Uploader::new(AuthServer::new());
    let blob = uploader.upload("text/plain", b"");
    assert_eq!((&blob["size"], &blob["mimeType"]), (&json!(0), &json!("text/plain")));
    assert_eq!(uploader.get(&blob).error_code(), error_code(400, "BlobNotFound"));
    uploader.put("one", &[&blob]).ok();
    assert_eq!(uploader.upload("text/csv", b""), blob);
    let served = uploader.get(&blob);
    assert_eq!((served.status, served.header("content-type"), served.body.len()), (200, Some("text/plain"), 0));
    let missing = uploader.home.call("com.atproto.repo.listMissingBlobs", &uploader.token, None).ok();
    assert_eq!(missing["blobs"], json!([]));
    uploader.delete("one");
    assert_eq!(uploader.get(&blob).error_code(), error_code(400, "BlobNotFound"));
    assert_eq!(uploader.put("two", &[&blob]).status, 400);
}

#[test]
fn oversized_upload_is_rejected_and_removed() {
    let uploader = Uploader::new(AuthServer::with(|options| options.blob_bytes_max = 300_000, CHEAP));
    let large = vec![7; 300_000];
    let blob = uploader.upload("text/plain", &large);
    uploader.put("one", &[&blob]).ok();
    assert_eq!(uploader.get(&blob).body, large);
    assert_eq!(uploader.send("text/plain", &vec![7; 300_001]).error_code(), error_code(413, "BlobTooLarge"));
    let authorization = format!("Bearer {}", uploader.token);
    // Without a declared length, the limit is enforced while streaming.
    let mut body = b"61a80\r\n".to_vec();
    body.extend(vec![7; 400_000]);
    body.extend(b"\r\n0\r\n\r\n");
    let response = chunked(&uploader, &authorization, &body);
    assert!(response.contains("413") && response.contains("BlobTooLarge"), "{response}");
    let id = uploader.account.id;
    let rows = uploader.home.server.host.state(|state| state.blobs[&id].0.len());
    assert_eq!(rows, 1);
    let files = uploader.home.server.host.paths().blobs_of(id);
    assert_eq!(std::fs::read_dir(files).expect("a folder").count(), 0);
    let none =
        wire::request_once(uploader.home.server.address, "POST", "/xrpc/com.atproto.repo.uploadBlob", &[], Some(b"x"));
    assert_eq!(none.error_code(), error_code(401, "AuthMissing"));
}

fn chunked(uploader: &Uploader, authorization: &str, body: &[u8]) -> String {
    use std::io::{Read, Write};
    let mut stream = wire::connect(uploader.home.server.address);
    let head = format!(
        "POST /xrpc/com.atproto.repo.uploadBlob HTTP/1.1\r\nhost: pds.test\r\nconnection: close\r\n\
         authorization: {authorization}\r\ntransfer-encoding: chunked\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).expect("taken");
    let _sent = stream.write_all(body);
    let mut response = Vec::new();
    let _ended = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

#[test]
fn inactive_account_neither_serves_nor_accepts_blobs() {
    let uploader = Uploader::new(AuthServer::new());
    let picture = uploader.upload("image/png", PNG);
    uploader.put("one", &[&picture]).ok();
    for (stop, go, name, upload) in [
        (Change::Lock, Change::Lift, "RepoSuspended", "AccountTakedown"),
        (Change::TakeDown, Change::Restore, "RepoTakendown", "AccountTakedown"),
        (Change::Deactivate, Change::Reactivate, "RepoDeactivated", "AccountDeactivated"),
    ] {
        uploader.home.change(&uploader.account, stop);
        for response in [uploader.get(&picture), uploader.list("")] {
            assert_eq!(response.error_code(), error_code(400, name), "{stop:?}");
        }
        assert_eq!(uploader.send("image/png", PNG).error_code(), error_code(401, upload), "{stop:?}");
        uploader.home.change(&uploader.account, go);
        assert_eq!(uploader.get(&picture).body, PNG, "{go:?}");
    }
    uploader.home.change(&uploader.account, Change::Erase);
    for response in [uploader.get(&picture), uploader.list("")] {
        assert_eq!(response.error_code(), error_code(400, "RepoNotFound"));
    }
}

#[test]
fn lock_during_upload_rejects_it() {
    use std::io::{Read, Write};
    let uploader = Uploader::new(AuthServer::new());
    let mut stream = begin_upload(&uploader).expect("begun");
    stream.write_all(b"first").expect("taken");
    let folder = uploader.home.server.host.paths().blobs_of(uploader.account.id);
    uploader.home.change(&uploader.account, Change::Lock);
    stream.write_all(b"then!").expect("taken");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.contains("AccountTakedown"), "{response}");
    assert_eq!(std::fs::read_dir(&folder).expect("a folder").count(), 0, "a rejected upload should leave no file");
}

/// Starts a ten-byte upload and waits for `100 Continue`, which the server sends once it has a permit. Any other
/// response is returned as the error.
fn begin_upload(uploader: &Uploader) -> Result<std::net::TcpStream, String> {
    use std::io::{Read, Write};
    let mut stream = wire::connect(uploader.home.server.address);
    let head = format!(
        "POST /xrpc/com.atproto.repo.uploadBlob HTTP/1.1\r\nhost: pds.test\r\nconnection: close\r\n\
         expect: 100-continue\r\nauthorization: Bearer {}\r\ncontent-length: 10\r\n\r\n",
        uploader.token
    );
    stream.write_all(head.as_bytes()).expect("taken");
    let mut interim = [0; 25];
    stream.read_exact(&mut interim).expect("a response");
    let mut response = String::from_utf8_lossy(&interim).into_owned();
    if response.starts_with("HTTP/1.1 100") {
        return Ok(stream);
    }
    stream.read_to_string(&mut response).expect("the rest of the response should be readable");
    Err(response)
}

/// Regression: one account could hold every upload permit without sending data.
#[test]
fn one_account_cannot_hold_every_upload_permit() {
    let uploader = Uploader::new(AuthServer::with(|options| options.uploads_max = 8, CHEAP));
    let mut held = Vec::new();
    let refused = loop {
        match begin_upload(&uploader) {
            Ok(stream) => held.push(stream),
            Err(response) => break response,
        }
    };
    assert!(refused.starts_with("HTTP/1.1 429") && refused.contains("RateLimitExceeded"), "{refused}");
    assert!(refused.contains("retry-after: "), "{refused}");
    assert_eq!(held.len(), 4, "one account should get half of the permits");
    let Uploader { home, .. } = uploader;
    let other = Uploader::new(home);
    assert_eq!(other.send("image/png", PNG).status, 200, "another account");
}

/// Regression: a client that sent an occasional byte held its permit for the largest blob's timeout.
#[test]
fn slow_upload_times_out_and_releases_its_permit() {
    use std::io::{Read, Write};
    let uploader = Uploader::new(AuthServer::with(
        |options| (options.body_grace_ms, options.body_bytes_per_second_min) = (300, 1_000),
        CHEAP,
    ));
    let mut slow = begin_upload(&uploader).expect("begun");
    slow.set_read_timeout(Some(std::time::Duration::from_millis(50))).expect("a timeout");
    let mut response = Vec::new();
    // Send one byte at a time, often enough to avoid the idle timeout.
    for _ in 0..9 {
        let mut buffer = [0; 1_024];
        match slow.read(&mut buffer) {
            Ok(0) => break,
            Ok(bytes) => response.extend_from_slice(&buffer[..bytes]),
            Err(_) => {}
        }
        let _sent = slow.write_all(b"x");
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    let _rest = slow.read_to_end(&mut response);
    let response = String::from_utf8_lossy(&response);
    assert!(response.contains("408") && response.contains("RequestTimeout"), "{response}");
    let folder = uploader.home.server.host.paths().blobs_of(uploader.account.id);
    assert_eq!(std::fs::read_dir(&folder).expect("a folder").count(), 0, "a rejected upload should leave no file");
}

#[test]
fn corrupt_blob_is_never_served_completely() {
    let uploader = Uploader::new(AuthServer::new());
    let blob = uploader.upload("text/plain", &vec![1; 200_000]);
    uploader.put("one", &[&blob]).ok();
    let mut corrupted = 0;
    let wal = uploader.home.server.host.options().directory.with_file_name("wal");
    for file in std::fs::read_dir(wal).expect("a folder") {
        let path = file.expect("a file").path();
        if path.extension().is_none_or(|extension| extension != "segment") {
            continue;
        }
        let bytes = std::fs::read(&path).expect("read");
        if let Some(start) = bytes.windows(64).position(|window| window == [1; 64]) {
            let file = std::fs::File::options().write(true).open(path).expect("opened");
            file.write_all_at(&[0], start as u64 + 100).expect("overwritten");
            corrupted += 1;
        }
    }
    assert_eq!(corrupted, 1);
    let response = uploader.get(&blob);
    assert!(response.body.len() < 200_000, "it broke off at {}", response.body.len());
    let lost = uploader.row_without_bytes(b"lost");
    uploader.put("two", &[&lost]).ok();
    assert_eq!(
        uploader.get(&lost).error_code(),
        error_code(500, "InternalServerError"),
        "a blob with a row but no file is a server error"
    );
}

/// After a restore without blob files, the owner can list the missing blobs and upload them again.
#[test]
fn missing_blobs_are_listed_until_uploaded_again() {
    let uploader = Uploader::new(AuthServer::new());
    let text = |number: usize| format!("blob {number}");
    let blobs: Vec<Value> = (0..5).map(|number| uploader.row_without_bytes(text(number).as_bytes())).collect();
    for (number, blob) in blobs.iter().enumerate() {
        uploader.put(&format!("key{number}"), &[blob]).ok();
    }
    let _temporary = uploader.upload("text/plain", b"an unreferenced one");
    let missing = |query: &str| {
        let method = format!("com.atproto.repo.listMissingBlobs{query}");
        uploader.home.call(&method, &uploader.token, None).ok()
    };
    let status = || {
        let output = uploader.home.call("com.atproto.server.checkAccountStatus", &uploader.token, None).ok();
        (output["expectedBlobs"].clone(), output["importedBlobs"].clone())
    };
    assert_eq!((missing("")["blobs"].as_array().map(Vec::len), status()), (Some(5), (json!(5), json!(0))));
    let (mut paged, mut cursor) = (Vec::new(), String::new());
    for _ in 0..4 {
        let page = missing(&format!("?limit=2{cursor}"));
        paged.extend(page["blobs"].as_array().expect("a list").iter().cloned());
        let Some(next) = page["cursor"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(json!(paged), missing("")["blobs"]);
    let expected = |number: usize| {
        let uri = format!("at://{}/{COLLECTION}/key{number}", uploader.account.did);
        json!({ "cid": blobs[number]["ref"]["$link"], "recordUri": uri })
    };
    assert!((0..5).all(|number| paged.contains(&expected(number))), "{paged:?}");
    uploader.upload("text/plain", text(3).as_bytes());
    assert_eq!(uploader.get(&blobs[3]).body, text(3).as_bytes());
    assert!(!missing("")["blobs"].as_array().expect("a list").contains(&expected(3)));
    assert_eq!(status(), (json!(5), json!(1)));
    let none = uploader.home.send("com.atproto.repo.listMissingBlobs", &[], None);
    assert_eq!(none.error_code(), error_code(401, "AuthMissing"));
}

#[test]
fn unreferenced_blobs_expire_in_the_background() {
    let uploader = Uploader::new(AuthServer::with(|options| options.blob_temporary_seconds = 8, CHEAP));
    let upkeep = uploader.home.server.runtime.spawn(highwater_xrpc::upkeep(uploader.home.server.context.clone()));
    let (kept, lost) = (uploader.upload("text/plain", b"kept"), uploader.upload("text/plain", b"lost"));
    uploader.put("one", &[&kept]).ok();
    uploader.home.clock.advance_seconds(8);
    let rows = || uploader.home.server.host.state(|state| state.blobs[&uploader.account.id].0.len());
    let started = std::time::Instant::now();
    while rows() > 1 && started.elapsed().as_secs() < 30 {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    assert_eq!(rows(), 1);
    assert_eq!(uploader.put("two", &[&lost]).error_code(), not_found());
    assert_eq!(uploader.get(&kept).body, b"kept");
    upkeep.abort();
}

#[test]
fn repeated_upload_outlives_the_older_record() {
    let uploader = Uploader::new(AuthServer::new());
    let blob = uploader.upload("image/png", PNG);
    uploader.put("a", &[&blob]).ok();
    for _ in 0..2 {
        uploader.upload("image/png", PNG);
        uploader.delete("a");
        assert_eq!(uploader.get(&blob).error_code(), not_found(), "an unreferenced blob should not be served");
        uploader.put("a", &[&blob]).ok();
        assert_eq!(uploader.get(&blob).body, PNG);
    }
    assert_eq!(uploader.listed("&cursor=&since=").len(), 1);
    uploader.upload("image/png", PNG);
    uploader.delete("a");
    let host = &uploader.home.server.host;
    assert_eq!([59, 61].map(|seconds| host.expire_blobs(host.now().plus_seconds(seconds), 60)), [Ok(0), Ok(1)]);
}

#[test]
fn concurrent_uploads_respect_the_quota() {
    let uploader = &Uploader::new(AuthServer::with_services(|services| services.blob_quota_bytes = 30));
    uploader.put("a", &[&uploader.upload("text/plain", &[0; 10])]).ok();
    let responses = std::thread::scope(|scope| {
        [1, 2, 3, 4, 5, 6]
            .map(|byte| scope.spawn(move || uploader.send("text/plain", &[byte; 10])))
            .map(|upload| upload.join().expect("sent"))
    });
    let rejected = responses.iter().filter(|response| response.status != 200).map(Response::error_code);
    assert_eq!(rejected.collect::<Vec<_>>(), vec![error_code(413, "BlobQuotaExceeded"); 4]);
    assert_eq!(uploader.home.server.host.state(|state| state.blobs[&uploader.account.id].0.len()), 3);
    uploader.delete("a");
    assert_eq!([7, 7, 8].map(|byte| uploader.send("text/plain", &[byte; 10]).status), [200, 200, 413]);
}
