//! Tests that sessions survive the loss of the PDS's leader, and that single-use values (OAuth codes, refresh tokens,
//! DPoP proofs, email tokens and invite codes) cannot be used again after it.

use super::cluster::{node, replicated};
use super::{Account, NOTES, answer, base, directory, operate};
use crate::fixture::{Server, folder, text, wait_for};
use crate::lab::Lab;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use highwater_repo::key::{Curve, PublicKey, SigningKey};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::cell::Cell;
use std::time::SystemTime;
use ureq::Agent;

const PASSWORD: &str = "a long password";
const CLIENT: &str = "http://localhost?scope=atproto+transition%3Ageneric";
const REDIRECT: &str = "http://127.0.0.1/";
const TOKEN: &str = "/oauth/token";
const CREATE: &str = "/xrpc/com.atproto.repo.createRecord";

fn digest(text: &str) -> String {
    BASE64.encode(Sha256::digest(text))
}

fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not text"))
}

fn header(response: &ureq::http::Response<ureq::Body>, name: &str) -> String {
    let value = response.headers().get(name).unwrap_or_else(|| panic!("no {name} in {response:?}"));
    value.to_str().expect("text").to_owned()
}

/// The status and error name of a response.
fn rejection((status, body): (u16, Value)) -> String {
    format!("{status} {}", body["error"].as_str().unwrap_or_default())
}

#[track_caller]
fn ok((status, body): (u16, Value)) -> Value {
    assert!(status < 300, "{status} {body}");
    body
}

/// An app that sends every request to one node.
struct App {
    agent: Agent,
    url: String,
    issuer: String,
    key: SigningKey,
    count: Cell<u64>,
}

impl App {
    fn new(server: &Server) -> Self {
        let agent = Agent::config_builder().http_status_as_error(false).max_redirects(0).build().into();
        let key = SigningKey::from_secret(Curve::P256, &[1; 32]).expect("a key");
        let issuer = string(&operate(server, &["status"])["public_url"]).to_owned();
        Self { agent, url: base(server), issuer, key, count: Cell::new(0) }
    }

    fn unique(&self) -> String {
        self.count.set(self.count.get() + 1);
        format!("{:050}", self.count.get())
    }

    fn post(&self, path: &str) -> ureq::RequestBuilder<ureq::typestate::WithBody> {
        self.agent.post(format!("{}{path}", self.url))
    }

    fn call(&self, method: &str, input: &Value) -> (u16, Value) {
        answer(self.post(&format!("/xrpc/com.atproto.server.{method}")).send_json(input))
    }

    fn refresh_password_session(&self, session: &Value) -> (u16, Value) {
        let request = self.post("/xrpc/com.atproto.server.refreshSession");
        answer(request.header("authorization", format!("Bearer {}", string(&session["refreshJwt"]))).send_empty())
    }

    /// A DPoP proof with the server's current nonce.
    fn proof(&self, path: &str, token: Option<&str>) -> String {
        let page = self.agent.get(format!("{}/oauth/sessions", self.url)).call().expect("a response");
        let PublicKey::P256(public) = self.key.public() else { panic!("not a P-256 key") };
        let point = public.to_sec1_point(false);
        let [x, y] = [1..33, 33..65].map(|range| BASE64.encode(&point.as_bytes()[range]));
        let head = json!({ "typ": "dpop+jwt", "alg": "ES256", "jwk": { "kty": "EC", "crv": "P-256", "x": x, "y": y } });
        let claims = json!({
            "htm": "POST", "htu": format!("{}{path}", self.issuer), "jti": self.unique(), "ath": token.map(digest),
            "iat": SystemTime::UNIX_EPOCH.elapsed().expect("a time").as_secs(), "nonce": header(&page, "dpop-nonce"),
        });
        let signed = [head, claims].map(|part| BASE64.encode(part.to_string())).join(".");
        format!("{signed}.{}", BASE64.encode(self.key.sign(signed.as_bytes())))
    }

    /// Pushes an OAuth authorization request and consents to it. Returns the code and its PKCE verifier.
    fn authorize(&self, did: &str) -> (String, String) {
        self.open_consent_form(did)()
    }

    /// As [`Self::authorize`], but returns a function that submits the form.
    fn open_consent_form(&self, did: &str) -> impl Fn() -> (String, String) {
        let verifier = self.unique();
        let pushed = ok(answer(self.post("/oauth/par").send_form([
            ("client_id", CLIENT),
            ("redirect_uri", REDIRECT),
            ("response_type", "code"),
            ("scope", "atproto transition:generic"),
            ("code_challenge", &digest(&verifier)),
            ("code_challenge_method", "S256"),
        ])));
        let uri = string(&pushed["request_uri"]);
        let page = self.agent.get(format!("{}/oauth/authorize", self.url));
        let mut page = page.query_pairs([("client_id", CLIENT), ("request_uri", uri)]).call().expect("a response");
        let (cookie, html) = (header(&page, "set-cookie"), page.body_mut().read_to_string().expect("a page"));
        let uri = uri.to_owned();
        move || {
            let csrf =
                html.split(r#"name="csrf" value=""#).nth(1).and_then(|rest| rest.split('"').next()).expect("a form");
            let form = [
                ("request_uri", uri.as_str()),
                ("csrf", csrf),
                ("decision", "allow"),
                ("identifier", did),
                ("password", PASSWORD),
            ];
            let request = self.post("/oauth/authorize").header("cookie", cookie.split(';').next().unwrap_or_default());
            let location = header(&request.send_form(form).expect("a response"), "location");
            let code = location.split(['?', '&']).find_map(|pair| pair.strip_prefix("code=")).expect("a code");
            (code.to_owned(), verifier.clone())
        }
    }

    fn token(&self, fields: &[(&str, &str)]) -> (u16, Value) {
        let form = fields.iter().copied().chain([("client_id", CLIENT), ("redirect_uri", REDIRECT)]);
        answer(self.post(TOKEN).header("dpop", self.proof(TOKEN, None)).send_form(form))
    }

    fn redeem(&self, (code, verifier): &(String, String)) -> (u16, Value) {
        self.token(&[("grant_type", "authorization_code"), ("code", code), ("code_verifier", verifier)])
    }

    fn refresh(&self, tokens: &Value) -> (u16, Value) {
        self.token(&[("grant_type", "refresh_token"), ("refresh_token", string(&tokens["refresh_token"]))])
    }

    fn write_proof(&self, tokens: &Value) -> String {
        self.proof(CREATE, Some(string(&tokens["access_token"])))
    }

    fn write(&self, tokens: &Value, proof: &str) -> (u16, Value) {
        let request = self.post(CREATE).header("authorization", format!("DPoP {}", string(&tokens["access_token"])));
        let input = json!({ "repo": tokens["sub"], "collection": NOTES, "record": { "text": "from an app" } });
        answer(request.header("dpop", proof).send_json(input))
    }
}

/// Replaces the repository by an earlier export, which is forwarded in several parts.
fn import_earlier_export(app: &App, server: &Server, account: &Account) {
    for rkey in ["one", "two"] {
        account.write(server, rkey, &rkey.repeat(200_000));
    }
    let export = app.agent.get(format!("{}/xrpc/com.atproto.sync.getRepo?did={}", app.url, account.query())).call();
    let archive = export.expect("a response").body_mut().read_to_vec().expect("an archive");
    account.write(server, "replaced", "text");
    ok(account.call(server, "com.atproto.server.deactivateAccount", &json!({})));
    let request = app.post("/xrpc/com.atproto.repo.importRepo");
    ok(answer(request.header("authorization", format!("Bearer {}", account.access)).send(&archive)));
    ok(account.call(server, "com.atproto.server.activateAccount", &json!({})));
}

#[test]
fn sessions_and_spent_values_survive_the_loss_of_the_leader() {
    let folder = folder();
    let key_file = folder.path().join("rotation.key");
    std::fs::write(&key_file, "01".repeat(32)).expect("a key file");
    let flags = ["--pds-plc-url", &directory::start(), "--pds-plc-rotation-key-file", text(&key_file)];
    let lab = Lab::with(folder.path(), &[], &flags);
    let leader = replicated(&lab, 1);
    let entry = node(&lab, leader % 3 + 1);
    let app = App::new(&entry);
    let [spent_invite, unspent_invite] = [(); 2].map(|()| operate(&entry, &["invite"])["code"].clone());
    let sign_up = |name: &str, code: &Value| {
        let (handle, email) = (format!("{name}.localhost"), format!("{name}@mail.test"));
        app.call(
            "createAccount",
            &json!({ "handle": handle, "email": email, "password": PASSWORD, "inviteCode": code }),
        )
    };
    let session = ok(sign_up("alice", &spent_invite));
    let alice = Account::of(&session);
    import_earlier_export(&app, &entry, &alice);
    let email_token = operate(&entry, &["account", "token", "alice", "confirm-email"])["token"].clone();
    let confirmation = json!({ "email": "alice@mail.test", "token": email_token });
    let confirm = || alice.call(&entry, "com.atproto.server.confirmEmail", &confirmation);
    ok(confirm());
    let session = ok(app.refresh_password_session(&session));
    let [first_code, spent_code, unspent_code] = [(); 3].map(|()| app.authorize(&alice.did));
    ok(app.redeem(&spent_code));
    let spent_tokens = ok(app.redeem(&first_code));
    let tokens = ok(app.refresh(&spent_tokens));
    let spent_proof = app.write_proof(&tokens);
    ok(app.write(&tokens, &spent_proof));
    assert_eq!(rejection(app.write(&tokens, &spent_proof)), "401 invalid_dpop_proof");
    let submit = app.open_consent_form(&alice.did);
    let unseen_code = submit();

    lab.act("kill", leader);
    wait_for("a new leader", || (alice.try_write(&entry, "after", "text").0 == 200).then_some(()));

    assert_eq!(rejection(app.write(&tokens, &spent_proof)), "401 use_dpop_nonce");
    ok(app.write(&tokens, &app.write_proof(&tokens)));
    let tokens = ok(app.refresh(&tokens));
    ok(app.write(&tokens, &app.write_proof(&tokens)));
    ok(app.refresh_password_session(&session));
    let resubmitted = ok(app.redeem(&submit()));
    assert_eq!(rejection(app.redeem(&unseen_code)), "400 invalid_grant");
    ok(app.write(&resubmitted, &app.write_proof(&resubmitted)));
    ok(app.redeem(&unspent_code));
    assert_eq!(rejection(app.redeem(&spent_code)), "400 invalid_grant");
    assert_eq!(rejection(app.refresh(&spent_tokens)), "400 invalid_grant");
    assert_eq!(rejection(app.refresh(&tokens)), "400 invalid_grant", "the reuse has ended the session");
    assert_eq!(rejection(confirm()), "400 InvalidToken");
    assert_eq!(rejection(sign_up("bob", &spent_invite)), "400 InvalidInviteCode");
    ok(sign_up("bob", &unspent_invite));
    assert!(alice.note(&entry, "two") == Some("two".repeat(200_000)) && alice.note(&entry, "replaced").is_none());
}
