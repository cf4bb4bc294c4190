//! A key learns no name outside its account and prefixes, even where an admin has linked such names to its own.

use super::{Api, Reply, string};
use crate::fixture::{ProcessOutput, Server, folder, highwater, program, text};
use crate::session::bound;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;

/// Part of every name that the narrow keys must not learn. None of their requests contains it.
const SECRET: &str = "secret";
const RESTRICTED: &str = "(restricted)";
const QUEUES: [&str; 4] = ["app-jobs", "app-dead", "app-moved", "app-absent"];
const SCOPES: [&str; 8] = ["send", "receive", "manage", "read", "append", "create", "snapshot", "delete"];

/// A server on which everything named `app` is linked to something secret.
struct Tenants {
    server: Server,
    admin: Api,
    /// Of tasks and messages.
    ids: BTreeSet<String>,
}

impl Tenants {
    fn start(folder: &Path) -> Self {
        let server = Server::start(folder);
        let source = server.url("secret-bucket/db");
        highwater(["db", "push", text(&bound(folder, &source))]).ok();
        let admin = Api::of(&server).with_new_key(json!({"scopes": ["admin"], "note": SECRET}));
        let mut tenants = Self { server, admin: admin.with("content-type", "application/json"), ids: BTreeSet::new() };
        for (name, bucket) in [("app", "app"), ("secret-tenant", "secret-bucket")] {
            tenants.create("POST plans", json!({"name": name}));
            tenants.create("POST accounts", json!({"name": name, "plan": name, "buckets": [bucket]}));
            tenants.create(&format!("PUT queues/{name}-jobs?account={name}"), json!({}));
        }
        tenants.link_streams();
        tenants.link_queues();
        tenants
    }

    #[track_caller]
    fn create(&self, line: &str, body: Value) {
        self.admin.retried(line, body).is(201);
    }

    fn link_streams(&self) {
        self.create("POST databases", json!({"path": "app/db", "source": "secret-bucket/db"}));
        self.create("POST databases", json!({"path": "secret-bucket/branch", "source": "app/db"}));
        self.create("PUT stream/secret-bucket/wakes", json!([]));
        for (id, pattern) in [("app", "app/*"), ("secret-feed", "secret-bucket/*")] {
            let settings = json!({"type": "pull-wake", "pattern": pattern, "wake_stream": "secret-bucket/wakes"});
            self.create(&format!("PUT stream/__ds/subscriptions/{id}"), settings);
        }
    }

    fn link_queues(&mut self) {
        self.create("POST spools", json!({"name": "secret-spool", "numReplicas": 1, "numSync": 0}));
        for (name, dead_letter) in [
            ("secret-dead", None),
            ("app-dead", None),
            ("app-jobs", Some("secret-dead")),
            ("secret.jobs", Some("app-dead")),
            ("secret-gone", Some("app-dead")),
        ] {
            self.create(&format!("PUT queues/{name}"), json!({"spool": "secret-spool", "deadLetter": dead_letter}));
        }
        self.fail_in("secret-gone");
        self.admin.call("DELETE queues/secret-gone", "").is(204);
        self.create("PUT queues/app-moved", json!({}));
        for (line, body) in [
            ("POST queues/app-dead/redrive", json!({})),
            ("POST queues/app-dead/redrive", json!({"to": "secret-dead"})),
            ("POST queues/app-jobs/redrive", json!({})),
            ("POST queues/secret-dead/redrive", json!({"to": "secret-dead"})),
            ("POST queues/app-moved/move", json!({"spool": "secret-spool"})),
        ] {
            let task = finish(&self.admin, line, body);
            assert!(task.to_string().contains(SECRET), "an admin sees the name: {task}");
            self.ids.insert(string(&task["id"]).to_owned());
        }
        for _ in 0..3 {
            self.fail_in("secret.jobs");
        }
    }

    fn fail_in(&mut self, queue: &str) {
        self.admin.send(queue, "job").is(201);
        let message = self.admin.receive(queue);
        self.admin.settle(queue, "dead-letter", &message).is(204);
        self.ids.insert(string(&message["id"]).to_owned());
    }

    /// The path with each combination of values for its parameters.
    fn expand(&self, template: &str) -> Vec<String> {
        let Some((start, rest)) = template.split_once('{') else { return vec![template.to_owned()] };
        let (parameter, end) = rest.split_once('}').expect("a closing brace");
        let values = match parameter {
            "queue" => QUEUES.to_vec(),
            "spool" => vec!["default", "app-spool"],
            "id" => self.ids.iter().map(String::as_str).collect(),
            "name" | "node" => vec!["1"],
            _ => panic!("give values for the parameter {parameter}"),
        };
        values.iter().flat_map(|value| self.expand(&format!("{start}{value}{end}"))).collect()
    }

    /// Requests for every operation of the OpenAPI document. Those that remove or pause something come last.
    fn documented_requests(&self) -> Vec<(String, Value)> {
        let mut response = ureq::get(format!("{}/openapi.json", self.admin.url)).call().expect("the document");
        let document: Value =
            serde_json::from_slice(&response.body_mut().read_to_vec().expect("a body")).expect("JSON");
        let mut requests = Vec::new();
        for (template, methods) in document["paths"].as_object().expect("paths") {
            for (method, operation) in methods.as_object().expect("methods") {
                for path in self.expand(template.strip_prefix("/v1/").expect("a versioned path")) {
                    requests.push((
                        format!("{} {path}", method.to_uppercase()),
                        valid_body(string(&operation["operationId"])),
                    ));
                }
            }
        }
        requests.sort_by_key(|(line, _)| {
            (line.starts_with("DELETE"), line.ends_with("purge") || line.ends_with("pause"), !line.starts_with("GET"))
        });
        requests
    }
}

fn finish(api: &Api, line: &str, body: Value) -> Value {
    let task = api.retried(line, body).is(202);
    api.until(&format!("tasks/{}", string(&task["id"])), |task| task["state"] == "done")
}

fn valid_body(operation: &str) -> Value {
    match operation {
        "send" => json!({"body": "job"}),
        "send_batch" => json!({"messages": [{"body": "job"}]}),
        "restore_messages" => json!({"source": "backup", "messages": []}),
        "ack" | "nack" | "release" | "dead_letter" => json!({"lease": "1-1-1"}),
        "retake" => json!({"id": "1", "sentAt": "", "lease": "1-1-1"}),
        "snooze" => json!({"lease": "1-1-1", "delaySeconds": 1}),
        "extend" => json!({"lease": "1-1-1", "leaseSeconds": 1}),
        "settle" => json!({"operations": [{"lease": "1-1-1", "op": "ack"}]}),
        "update_queue" => json!({"deadLetterExpired": true}),
        "put_schedule" => json!({"cron": "@yearly"}),
        "move_queue" => json!({"spool": "default", "linked": true}),
        "create_spool" => json!({"name": "app-spool", "numReplicas": 1, "numSync": 0}),
        _ => json!({}),
    }
}

/// Requests outside the OpenAPI document, and the status of each.
fn other_requests() -> Vec<(&'static str, Value, u16)> {
    let reads = [
        "GET databases",
        "GET databases?path=app/db",
        "GET databases/commits?path=app/db",
        "GET databases/writers?path=app/db",
        "HEAD stream/app/db",
        "GET stream/app/db",
        "GET stream/app/db/snapshot/manifest",
        "GET stream/__ds/subscriptions",
        "GET stream/__ds/subscriptions/app",
    ];
    let forbidden = [
        "GET keys",
        "GET accounts",
        "GET plans",
        "GET pds/accounts",
        "GET admin/status",
        "GET admin/problems",
        "GET admin/streams",
        "GET admin/forks?path=app/db",
        "GET databases/commits?path=other/db",
        "GET databases/writers?path=other/db",
    ];
    let mut requests = vec![
        ("PUT stream/app/db", json!({}), 409),
        ("POST databases", json!({"path": "app/db", "source": "app/other", "replace": true}), 409),
    ];
    requests.extend(reads.map(|line| (line, Value::Null, 200)));
    requests.extend(forbidden.map(|line| (line, Value::Null, 403)));
    requests
}

/// Repeated 403s are delayed for each key, so a new key replaces one that got a 403.
struct NarrowKey<'a> {
    admin: &'a Api,
    settings: Value,
    api: Option<Api>,
    faults: Vec<String>,
}

impl NarrowKey<'_> {
    fn call(&mut self, line: &str, body: &Value) -> Reply {
        let api = self.api.get_or_insert_with(|| self.admin.with_new_key(self.settings.clone()));
        let has_body = ["POST", "PUT", "PATCH"].iter().any(|method| line.starts_with(method));
        let reply = api.retried(line, if has_body { body.to_string() } else { String::new() });
        let seen = format!("{line}: {:?} {}", reply.headers, reply.body);
        if seen.contains(SECRET) {
            self.faults.push(seen);
        }
        if reply.status == 403 {
            self.api = None;
        }
        reply
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn no_route_reveals_an_outside_name() {
    let folder = folder();
    let tenants = Tenants::start(folder.path());
    let mut faults = Vec::new();
    for settings in [json!({"scopes": SCOPES, "account": "app"}), json!({"scopes": SCOPES, "prefixes": ["app"]})] {
        let mut key = NarrowKey { admin: &tenants.admin, settings, api: None, faults: Vec::new() };
        for (line, body, status) in other_requests() {
            let reply = key.call(line, &body);
            if reply.status != status {
                key.faults.push(format!("expected {status}: {reply:?}"));
            }
        }
        for (line, body) in tenants.documented_requests() {
            let reply = key.call(&line, &body);
            assert!(![400, 401, 405].contains(&reply.status), "the request must reach its handler: {reply:?}");
        }
        faults.extend(key.faults);
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn token_of_an_admin_key_reaches_only_its_streams() {
    let folder = folder();
    let tenants = Tenants::start(folder.path());
    let mut requests = tenants.documented_requests();
    requests.extend(other_requests().into_iter().map(|(line, body, _)| (line.to_owned(), body)));
    requests.extend(
        ["POST tokens", "POST keys", "PUT stream/__ds/subscriptions/new", "GET stream/other/db"]
            .map(|line| (line.to_owned(), json!({}))),
    );
    for (index, (line, _)) in requests.iter().enumerate() {
        // Repeated 403s are delayed for each token.
        let settings = json!({"prefix": "app", "scopes": SCOPES[3..], "expires_in_s": 600 + index});
        let token = tenants.admin.call("POST tokens", settings).is(200);
        let reply =
            tenants.admin.with("authorization", &format!("Bearer {}", string(&token["token"]))).retried(line, "");
        let expected: &[u16] = if line.contains(" stream/app/") { &[200, 409] } else { &[403] };
        assert!(expected.contains(&reply.status), "{reply:?}");
        assert!(!format!("{:?} {}", reply.headers, reply.body).contains(SECRET), "{reply:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn outside_links_show_as_restricted() {
    let folder = folder();
    let tenants = Tenants::start(folder.path());
    let key = tenants.admin.call("POST keys", json!({"scopes": SCOPES, "prefixes": ["app"]})).is(201);
    let api = tenants.admin.with("authorization", &format!("Bearer {}", string(&key["key"])));
    let queue = api.get("queues/app-jobs");
    assert_eq!([&queue["spool"], &queue["deadLetter"]], [RESTRICTED; 2]);
    let task = finish(&api, "POST queues/app-dead/redrive", json!({}));
    assert_eq!(task["reason"], "the key's prefixes do not cover the queue (restricted)");

    // A file that did not know that it is a branch would send its source's jobs again.
    let file = folder.path().join("branch.db");
    let mut restore = program(env!("CARGO_BIN_EXE_highwater"));
    restore.args(["db", "restore", &tenants.server.url("app/db"), text(&file)]);
    ProcessOutput::of(restore.env("HIGHWATER_TOKEN", string(&key["key"])), b"").ok();
    let source = highwater_sqlite::branch::source(&highwater_disk::OsDisk::new(), &file).expect("a marker");
    assert_eq!(source.as_deref(), Some("/v1/stream/%28restricted%29"));

    let credential = tenants.admin.call(&format!("POST keys/{}/sqs", string(&key["id"])), "").is(201);
    let user = format!("{}:{}", string(&credential["sqs_access_key_id"]), string(&credential["sqs_secret_access_key"]));
    for (action, queue, expected) in [
        ("GetQueueAttributes", "app-jobs", RESTRICTED),
        ("ReceiveMessage", "app-dead", RESTRICTED),
        ("ListMessageMoveTasks", "app-dead", RESTRICTED),
        ("ListDeadLetterSourceQueues", "app-dead", "[]"),
        ("ListQueues", "app-dead", "app-jobs"),
        ("DeleteQueue", "app-dead", "do not cover"),
    ] {
        let input = json!({
            "QueueUrl": format!("{}/000000000000/{queue}", api.url), "AttributeNames": ["All"], "MaxResults": 10,
            "SourceArn": format!("arn:aws:sqs:us-east-1:000000000000:{queue}"),
        });
        let mut curl = program("curl");
        curl.args(["-sS", "--aws-sigv4", "aws:amz:us-east-1:sqs", "--user", &user, "-d", &input.to_string(), &api.url]);
        curl.args([
            "-H",
            "Content-Type: application/x-amz-json-1.0",
            "-H",
            &format!("X-Amz-Target: AmazonSQS.{action}"),
        ]);
        let output = ProcessOutput::of(&mut curl, b"").ok();
        assert!(output.contains(expected) && !output.contains(SECRET), "{action}: {output}");
    }
}
