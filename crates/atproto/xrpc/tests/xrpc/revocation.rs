//! Tests that a request changes nothing if its credential is revoked between its authentication and its transaction.

use crate::auth_server::{AuthServer, PASSWORD, Session, error_code};
use crate::server::COLLECTION;
use crate::wire::{self, Response};
use axum::http::request::Parts;
use highwater_host::{Change, Host};
use highwater_pds::{Account, Fact, credentials};
use highwater_xrpc::{Access, Auth, Authenticator, Context, Error};
use serde_json::json;
use std::fmt;
use std::sync::{Arc, Mutex};

/// An action that runs right after a request is authenticated.
type AfterAuth = Arc<Mutex<Option<Box<dyn FnOnce(&Host) + Send>>>>;

struct Guard {
    auth: Auth,
    host: Host,
    after_auth: AfterAuth,
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").finish_non_exhaustive()
    }
}

impl Authenticator for Guard {
    fn access(&self, context: &Context, head: &Parts) -> Result<Access, Error> {
        let access = self.auth.access(context, head);
        if let Some(after_auth) = self.after_auth.lock().expect("no panic").take() {
            after_auth(&self.host);
        }
        access
    }

    fn auth(&self) -> Option<&Auth> {
        Some(&self.auth)
    }
}

fn credentials(change: impl Fn(&Account) -> credentials::Change + Send + 'static) -> Revocation {
    Box::new(move |account| {
        let (id, change) = (account.id, change(account));
        Box::new(move |host| host.fact(id, Fact::Credentials(id, change)).wait().expect("done"))
    })
}

fn status_change(change: Change) -> Revocation {
    Box::new(move |account| {
        let id = account.id;
        Box::new(move |host| {
            host.change(id, change).wait().expect("done");
        })
    })
}

/// Builds a revocation for an account.
type Revocation = Box<dyn Fn(&Account) -> Box<dyn FnOnce(&Host) + Send>>;

fn revocations() -> Vec<(&'static str, Revocation, (u16, String))> {
    let newest = |account: &Account| *account.credentials.sessions.keys().next().expect("a session");
    vec![
        (
            "a logout",
            credentials(move |row| credentials::Change::SessionClosed(newest(row))),
            error_code(400, "ExpiredToken"),
        ),
        (
            "another password",
            credentials(|_| credentials::Change::Password("another".into())),
            error_code(400, "ExpiredToken"),
        ),
        ("a lock", status_change(Change::Lock), error_code(401, "AccountTakedown")),
        ("a takedown", status_change(Change::TakeDown), error_code(401, "AccountTakedown")),
        ("retirement", status_change(Change::Decommission), error_code(401, "AccountDeactivated")),
        ("an erasure", status_change(Change::Erase), error_code(400, "ExpiredToken")),
    ]
}

/// Every method with which a session changes its account.
const METHODS: [&str; 9] = [
    "repo.createRecord",
    "repo.putRecord",
    "repo.deleteRecord",
    "repo.applyWrites",
    "repo.uploadBlob",
    "server.createAppPassword",
    "server.revokeAppPassword",
    "server.deactivateAccount",
    "server.activateAccount",
];

fn send_request(home: &AuthServer, account: &Account, session: &Session, method: &str) -> Response {
    let record = json!({ "$type": COLLECTION, "text": "late" });
    let repo = account.did.as_str();
    let one = json!({ "repo": repo, "collection": COLLECTION, "rkey": "one", "record": record });
    let input = match method {
        "repo.uploadBlob" => {
            let authorization = format!("Bearer {}", session.access);
            let headers = [("authorization", authorization.as_str()), ("content-type", "text/plain")];
            let path = format!("/xrpc/com.atproto.{method}");
            return wire::request_once(home.server.address, "POST", &path, &headers, Some(b"late"));
        }
        "repo.createRecord" => json!({ "repo": repo, "collection": COLLECTION, "record": record }),
        "repo.putRecord" | "repo.deleteRecord" => one,
        "repo.applyWrites" => json!({ "repo": repo, "writes": [
            { "$type": "com.atproto.repo.applyWrites#create", "collection": COLLECTION, "value": record },
        ] }),
        "server.createAppPassword" => json!({ "name": "late" }),
        "server.revokeAppPassword" => json!({ "name": "bot" }),
        _ => json!({}),
    };
    home.call(&format!("com.atproto.{method}"), &session.access, Some(input))
}

/// An account that has a record, an app password and a session.
fn account(home: &AuthServer) -> (Account, Session) {
    let account = home.account();
    let session = home.login(account.did.as_str(), PASSWORD);
    send_request(home, &account, &session, "repo.putRecord").ok();
    let bot = json!({ "name": "bot" });
    assert_eq!(home.call("com.atproto.server.createAppPassword", &session.access, Some(bot)).status, 200);
    (home.row(account.did.as_str()), session)
}

/// Regression: a logout or a lock did not stop a request that was already authenticated. A stolen session could
/// deactivate the account or finish an upload after the password was changed.
#[test]
fn revocation_rejects_requests_in_flight() {
    let after_auth = AfterAuth::default();
    let guard = |host: &Host, auth| Guard { auth, host: host.clone(), after_auth: Arc::clone(&after_auth) };
    let home = AuthServer::guarded(guard);
    for (name, withdrawing, expected) in revocations() {
        for method in METHODS {
            let (before, session) = account(&home);
            *after_auth.lock().expect("no panic") = Some(withdrawing(&before));
            let response = send_request(&home, &before, &session, method);
            assert_eq!(response.error_code(), expected, "{method} after {name}");
            let after = home.row(before.did.as_str());
            assert_eq!(after.standing.deactivated, before.standing.deactivated, "{method} after {name}");
            let names = |row: &Account| row.credentials.app_passwords.keys().cloned().collect::<Vec<_>>();
            assert!(after.standing.erased || names(&after) == names(&before), "{method} after {name}");
            assert_eq!(after.head.map(|head| head.data), before.head.map(|head| head.data), "{method} after {name}");
            let blobs = home.server.host.state(|state| state.blobs.get(&before.id).map_or(0, |blobs| blobs.0.len()));
            assert_eq!(blobs, 0, "{method} after {name}");
            let files = std::fs::read_dir(home.server.host.paths().blobs_of(before.id)).map_or(0, Iterator::count);
            assert_eq!(files, 0, "{method} after {name}");
        }
    }
}

/// Revoking an app password does not affect the owner's sessions.
#[test]
fn app_password_revocation_rejects_only_its_requests() {
    let after_auth = AfterAuth::default();
    let guard = |host: &Host, auth| Guard { auth, host: host.clone(), after_auth: Arc::clone(&after_auth) };
    let home = AuthServer::guarded(guard);
    for method in ["repo.createRecord", "repo.applyWrites", "repo.uploadBlob"] {
        let account = home.account();
        let owner = home.login(account.did.as_str(), PASSWORD);
        let created =
            home.call("com.atproto.server.createAppPassword", &owner.access, Some(json!({ "name": "bot" }))).ok();
        let bot = home.login(account.did.as_str(), created["password"].as_str().expect("a password"));
        let revoke = credentials(|_| credentials::Change::AppPasswordRevoked("bot".into()));
        *after_auth.lock().expect("no panic") = Some(revoke(&account));
        assert_eq!(
            send_request(&home, &account, &bot, method).error_code(),
            error_code(400, "ExpiredToken"),
            "{method}"
        );
        assert_eq!(send_request(&home, &account, &owner, method).status, 200, "{method}");
    }
}
