//! What the one person of a trial does, and what the network then sees of that person's DID.

use super::api::{Api, Attempt, Failed, key};
use super::directory::{Directory, sign};
use highwater_repo::key::PublicKey;
use highwater_repo::{Commit, Tid, Tree, car};
use highwater_xrpc::jose::{ServiceClaims, mint_service};
use highwater_xrpc::simulation::Directory as _;
use serde_json::{Value, json};

pub(super) const HANDLE: &str = "alice.pds.example";
pub(super) const NEW_HANDLE: &str = "alicia.pds.example";
const PASSWORD: &str = "a long password";
/// The server from which the person moves in. It stays active, and has one key for both purposes.
pub(super) const OLD_SERVER: &str = "https://old.example";
const OLD_KEY: u8 = 2;

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Empty until the directory has it.
pub(super) fn did(api: &Api) -> String {
    api.directory.contents().logs.keys().next().cloned().unwrap_or_default()
}

pub(super) fn document(api: &Api) -> Value {
    let did = did(api);
    json!(api.directory.contents().latest(&did))
}

pub(super) fn endpoint(document: &Value) -> String {
    text(&document["services"]["atproto_pds"]["endpoint"])
}

fn log_in(api: &Api) -> Attempt<Value> {
    api.xrpc("server.createSession", "", json!({ "identifier": did(api), "password": PASSWORD }))
}

pub(super) fn sign_up(api: &Api, invite: &str) -> Attempt {
    api.xrpc("server.createAccount", "", json!({ "handle": HANDLE, "password": PASSWORD, "inviteCode": invite }))
        .map(drop)
}

pub(super) fn rename(api: &Api) -> Attempt {
    api.xrpc("identity.updateHandle", &text(&log_in(api)?["accessJwt"]), json!({ "handle": NEW_HANDLE })).map(drop)
}

pub(super) fn sign_up_at_old_server(directory: &Directory) {
    let public = key(OLD_KEY).public().did_key();
    let document = json!({
        "rotationKeys": [public],
        "verificationMethods": { "atproto": public },
        "alsoKnownAs": ["at://alice.old.example"],
        "services": { "atproto_pds": { "type": "AtprotoPersonalDataServer", "endpoint": OLD_SERVER } },
    });
    directory.contents().append(&format!("did:plc:{}", "a".repeat(24)), &sign(document, None, &key(OLD_KEY)));
}

/// Moves in with the standard methods, resuming as a migration tool does.
pub(super) fn move_in(api: &Api, invite: &str) -> Attempt {
    let (did, old_key) = (did(api), key(OLD_KEY));
    let session = log_in(api).or_else(|_| {
        let iat = api.context.clock.wall().0 / 1_000;
        let (aud, lxm) = ("did:web:pds.example".to_owned(), Some("com.atproto.server.createAccount".to_owned()));
        let token = mint_service(
            &old_key,
            &ServiceClaims { iat, iss: did.clone(), aud, exp: iat + 60, lxm, jti: invite.to_owned() },
        );
        let input = json!({ "did": did, "handle": HANDLE, "password": PASSWORD, "inviteCode": invite });
        api.xrpc("server.createAccount", &token, input)
    })?;
    if session["active"] == true {
        return Ok(());
    }
    let token = text(&session["accessJwt"]);
    let fetched = api.directory.exchange(&format!("{did}/log/last"), None).filter(|(status, _)| status.is_success());
    let (_, current) = fetched.ok_or_else(|| Failed("the tool cannot reach the directory".into()))?;
    let (root, mut blocks) = Tree::new().seal();
    let (head, commit) = Commit::sign(did.parse().expect("a DID"), Tid::new(1_000_000, 0), root, &old_key).block();
    blocks.push((head, commit));
    let archive = car::archive(&head, blocks.iter().map(|(cid, block)| (cid, block)));
    api.send("POST", "/xrpc/com.atproto.repo.importRepo", &token, archive)?;
    if endpoint(&current) == OLD_SERVER {
        let wanted = api.send("GET", "/xrpc/com.atproto.identity.getRecommendedDidCredentials", &token, Vec::new())?;
        api.xrpc(
            "identity.submitPlcOperation",
            &token,
            json!({ "operation": sign(wanted, Some(&current), &old_key) }),
        )?;
    }
    api.xrpc("server.activateAccount", &token, json!({})).map(drop)
}

/// Checks that the document names this server, where the account is active, announced, has the document's handle, and
/// has signed its latest commit with the document's key.
pub(super) fn check_resolves(api: &Api) -> Attempt {
    let (did, document) = (did(api), document(api));
    let account = api.send("GET", &format!("/v1/pds/accounts/{did}"), "", Vec::new())?;
    let is_signed = || {
        let row = api.context.host.state(|state| state.by_did(&did).cloned())?;
        let (_, block) = api.context.host.blocks(row.id, &[row.head?.commit]).ok()?.pop()?;
        let key = PublicKey::parse(document["verificationMethods"]["atproto"].as_str()?).ok()?;
        Commit::decode(block).ok()?.verify(&key).ok()
    };
    let resolves = endpoint(&document) == api.context.options.public_url
        && account["state"] == "active"
        && account["announced"]["active"] == true
        && document["alsoKnownAs"][0] == format!("at://{}", text(&account["handle"]))
        && is_signed().is_some();
    if resolves { Ok(()) } else { Err(Failed(format!("the account is {account}, and its document {document}"))) }
}
