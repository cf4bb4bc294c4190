//! End-to-end tests of the PDS, with clients, operators, consumers and relays.

mod backup;
pub mod cluster;
pub mod consumer;
mod directory;
mod failover;
mod follow;
mod operator;
mod relays;
mod restored;
mod running;
mod settings;
mod status;

// These need the system's SQLite library.
mod takeover;

use crate::fixture::{Server, highwater};
use serde_json::{Value, json};

/// The collection used by these tests.
pub const NOTES: &str = "com.example.note";

/// An account and its access token.
pub struct Account {
    pub did: String,
    pub handle: String,
    pub access: String,
}

/// The URL of a server's listener.
pub fn base(server: &Server) -> String {
    format!("http://127.0.0.1:{}", server.port)
}

/// Runs `highwater pds …` against a server and gives its JSON.
#[track_caller]
pub fn operate(server: &Server, arguments: &[&str]) -> Value {
    let url = base(server);
    let arguments = ["pds"].iter().chain(arguments).copied().chain(["--url", &url, "--json"]);
    highwater(arguments).json()
}

/// Creates an account.
pub fn create(server: &Server, more: &[&str]) -> Account {
    Account::of(&operate(server, &[&["account", "create"], more].concat()))
}

/// The latest sequence number.
pub fn newest(server: &Server) -> u64 {
    operate(server, &["status"])["stream"]["newest"].as_u64().expect("a number")
}

/// The status and JSON body of a response.
pub fn answer(result: Result<ureq::http::Response<ureq::Body>, ureq::Error>) -> (u16, Value) {
    let mut answer = result.expect("a response");
    let text = answer.body_mut().read_to_string().unwrap_or_default();
    (answer.status().as_u16(), serde_json::from_str(&text).unwrap_or(Value::String(text)))
}

/// Calls an XRPC query.
pub fn get(server: &Server, method: &str) -> (u16, Value) {
    let url = format!("{}/xrpc/{method}", base(server));
    answer(ureq::get(&url).config().http_status_as_error(false).build().call())
}

impl Account {
    /// What `account create --json` printed.
    pub fn of(created: &Value) -> Self {
        let text = |name: &str| created[name].as_str().unwrap_or_default().to_owned();
        Self { did: text("did"), handle: text("handle"), access: text("accessJwt") }
    }

    /// The DID, escaped for a query string.
    pub fn query(&self) -> String {
        self.did.replace('%', "%25")
    }

    /// Calls an XRPC procedure.
    pub fn call(&self, server: &Server, method: &str, body: &Value) -> (u16, Value) {
        let url = format!("{}/xrpc/{method}", base(server));
        let request = ureq::post(&url).config().http_status_as_error(false).build();
        let request = request.header("authorization", format!("Bearer {}", self.access));
        answer(request.header("content-type", "application/json").send(body.to_string()))
    }

    /// Writes a note, and returns the status and body.
    pub fn try_write(&self, server: &Server, rkey: &str, text: &str) -> (u16, Value) {
        let record = json!({ "$type": NOTES, "text": text });
        let body = json!({ "repo": self.did, "collection": NOTES, "rkey": rkey, "record": record });
        self.call(server, "com.atproto.repo.putRecord", &body)
    }

    /// Writes a note.
    #[track_caller]
    pub fn write(&self, server: &Server, rkey: &str, text: &str) {
        let (status, reply) = self.try_write(server, rkey, text);
        assert_eq!(status, 200, "{reply}");
    }

    /// Deletes a note.
    #[track_caller]
    pub fn delete(&self, server: &Server, rkey: &str) {
        let body = json!({ "repo": self.did, "collection": NOTES, "rkey": rkey });
        let (status, reply) = self.call(server, "com.atproto.repo.deleteRecord", &body);
        assert_eq!(status, 200, "{reply}");
    }

    /// The text of a note, if it is there.
    pub fn note(&self, server: &Server, rkey: &str) -> Option<String> {
        let query = format!("com.atproto.repo.getRecord?repo={}&collection={NOTES}&rkey={rkey}", self.query());
        let (status, reply) = get(server, &query);
        (status == 200).then(|| reply["value"]["text"].as_str().unwrap_or_default().to_owned())
    }
}
