//! Tests that every form can be submitted twice, as by a double click. The browser then shows only the last response.

use crate::auth_server::{AuthServer, PASSWORD};
use crate::network::{Network, text};
use crate::oauth_client::{Client, digest, redirect_params, with};
use crate::two_factor::{Fixture, field};
use crate::wire::Response;
use serde_json::{Value, json};

/// The consent page of one request, in one browser.
#[derive(Clone)]
struct ConsentForm {
    uri: String,
    verifier: String,
    cookie: &'static str,
}

impl ConsentForm {
    fn new(home: &AuthServer) -> Self {
        let (pushed, verifier) = Client::local(home, "atproto").push(&Value::Null);
        Self { uri: text(&pushed.json()["request_uri"]), verifier, cookie: "secret" }
    }

    fn submit(&self, home: &AuthServer, change: &Value) -> Response {
        let fields = json!({
            "request_uri": self.uri, "csrf": digest(&format!("{} {}", self.cookie, self.uri)), "decision": "allow",
            "identifier": "alice.pds.test", "password": PASSWORD,
        });
        let cookie = format!("oauth_csrf={}", self.cookie);
        Client::local(home, "atproto").form("/oauth/authorize", &[("cookie", &cookie)], &with(fields, change))
    }

    /// Redeems the code with which `approval` returns to the app.
    fn redeem(&self, home: &AuthServer, approval: &Response) -> Response {
        let client = Client::local(home, "atproto");
        let fields = json!({
            "grant_type": "authorization_code", "code": redirect_params(approval)["code"],
            "code_verifier": self.verifier, "redirect_uri": client.redirect,
        });
        client.post_with_proof("/oauth/token", &fields)
    }
}

fn twice_at_once(submit: impl Fn() -> Response + Sync) -> [Response; 2] {
    std::thread::scope(|scope| [scope.spawn(&submit), scope.spawn(&submit)].map(|one| one.join().expect("a response")))
}

fn sessions_of_kind(home: &AuthServer, account: &str, kind: &str) -> Vec<Value> {
    let listed = home.management_request("GET", &format!("accounts/{account}/sessions"), None).ok();
    listed["sessions"].as_array().expect("a list").iter().filter(|session| session["kind"] == kind).cloned().collect()
}

fn html(response: &Response) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

#[test]
fn either_code_of_a_repeated_approval_opens_the_only_session() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    for (earlier_sessions, [used, unused]) in [[0, 1], [1, 0]].into_iter().enumerate() {
        let form = ConsentForm::new(&home);
        let approvals = twice_at_once(|| form.submit(&home, &Value::Null));
        let tokens = form.redeem(&home, &approvals[used]).ok();
        assert_eq!(form.redeem(&home, &approvals[unused]).json()["error"], "invalid_grant");
        let late = form.submit(&home, &json!({ "remember": "on" }));
        assert_eq!((late.status, late.header("location"), late.header("set-cookie")), (400, None, None));
        assert!(html(&late).contains("Return to the app") && !html(&late).contains("<form"));
        Client::local(&home, "atproto").session(&tokens).ok();
        assert_eq!(sessions_of_kind(&home, &alice.did, "oauth").len(), earlier_sessions + 1);
    }
}

#[test]
fn repeat_needs_the_same_browser_and_credentials_and_survives_a_restart() {
    let network = Network::start();
    let home = network.server();
    home.sign_up("alice");
    home.sign_up("bob");
    let form = ConsentForm::new(&home);
    assert_eq!(form.submit(&home, &Value::Null).status, 303);
    let home = network.server_in(home.server.stop());
    assert_eq!(ConsentForm { cookie: "another", ..form.clone() }.submit(&home, &Value::Null).status, 400);
    for (change, status) in [
        (json!({ "password": "a wrong password" }), 403),
        (json!({ "identifier": "bob.pds.test" }), 403),
        (json!({ "decision": "create", "handle": "carol", "invite_code": home.invite() }), 403),
        (json!({ "decision": "deny" }), 400),
    ] {
        assert_eq!(form.submit(&home, &change).status, status, "{change}");
    }
    assert_eq!(home.try_login("carol.pds.test", PASSWORD).status, 401, "no account was created");
    // The first code expires, and the repeats exceed the number of codes that are stored.
    home.clock.advance_seconds(301);
    let [first, .., previous, last] = [(); 10].map(|()| form.submit(&home, &Value::Null));
    assert_ne!(redirect_params(&previous)["code"], redirect_params(&last)["code"]);
    form.redeem(&home, &last).ok();
    assert_eq!(form.redeem(&home, &first).status, 400, "one request gives one session");
}

#[test]
fn denial_issues_and_ends_nothing() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let form = ConsentForm::new(&home);
    let deny = || form.submit(&home, &json!({ "decision": "deny" }));
    for denial in twice_at_once(deny) {
        assert_eq!(redirect_params(&denial)["error"], "access_denied");
    }
    assert_eq!(form.submit(&home, &json!({ "password": "a wrong password" })).status, 403);
    let tokens = form.redeem(&home, &form.submit(&home, &Value::Null)).ok();
    assert_eq!([deny().status, form.submit(&home, &Value::Null).status], [400, 400]);
    Client::local(&home, "atproto").session(&tokens).ok();
    assert_eq!(sessions_of_kind(&home, &alice.did, "oauth").len(), 1);
}

#[test]
fn repeated_sign_up_creates_one_account_and_returns_to_the_app() {
    let network = Network::start();
    let open = AuthServer::with_services(|services| services.invite_required = false);
    let by_invitation = network.server();
    for (home, invite) in [(&open, String::new()), (&by_invitation, by_invitation.invite())] {
        let form = ConsentForm::new(home);
        let fields = json!({ "decision": "create", "handle": "Carol", "email": "c@mail.test", "invite_code": invite });
        assert_eq!(twice_at_once(|| form.submit(home, &fields)).map(|response| response.status), [303, 303]);
        let tokens = form.redeem(home, &form.submit(home, &fields)).ok();
        assert_eq!(Client::local(home, "atproto").session(&tokens).ok()["handle"], "carol.pds.test");
        assert_eq!(home.server.host.state(|state| state.accounts.len()), 1);
    }
}

#[test]
fn login_code_can_be_repeated_only_on_its_own_form() {
    let fixture = Fixture::new();
    let home = &fixture.home;
    let form = ConsentForm::new(home);
    let ticket = field(&form.submit(home, &Value::Null), "password_ticket").expect("a second step");
    let fields = json!({ "password": null, "password_ticket": ticket, "code": fixture.code() });
    let [first, second] = twice_at_once(|| form.submit(home, &fields));
    assert_eq!([first.status, second.status], [303, 303]);
    assert_eq!(form.submit(home, &with(fields.clone(), &json!({ "code": "AAAAA-AAAAA" }))).status, 403);
    assert_eq!(ConsentForm::new(home).submit(home, &fields).status, 403);
    let (client, login) =
        (Client::local(home, "atproto"), json!({ "identifier": "alice.pds.test", "password": PASSWORD }));
    client.form("/account", &[], &login);
    let ending = with(login, &json!({ "code": fixture.code(), "action": "revoke-all" }));
    assert_eq!(client.form("/account", &[], &ending).status, 200);
    assert_eq!(form.submit(home, &fields).status, 403, "ending all sessions voids the spent code");
    assert_eq!(form.redeem(home, &second).json()["error"], "invalid_grant");
}

/// Regression: an unredeemed code still opened a session, and another account page could create an app password.
#[test]
fn ending_all_sessions_voids_the_accounts_codes_and_other_pages() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    home.sign_up("bob");
    let client = Client::local(&home, "atproto");
    let log_in = || client.form("/account", &[], &json!({ "identifier": alice.did, "password": PASSWORD }));
    let act = |page: &Response, action: &str| {
        client.form("/account", &[], &json!({ "ticket": field(page, "ticket"), "action": action, "name": "bot" }))
    };
    let [hers, his, later] = [(); 3].map(|()| ConsentForm::new(&home));
    let her_code = hers.submit(&home, &Value::Null);
    let his_code = his.submit(&home, &json!({ "identifier": "bob.pds.test" }));
    let other_page = log_in();
    let own_page = act(&log_in(), "revoke-all");
    assert_eq!(hers.redeem(&home, &her_code).json()["error"], "invalid_grant");
    assert_eq!([other_page, own_page].map(|page| act(&page, "create-app-password").status), [403, 200]);
    his.redeem(&home, &his_code).ok();
    later.redeem(&home, &later.submit(&home, &Value::Null)).ok();
}

#[test]
fn reload_after_a_login_shows_the_present_state() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let client = Client::local(&home, "atproto");
    let login = json!({ "identifier": alice.did, "password": PASSWORD, "page_id": "1" });
    assert_eq!(client.form("/account", &[], &login).status, 200);
    home.operate(&alice.did, "takedown", &json!({})).ok();
    assert_eq!(client.form("/account", &[], &login).status, 403);
}

#[test]
fn remembered_sign_in_is_listed_once_until_it_ends() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let browsers = || sessions_of_kind(&home, &alice.did, "browser");
    for cause in ["revoke", "takedown", "age", "password"] {
        let form = ConsentForm::new(&home);
        twice_at_once(|| form.submit(&home, &json!({ "remember": "on" })));
        let [listed] = &browsers()[..] else { panic!("before {cause}: {:?}", browsers()) };
        assert_eq!(listed["created"].as_str().map(|time| &time[..16]), Some(&home.server.host.now().to_string()[..16]));
        match cause {
            "revoke" => drop(home.operate(&alice.did, "revoke", &json!({ "session": listed["id"] })).ok()),
            "takedown" => drop(["takedown", "untakedown"].map(|what| home.operate(&alice.did, what, &json!({})).ok())),
            "age" => home.clock.advance_seconds(7 * 86_400),
            _ => {
                let input = json!({ "did": alice.did, "password": "a new password" });
                home.admin("com.atproto.admin.updateAccountPassword", Some(input)).ok_empty();
            }
        }
        assert_eq!(browsers(), [Value::Null; 0], "{cause}");
    }
}

#[test]
fn login_form_shows_the_handle_for_a_did_only() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let client = Client::local(&home, "atproto");
    for (hint, shown) in [
        (alice.did.as_str(), "alice.pds.test"),
        ("alice@mail.test", "alice@mail.test"),
        ("did:web:x.test", "did:web:x.test"),
    ] {
        let page = client.page(&client.push(&json!({ "login_hint": hint })).0);
        assert_eq!(field(&page, "identifier").as_deref(), Some(shown));
    }
}

#[test]
fn account_and_reset_pages_repeat_their_response() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let client = Client::local(&home, "atproto");
    // Submits a form of `page` three times, and returns the one response.
    let submit = |path: &str, page: &Response, fields: Value| {
        let fields = with(json!({ "ticket": field(page, "ticket"), "page_id": field(page, "page_id") }), &fields);
        let [first, second] = twice_at_once(|| client.form(path, &[], &fields));
        let third = client.form(path, &[], &fields);
        if fields["identifier"].is_null() {
            assert_eq!([html(&second), html(&third)], [html(&first), html(&first)], "{fields}");
        } else {
            // A login spends nothing, so each gets a page with its own ticket.
            assert!([&first, &second].iter().all(|page| html(page).contains("Sessions and apps")));
        }
        third
    };
    let mut page = home.server.get("/account");
    let create = json!({ "action": "create-app-password", "name": "bot" });
    let mut submitted = Vec::new();
    for (fields, status, shown) in [
        (json!({ "identifier": alice.did, "password": PASSWORD }), 200, "Sessions and apps"),
        (create.clone(), 200, "Copy the app password now"),
        (create, 400, "already exists"),
        (json!({ "action": "confirm-email", "code": home.token(&alice.did, "confirm-email") }), 200, "is confirmed"),
        (json!({ "action": "change-password", "password": PASSWORD, "new_password": "a new one" }), 200, "is changed"),
        (json!({ "action": "log-out" }), 200, "logged out"),
    ] {
        submitted.push(with(json!({ "ticket": field(&page, "ticket"), "page_id": field(&page, "page_id") }), &fields));
        page = submit("/account", &page, fields);
        assert!(page.status == status && html(&page).contains(shown), "{shown}: {}", html(&page));
    }
    assert_eq!(client.form("/account", &[], &submitted[1]).status, 403, "a logout hides the new app password");
    const RESET: &str = "/oauth/reset-password";
    let page = home.server.get(RESET);
    let fields = json!({ "code": home.token(&alice.did, "reset-password"), "password": PASSWORD });
    assert_eq!(submit(RESET, &page, fields.clone()).status, 200);
    home.clock.advance_seconds(31);
    assert_eq!(submit(RESET, &page, fields).status, 400, "the response is not kept");
}

/// Regression: anyone's logout made a repeated form report that the new app password already exists.
#[test]
fn logout_forgets_only_that_accounts_responses() {
    let home = AuthServer::new();
    let client = Client::local(&home, "atproto");
    let submit = |page: &Response, fields: &Value| {
        let hidden = json!({ "ticket": field(page, "ticket"), "page_id": field(page, "page_id") });
        client.form("/account", &[], &with(hidden, fields))
    };
    let log_in = |name| {
        submit(&home.server.get("/account"), &json!({ "identifier": home.sign_up(name).did, "password": PASSWORD }))
    };
    let (page, create) = (log_in("alice"), json!({ "action": "create-app-password", "name": "bot" }));
    let first = html(&submit(&page, &create));
    for (name, action) in [("bobby", "log-out"), ("carol", "revoke-all")] {
        assert_eq!(submit(&log_in(name), &json!({ "action": action })).status, 200);
        assert_eq!(html(&submit(&page, &create)), first, "{action}");
    }
}
