//! Tests requests through a node that no longer hears from the control leader, and so has outdated queues and keys.
//!
//! The leader hands over a few seconds after the cut, so a request gets either 503 or its usual response.

use super::{Api, Reply, column, string};
use crate::fixture::{folder, text, wait_for};
use crate::lab::Lab;
use serde_json::json;

struct Roles {
    leader: u64,
    other: u64,
    lagging: u64,
}

impl Roles {
    fn of(lab: &Lab) -> Self {
        let status = lab.run(1, &["cluster", "status", "--json"]).json();
        let leader = status["control"]["leader"].as_u64().expect("a control leader");
        Self { leader, other: leader % 3 + 1, lagging: (leader + 1) % 3 + 1 }
    }

    fn cut(&self, lab: &Lab) {
        let (from, to) = (self.leader.to_string(), self.lagging.to_string());
        lab.run(self.leader, &["lab", "cut", &from, "--to", &to, "--dir", text(&lab.dir)]).ok();
    }
}

/// Whether a request was served. If it was, it has this status.
#[track_caller]
fn is_served(reply: &Reply, status: u16) -> bool {
    assert!([status, 503].contains(&reply.status), "{reply:?}");
    reply.status == status
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn lagging_node_creates_no_second_queue_and_reports_nothing_as_missing() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let first = Api::new(lab.url(1));
    first.retried("POST spools", json!({"name": "other", "numReplicas": 3, "numSync": 1})).is(201);
    first.retried("PUT queues/moved", "{}").is(201);
    lab.healthy();
    let roles = Roles::of(&lab);
    let (api, lagging) = (Api::new(lab.url(roles.other)), Api::new(lab.url(roles.lagging)));
    for spool in ["default", "other"] {
        api.retried(&format!("POST admin/spools/{spool}/handover"), json!({"to": roles.other})).is(202);
        lagging.until(&format!("spools/{spool}"), |status| status["primary"] == roles.other);
    }

    roles.cut(&lab);
    lab.run(roles.other, &["queue", "move", "moved", "other"]).ok();
    api.retried("PUT queues/new", "{}").is(201);
    let acknowledged = std::thread::scope(|scope| {
        scope.spawn(|| is_served(&lagging.call("GET queues/new", ""), 200));
        scope.spawn(|| is_served(&lagging.call("POST queues/new/purge", "{}"), 200));
        scope.spawn(|| {
            let list = lagging.call("GET queues", "");
            assert!(!is_served(&list, 200) || column(&list.body["queues"], "name") == ["moved", "new"], "{list:?}");
        });
        // The queue is no longer in the default spool.
        is_served(&lagging.call("PUT queues/moved", json!({"spool": "default"})), 409);
        let existing = lagging.call("PUT queues/moved", "{}");
        assert!(!is_served(&existing, 200) || existing.body["spool"] == "other", "{existing:?}");
        is_served(&lagging.call("POST queues/moved/messages", json!({"body": "kept"})), 201)
    });

    lab.act("heal", roles.leader);
    assert_eq!(api.bodies("moved").len(), usize::from(acknowledged));
    lagging.retried("GET queues/missing", "").fails(404, "queue_not_found");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn lagging_node_accepts_no_revoked_key_and_calls_no_new_key_invalid() {
    let folder = folder();
    let mut lab = Lab::start(folder.path());
    lab.healthy();
    let create = |api: &Api| api.retried("POST keys", json!({"scopes": ["admin"]})).is(201);
    let admin = string(&create(&Api::new(lab.url(1)))["key"]).to_owned();
    lab.key = Some(admin.clone());
    let roles = Roles::of(&lab);
    let through = |node, key: &str| Api::new(lab.url(node)).with("authorization", &format!("Bearer {key}"));
    let api = through(roles.other, &admin);
    let old = create(&api);
    let with_old = through(roles.lagging, string(&old["key"]));
    with_old.get("keys");

    roles.cut(&lab);
    let new = create(&api);
    let with_new = through(roles.lagging, string(&new["key"]));
    std::thread::scope(|scope| {
        scope.spawn(|| is_served(&with_new.call("GET queues", ""), 200));
        let show_new = format!("GET keys/{}", string(&new["id"]));
        let lagging = through(roles.lagging, &admin);
        scope.spawn(move || is_served(&lagging.call(&show_new, ""), 200));
        api.retried(&format!("DELETE keys/{}", string(&old["id"])), "").is(200);
        is_served(&with_old.call("GET keys", ""), 401);
    });

    lab.act("heal", roles.leader);
    with_new.get("queues");
    wait_for("the revocation", || (with_old.call("GET keys", "").status == 401).then_some(()));
}
