//! Tests that every protocol method is served or documented as left out, and that some test provokes each XRPC error.

use crate::server::Server;
use crate::wire;
use highwater_xrpc::error::{Row, TABLE};
use highwater_xrpc::methods::{LEFT_OUT, METHODS, Verb};
use std::collections::BTreeSet;

#[test]
fn wrong_verb_and_unknown_method_are_rejected() {
    let server = Server::start();
    for method in METHODS {
        let path = format!("/xrpc/{}", method.nsid);
        let (wrong, right) = match method.verb {
            Verb::Query | Verb::Subscription => ("POST", "GET"),
            Verb::Procedure => ("GET", "POST"),
        };
        let response = wire::request_once(server.address, wrong, &path, &[], Some(b""));
        assert_eq!(response.error_code(), (405, "MethodNotAllowed".to_owned()), "{}", method.nsid);
        assert!(response.header("allow").is_some_and(|allowed| allowed.contains(right)), "{}", method.nsid);
        let response = wire::request_once(server.address, right, &path, &[], Some(b""));
        assert!(![404, 405, 500, 501].contains(&response.status), "{}: {}", method.nsid, response.status);
    }
    for method in ["GET", "POST"] {
        for unknown in ["com.atproto.sync.requestCrawl", "com.atproto.sync.getHostStatus", "none"] {
            let response = wire::request_once(server.address, method, &format!("/xrpc/{unknown}"), &[], Some(b""));
            assert_eq!(response.error_code(), (501, "MethodNotImplemented".to_owned()), "{unknown}");
        }
    }
    assert_eq!(wire::request_once(server.address, "HEAD", "/xrpc/_health", &[], None).status, 200);
    let missing = server.get("/xrpc/com.atproto.sync.subscribeRepos");
    assert_eq!(missing.error_code(), (426, "UpgradeRequired".to_owned()));
    assert_eq!(missing.header("upgrade"), Some("websocket"));
}

/// Every method that a PDS must or should serve is implemented or has a documented reason not to be.
///
/// Source: the lexicons, and docs/reference/xrpc.md for what is left out.
#[test]
fn required_methods_are_served_or_documented() {
    const PAGE: &str = include_str!("../../../../../docs/reference/pds-conformance.md");
    const METHODS_OF_THE_PROTOCOL: [(&str, &[&str]); 8] = [
        (
            "com.atproto.repo",
            &[
                "applyWrites",
                "createRecord",
                "putRecord",
                "deleteRecord",
                "getRecord",
                "listRecords",
                "describeRepo",
                "uploadBlob",
                "importRepo",
                "listMissingBlobs",
            ],
        ),
        (
            "com.atproto.sync",
            &[
                "getRepo",
                "getRecord",
                "getLatestCommit",
                "getRepoStatus",
                "listRepos",
                "listBlobs",
                "getBlob",
                "getBlocks",
                "subscribeRepos",
                "getHead",
                "getCheckout",
            ],
        ),
        (
            "com.atproto.server",
            &[
                "describeServer",
                "createSession",
                "refreshSession",
                "getSession",
                "deleteSession",
                "getServiceAuth",
                "createAccount",
                "activateAccount",
                "deactivateAccount",
                "checkAccountStatus",
                "createAppPassword",
                "listAppPasswords",
                "revokeAppPassword",
                "requestAccountDelete",
                "deleteAccount",
                "reserveSigningKey",
            ],
        ),
        ("com.atproto.identity", &["resolveHandle", "getRecommendedDidCredentials", "updateHandle"]),
        (
            "com.atproto.admin",
            &[
                "getAccountInfo",
                "getAccountInfos",
                "updateSubjectStatus",
                "getSubjectStatus",
                "deleteAccount",
                "updateAccountPassword",
            ],
        ),
        ("app.bsky.actor", &["getPreferences", "putPreferences"]),
        ("com.atproto.moderation", &["createReport"]),
        ("", &["_health"]),
    ];
    let (_, section) = PAGE.split_once("\n## Not offered\n").expect("the page has the section");
    let section = section.split("\n## ").next().unwrap_or_default();
    for (group, names) in METHODS_OF_THE_PROTOCOL {
        for name in names {
            let nsid = if group.is_empty() { (*name).to_owned() } else { format!("{group}.{name}") };
            let served = METHODS.iter().any(|method| method.nsid == nsid);
            assert!(
                served || section.contains(&format!("`{name}`")),
                "{nsid} is neither served nor documented as unsupported"
            );
        }
    }
}

/// The methods that the protocol, other PDS implementations and relays define.
const PROTOCOL: &[(&str, &str)] = &[
    ("_health", ""),
    ("app.bsky.actor", "getPreferences getProfile putPreferences"),
    ("app.bsky.notification", "listNotifications"),
    (
        "com.atproto.admin",
        "deleteAccount disableAccountInvites disableInviteCodes enableAccountInvites getAccountInfo getAccountInfos \
         getInviteCodes getSubjectStatus sendEmail updateAccountEmail updateAccountHandle updateAccountPassword \
         updateSubjectStatus",
    ),
    (
        "com.atproto.identity",
        "getRecommendedDidCredentials refreshIdentity requestPlcOperationSignature resolveDid resolveHandle resolveIdentity \
         signPlcOperation submitPlcOperation updateHandle",
    ),
    ("com.atproto.moderation", "createReport"),
    (
        "com.atproto.repo",
        "applyWrites createRecord deleteRecord describeRepo getRecord importRepo listMissingBlobs listRecords putRecord uploadBlob",
    ),
    (
        "com.atproto.server",
        "activateAccount checkAccountStatus confirmEmail createAccount createAppPassword createInviteCode createInviteCodes \
         createSession deactivateAccount deleteAccount deleteSession describeServer getAccountInviteCodes getServiceAuth \
         getSession listAppPasswords refreshSession requestAccountDelete requestEmailConfirmation requestEmailUpdate \
         requestPasswordReset reserveSigningKey resetPassword revokeAppPassword updateEmail",
    ),
    (
        "com.atproto.sync",
        "getBlob getBlocks getCheckout getHead getHostStatus getLatestCommit getRecord getRepo getRepoStatus listBlobs \
         listHosts listRepos listReposByCollection notifyOfUpdate requestCrawl subscribeRepos",
    ),
    ("com.atproto.temp", "checkSignupQueue"),
];

/// A method that is neither served nor listed as left out was overlooked.
#[test]
fn every_protocol_method_is_served_or_left_out() {
    let expected: BTreeSet<String> = PROTOCOL
        .iter()
        .flat_map(|(prefix, names)| match *names {
            "" => vec![(*prefix).to_owned()],
            names => names.split(' ').map(|name| format!("{prefix}.{name}")).collect(),
        })
        .collect();
    let served: BTreeSet<String> = METHODS.iter().map(|method| method.nsid.to_owned()).collect();
    let left_out: BTreeSet<String> = LEFT_OUT.iter().map(|(nsid, _)| (*nsid).to_owned()).collect();
    assert_eq!(served.intersection(&left_out).collect::<Vec<_>>(), [""; 0]);
    let documented: BTreeSet<String> = served.union(&left_out).cloned().collect();
    assert_eq!(documented.symmetric_difference(&expected).collect::<Vec<_>>(), [""; 0]);
    assert!(LEFT_OUT.is_sorted() && LEFT_OUT.iter().all(|(_, why)| why.ends_with('.') && !why.contains('|')));
}

/// An error name that no test provokes may be dead code.
#[test]
fn every_error_is_provoked_by_a_test() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/xrpc");
    let files = std::fs::read_dir(folder).expect("the tests").map(|entry| entry.expect("a file").path());
    let others = files.filter(|path| !path.ends_with("reference.rs"));
    let tests: String = others.map(|path| std::fs::read_to_string(path).expect("text")).collect();
    // A healthy server cannot be made to return 500.
    let silent = |row: &&Row| row.status != 500 && !tests.contains(&format!("\"{}\"", row.name));
    assert_eq!(TABLE.iter().filter(silent).map(|row| row.name).collect::<Vec<_>>(), [""; 0]);
}
