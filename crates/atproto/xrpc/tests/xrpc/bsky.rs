//! Tests the `app.bsky` methods that the PDS serves itself when no AppView (Bluesky's indexing service) is configured.

use crate::auth_server::{AuthServer, error_code};
use serde_json::{Value, json};

#[test]
fn app_password_cannot_access_personal_preferences() {
    let home = AuthServer::new();
    let (account, owner) = home.logged_in();
    let app = home.app_token(&account, &owner);
    let get = |token: &str| home.call("app.bsky.actor.getPreferences", token, None).ok()["preferences"].clone();
    let put = |token: &str, list: Value| {
        home.call("app.bsky.actor.putPreferences", token, Some(json!({ "preferences": list }))).status
    };
    let [general, personal] = ["adultContentPref", "personalDetailsPref"]
        .map(|name| json!({ "$type": format!("app.bsky.actor.defs#{name}") }));
    assert_eq!(put(&owner, json!([general, personal])), 200);
    assert_eq!(
        [json!([personal]), json!([{}]), json!(["x".repeat(256 << 10)])].map(|list| put(&app, list)),
        [400, 400, 413]
    );
    assert_eq!([get(&app), get(&home.logged_in().1)], [json!([general]), json!([])]);
    assert_eq!(put(&app, json!([])), 200);
    assert_eq!(get(&owner), json!([personal]));
}

#[test]
fn only_local_profiles_work_without_an_appview() {
    let home = AuthServer::new();
    let (account, token) = home.logged_in();
    let profile = || home.server.query("app.bsky.actor.getProfile", &format!("actor={}", account.handle));
    assert_eq!(profile().ok()["did"], account.did.as_str());
    let record = json!({ "displayName": "Bot" });
    let input = json!({ "repo": account.did.as_str(), "collection": "app.bsky.actor.profile", "rkey": "self", "record": record });
    home.call("com.atproto.repo.putRecord", &token, Some(input)).ok();
    assert_eq!(profile().ok()["displayName"], "Bot");
    for method in ["app.bsky.feed.getTimeline", "app.bsky.notification.listNotifications"] {
        assert_eq!(home.call(method, &token, None).error_code(), error_code(501, "MethodNotImplemented"));
    }
    home.change(&account, highwater_host::Change::TakeDown);
    assert_eq!(profile().error_code(), error_code(400, "RepoTakendown"));
}

#[test]
fn the_age_group_comes_from_the_birth_date_alone() {
    let home = AuthServer::new();
    let (account, owner) = home.logged_in();
    let app = home.app_token(&account, &owner);
    let put = |token: &str, preference: Value| {
        home.call("app.bsky.actor.putPreferences", token, Some(json!({ "preferences": [preference] })))
    };
    let age = |over_16: bool| json!({ "$type": "app.bsky.actor.defs#declaredAgePref", "isOverAge13": true, "isOverAge16": over_16, "isOverAge18": over_16 });
    let year: u32 = home.server.host.now().to_string()[..4].parse().expect("a year");
    let personal_details = json!({ "$type": "app.bsky.actor.defs#personalDetailsPref", "birthDate": format!("{}-01-01T00:00:00Z", year - 15) });
    assert_eq!(put(&owner, personal_details.clone()).status, 200);
    assert_eq!(put(&app, age(true)).status, 200);
    let get = |token: &str| home.call("app.bsky.actor.getPreferences", token, None).ok()["preferences"].clone();
    assert_eq!(get(&app), json!([age(false)]));
    assert_eq!(get(&owner), json!([personal_details, age(false)]));
}

#[test]
fn errors_have_the_texts_that_the_app_matches() {
    let home = AuthServer::new();
    let (account, owner) = home.logged_in();
    let app = home.app_token(&account, &owner);
    let did = account.did.as_str();
    let personal = json!({ "preferences": [{ "$type": "app.bsky.actor.defs#personalDetailsPref" }] });
    let gate = format!("repo={did}&collection=app.bsky.feed.threadgate&rkey=a");
    for (response, text) in [
        (home.server.query("com.atproto.repo.getRecord", &gate), "Could not locate record: at://"),
        (home.server.query("app.bsky.actor.getProfile", "actor=absent.pds.test"), "Profile not found"),
        (home.try_login(did, "wrong password"), "Invalid identifier or password"),
        (home.call("com.atproto.server.createAppPassword", &app, Some(json!({ "name": "b" }))), "Bad token scope"),
        (
            home.call("app.bsky.actor.putPreferences", &app, Some(personal)),
            "Do not have authorization to set preferences: app.bsky.actor.defs#personalDetailsPref",
        ),
    ] {
        assert!(response.json()["message"].to_string().contains(text), "{}", response.json());
    }
}
