//! Tests that an account's bots, its apps and strangers cannot use up its owner's limits.

use crate::auth_server::{AuthServer, CHEAP, PASSWORD};
use crate::migration::upload;
use crate::network::{Person, text};
use crate::oauth_client::Client;
use highwater_pds::credentials::SESSIONS_MAX;
use highwater_pds::{Fact, blob};
use highwater_repo::{Cid, Codec};
use serde_json::json;

fn app_password(home: &AuthServer, person: &Person, name: &str) -> String {
    text(&home.call_as(person, "server.createAppPassword", json!({ "name": name })).ok()["password"])
}

fn bot(home: &AuthServer, person: &Person, name: &str) -> Person {
    Person::of(&home.try_login(&person.did, &app_password(home, person, name)))
}

fn limited() -> AuthServer {
    AuthServer::with(
        |options| {
            options.rates.enabled = true;
            options.rates.points_per_hour = 4;
            options.rates.sessions_per_5_min = 2;
        },
        CHEAP,
    )
}

#[test]
fn concurrent_bot_logins_evict_only_their_own() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let client = Client::local(&home, "atproto");
    let (tokens, quiet, busy) = (client.log_in(), bot(&home, &alice, "quiet"), app_password(&home, &alice, "busy"));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..60 {
                    home.clock.advance_seconds(1);
                    home.login(&alice.did, &busy);
                }
            });
        }
    });
    client.log_in();
    let row = home.row(&alice.did);
    assert_eq!(row.credentials.sessions.len(), SESSIONS_MAX);
    client.refresh(&tokens).ok();
    home.post(&row, &alice.token).ok();
    home.post(&row, &quiet.token).ok();
}

#[test]
fn bots_have_their_own_write_points() {
    let home = limited();
    let alice = home.sign_up("alice");
    let row = home.row(&alice.did);
    let bots = ["a", "b", "c", "d", "e"].map(|name| bot(&home, &alice, name));
    let statuses = [0, 0, 1, 2, 3, 4].map(|index| home.post(&row, &bots[index].token).status);
    assert_eq!(statuses, [200, 429, 200, 200, 200, 429], "each has 4 points, and together they have 12");
    home.call_as(&alice, "server.deactivateAccount", json!({})).ok_empty();
}

#[test]
fn bots_have_their_own_logins_and_emails() {
    let home = limited();
    let alice = home.sign_up("alice");
    let password = app_password(&home, &alice, "cron");
    assert_eq!([(); 3].map(|()| home.try_login(&alice.did, &password).status), [200, 200, 429]);
    home.call_as(&alice, "server.revokeAppPassword", json!({ "name": "cron" })).ok_empty();
    assert_eq!([(); 3].map(|()| home.try_login(&alice.did, &password).status), [401, 401, 429]);
    home.login(&alice.did, PASSWORD);
    let bot = bot(&home, &alice, "mailer");
    let statuses = [(); 11].map(|()| home.call_as(&bot, "server.requestEmailConfirmation", json!({})).status);
    assert_eq!(statuses[9..], [200, 429]);
    home.call_as(&alice, "server.requestEmailConfirmation", json!({})).ok_empty();
}

#[test]
fn bots_leave_unreferenced_uploads_to_the_owner() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let (host, id) = (&home.server.host, home.row(&alice.did).id);
    let uploaded = |number: u32| {
        let cid = Cid::of(Codec::Raw, &number.to_le_bytes());
        Fact::Blob(id, blob::Change::Uploaded { cid, bytes: 4, media_type: "text/plain".into(), at: host.now() })
    };
    host.facts(id, (0..899).map(uploaded).collect()).wait().expect("stored");
    let bot = bot(&home, &alice, "bot");
    assert_eq!([b"a", b"b"].map(|body| upload(&home, &bot, "uploadBlob", body).status), [200, 400]);
    upload(&home, &alice, "uploadBlob", b"c").ok();
}

#[test]
fn newer_token_leaves_the_older_valid_until_one_is_used() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let tokens = [(); 2].map(|()| home.token(&alice.did, "confirm-email"));
    let confirm = |token| {
        home.call_as(&alice, "server.confirmEmail", json!({ "email": "alice@mail.test", "token": token })).status
    };
    assert_eq!(tokens.map(confirm), [200, 400]);
}
