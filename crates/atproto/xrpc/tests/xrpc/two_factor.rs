//! Tests two-factor login through every way in: `createSession`, the consent page and the account page.

use crate::auth_server::{AuthServer, PASSWORD, error_code};
use crate::network::{Person, text};
use crate::oauth_client::{Client, redirect_params, with};
use crate::wire::Response;
use highwater_xrpc::mail::Mailer;
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Write as _};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};

const ADDRESS: &str = "alice@mail.test";

/// The SMTP command at which the server closes its connections.
type DropsAt = Arc<Mutex<Option<&'static str>>>;

/// An SMTP server, and the codes in the messages that it gets.
fn mail_sink(drops_at: DropsAt) -> (Mailer, Receiver<String>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("smtp://{}", listener.local_addr().expect("an address"));
    let (sender, codes) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let reply = |code: u16| drop((&stream).write_all(format!("{code} ok\r\n").as_bytes()));
            reply(220);
            let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
            while let Some(command) = lines.next() {
                if drops_at.lock().expect("a lock").is_some_and(|verb| command.starts_with(verb)) {
                    break;
                }
                if command == "DATA" {
                    reply(354);
                    for code in lines
                        .by_ref()
                        .take_while(|line| line != ".")
                        .filter(|line| line.len() == 11 && line.find('-') == Some(5))
                    {
                        drop(sender.send(code));
                    }
                }
                reply(250);
            }
        }
    });
    (Mailer::new(&url, "pds@mail.test").expect("a mailer"), codes)
}

pub struct Fixture {
    pub home: AuthServer,
    alice: Person,
    invite: String,
    codes: Receiver<String>,
    drops_at: DropsAt,
}

impl Fixture {
    /// An account with two-factor login on.
    pub fn new() -> Self {
        let drops_at = Arc::default();
        let (mailer, codes) = mail_sink(Arc::clone(&drops_at));
        let home = AuthServer::with_options_and_services(
            |options| options.rates.enabled = true,
            |services| services.mailer = Some(mailer),
        );
        let invite = home.invite();
        let this = Self { alice: Person::of(&home.try_sign_up("alice", &invite)), home, invite, codes, drops_at };
        assert_eq!(this.update(json!({ "emailAuthFactor": true })).status, 400, "the address is not confirmed");
        let input = json!({ "email": ADDRESS, "token": this.home.token(ADDRESS, "confirm-email") });
        this.home.call_as(&this.alice, "server.confirmEmail", input).ok_empty();
        this.update(json!({ "emailAuthFactor": true })).ok_empty();
        this
    }

    fn update(&self, change: Value) -> Response {
        self.home.call_as(&self.alice, "server.updateEmail", with(json!({ "email": ADDRESS }), &change))
    }

    fn log_in(&self, password: &str, code: &str) -> Response {
        let input = json!({ "identifier": ADDRESS, "password": password, "authFactorToken": code });
        self.home.send("com.atproto.server.createSession", &[], Some(input))
    }

    pub fn code(&self) -> String {
        self.codes.try_recv().expect("an email")
    }
}

pub fn field(page: &Response, name: &str) -> Option<String> {
    let html = String::from_utf8_lossy(&page.body);
    Some(html.split(&format!(r#"name="{name}" value=""#)).nth(1)?.split('"').next()?.to_owned())
}

#[test]
fn password_login_needs_a_fresh_code() {
    let fixture = Fixture::new();
    assert_eq!(fixture.log_in("a wrong password", "").error_code(), error_code(401, "AuthenticationRequired"));
    assert!(fixture.codes.try_recv().is_err());
    assert_eq!(fixture.log_in(PASSWORD, "").error_code(), error_code(401, "AuthFactorTokenRequired"));
    let code = fixture.code();
    assert_eq!(fixture.log_in("a wrong password", &code).status, 401);
    assert_eq!(fixture.log_in(PASSWORD, &code.to_lowercase()).ok()["emailAuthFactor"], true);
    assert!(text(&fixture.log_in(PASSWORD, &code).json()["message"]).starts_with("Token is invalid"));
    assert_eq!(fixture.home.try_sign_up("alice", &fixture.invite).status, 400, "a repeated sign-up is no way in");
    let created = fixture.home.call_as(&fixture.alice, "server.createAppPassword", json!({ "name": "bot" })).ok();
    fixture.log_in(&text(&created["password"]), "").ok();
}

#[test]
fn factor_is_turned_off_by_a_code_the_operator_or_a_new_address() {
    let fixture = Fixture::new();
    let token = || fixture.home.token(ADDRESS, "update-email");
    fixture.update(json!({})).ok_empty();
    assert_eq!(fixture.update(json!({ "emailAuthFactor": false })).error_code(), error_code(400, "TokenRequired"));
    fixture.update(json!({ "emailAuthFactor": false, "token": token() })).ok_empty();
    assert_eq!(fixture.log_in(PASSWORD, "").ok()["emailConfirmed"], true);
    fixture.update(json!({ "emailAuthFactor": true })).ok_empty();
    fixture.home.operate(ADDRESS, "disable-2fa", &json!({})).ok();
    fixture.log_in(PASSWORD, "").ok();
    fixture.update(json!({ "emailAuthFactor": true })).ok_empty();
    fixture.update(json!({ "email": "new@mail.test", "token": token() })).ok_empty();
    fixture.home.login("new@mail.test", PASSWORD);
}

#[test]
fn consent_page_asks_for_the_code() {
    let fixture = Fixture::new();
    let client = Client::local(&fixture.home, "atproto");
    let (pushed, _) = client.push(&Value::Null);
    let ticket = field(&client.decide(&pushed, &Value::Null), "password_ticket").expect("a second step");
    let submit =
        |code: &str| client.decide(&pushed, &json!({ "password": null, "password_ticket": ticket, "code": code }));
    assert_eq!(submit("AAAAA-AAAAA").status, 403);
    assert!(redirect_params(&submit(&fixture.code())).contains_key("code"));
}

#[test]
fn account_page_needs_both_factors_and_expires() {
    let fixture = Fixture::new();
    let client = Client::local(&fixture.home, "atproto");
    let post = |fields: Value| client.form("/account", &[], &fields);
    let first =
        field(&post(json!({ "identifier": ADDRESS, "password": PASSWORD })), "password_ticket").expect("a second step");
    assert_eq!(post(json!({ "ticket": first, "action": "download" })).status, 403);
    let page = post(json!({ "identifier": ADDRESS, "password_ticket": first, "code": fixture.code() }));
    let ticket = field(&page, "ticket").expect("a login");
    let created = post(json!({ "ticket": ticket, "action": "create-app-password", "name": "<b>" }));
    assert!(String::from_utf8_lossy(&created.body).contains("<code>&lt;b&gt;</code>"));
    let download = || post(json!({ "ticket": ticket, "action": "download" }));
    assert_eq!(download().header("content-type"), Some("application/vnd.ipld.car"));
    fixture.home.clock.advance_seconds(15 * 60);
    assert_eq!(download().status, 403);
}

#[test]
fn attempts_during_a_mail_outage_do_not_lock_the_owner_out() {
    for verb in ["EHLO", "DATA"] {
        let fixture = Fixture::new();
        *fixture.drops_at.lock().expect("a lock") = Some(verb);
        assert_eq!([(); 12].map(|()| fixture.log_in(PASSWORD, "").status), [502; 12], "{verb}");
        *fixture.drops_at.lock().expect("a lock") = None;
        assert_eq!(fixture.log_in(PASSWORD, "").status, 401);
        assert_eq!(fixture.log_in(PASSWORD, &fixture.code()).status, 200);
    }
}
