//! Tests that logins survive lost responses, unknown scopes and a corrected clock.

use crate::auth_server::{AuthServer, PASSWORD, error_code};
use crate::network::text;
use crate::oauth_client::{Client, key};
use serde_json::json;

#[test]
fn refresh_with_a_lost_response_can_be_repeated() {
    let home = AuthServer::new();
    home.sign_up("alice");
    let client = Client::local(&home, "atproto");
    let first = client.log_in();
    client.refresh(&first).ok();
    assert_eq!(Client { dpop: key(2), ..client.clone() }.refresh(&first).status, 400);
    home.clock.advance_seconds(3_600);
    let second = client.refresh(&first).ok();
    client.session(&second).ok();
    let third = client.refresh(&second).ok();
    home.clock.advance_seconds(2 * 3_600);
    assert_eq!([client.refresh(&second).status, client.refresh(&third).status], [400, 400], "a late reuse ends it");
}

#[test]
fn unparsable_scopes_are_left_out() {
    let home = AuthServer::new();
    home.sign_up("alice");
    let client = Client::local(&home, "atproto rpc:*?aud=* account:phone repo:a.b.c?action=list blob:*/*");
    assert_eq!(client.log_in()["scope"], "atproto blob:*/*");
}

#[test]
fn corrected_clock_expires_tokens_but_keeps_sessions() {
    const JUMP_SECONDS: u64 = 3 * 86_400;
    let home = AuthServer::new();
    let did = home.sign_up("alice").did;
    let client = Client::local(&home, "atproto");
    home.clock.advance_seconds(JUMP_SECONDS);
    let (session, tokens, reset) = (home.login(&did, PASSWORD), client.log_in(), home.token(&did, "reset-password"));
    let ahead = home.post(&home.row(&did), &session.access).ok();
    home.clock.set_back_seconds(JUMP_SECONDS);

    assert_eq!(home.post(&home.row(&did), &session.access).error_code(), error_code(400, "ExpiredToken"));
    assert_eq!(client.session(&tokens).status, 401);
    let input = json!({ "token": reset, "password": PASSWORD });
    assert_eq!(home.send("com.atproto.server.resetPassword", &[], Some(input)).status, 400);
    client.session(&client.refresh(&tokens).ok()).ok();
    let access = text(&home.try_refresh(&session.refresh).ok()["accessJwt"]);
    let later = home.post(&home.row(&did), &access).ok();
    assert!(text(&later["commit"]["rev"]) > text(&ahead["commit"]["rev"]));
    assert!(home.warnings().contains("revisions ahead of the clock"));
    home.clock.advance_seconds(JUMP_SECONDS);
    assert_eq!(home.warnings(), "[]");
}
