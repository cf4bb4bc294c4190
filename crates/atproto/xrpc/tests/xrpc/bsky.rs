//! The `app.bsky` methods without an AppView.

use crate::auth_server::{AuthServer, refused};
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
        assert_eq!(home.call(method, &token, None).refused(), refused(501, "MethodNotImplemented"));
    }
    home.change(&account, highwater_host::Change::TakeDown);
    assert_eq!(profile().refused(), refused(400, "RepoTakendown"));
}
