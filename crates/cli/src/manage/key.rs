//! `highwater key`: creates, lists, expires and revokes API keys.

use super::arguments::{KeyCommand, Target};
use super::{Server, columns, joined, segment, text};
use crate::exit::{self, Status};
use crate::{output, response};
use crate::{serve, values};
use anyhow::{Context as _, Result, bail};
use highwater_api::access::{Key, Keys};
use highwater_base::{Clock as _, Millis, Random as _};
use highwater_client::{Nodes, Verb};
use highwater_control::{Command, CreateKey, Credential, KeyId, Machine, Operation, Outcome, Scope, Scopes};
use highwater_disk::{OsDisk, SystemClock, SystemRandom};
use highwater_node::data_dir::pending_keys;
use serde_json::{Value, json};
use std::path::Path;

/// Runs one command.
pub fn run(command: KeyCommand, nodes: &Nodes) -> Result<()> {
    match command {
        KeyCommand::Create { scopes, prefix, account, expires_in, note, data, target } => {
            let expires_in_s = expires_in.as_deref().map(seconds).transpose().map_err(exit::usage_error)?;
            let scopes = validate_scopes(scopes)?;
            let new = NewKey { scopes, prefixes: prefix, account, expires_in_s, note };
            match data {
                Some(data) => show(&new.create_offline(&data)?, target.json),
                None => create(&new, &target, nodes),
            }
        }
        KeyCommand::Generate => {
            println!("{}", random_credential().reveal());
            Ok(())
        }
        KeyCommand::List { target } => list(&target, nodes),
        KeyCommand::Sqs { id, target } => {
            let path = format!("/v1/keys/{}/sqs", segment(id_of(&id)));
            show_sqs(&Server::new(&target)?.with_nodes(nodes).request(Verb::Post, &path, None, None)?, target.json)
        }
        KeyCommand::Revoke { id, last, target } => {
            let query = if last { "?last=true" } else { "" };
            let server = Server::new(&target)?.with_nodes(nodes);
            let key = server.request(Verb::Delete, &format!("/v1/keys/{}{query}", segment(id_of(&id))), None, None)?;
            print_change(&key, "is revoked", target.json)
        }
        KeyCommand::Expire { id, expires_in, never, target } => {
            let body = match expires_in {
                Some(text) if !never => json!({ "expires_in_s": seconds(&text).map_err(exit::usage_error)? }),
                _ => json!({ "expires_ms": null }),
            };
            let path = format!("/v1/keys/{}", segment(id_of(&id)));
            let key = Server::new(&target)?.with_nodes(nodes).change(Verb::Patch, &path, &body)?;
            print_change(&key, if never { "does not expire" } else { "has a new expiry" }, target.json)
        }
    }
}

/// Extracts a key's ID, also from a full key. This keeps the secret out of URLs, logs and messages.
fn id_of(text: &str) -> &str {
    text.strip_prefix("hw_").map_or(text, |rest| rest.split('_').next().unwrap_or(rest))
}

pub fn random_credential() -> Credential {
    let secret_words = std::array::from_fn(|_| SystemRandom.next_u64());
    Credential::new(KeyId::new(SystemRandom.next_u64()), secret_words)
}

/// Validates the scope names.
fn validate_scopes(scopes: Vec<String>) -> Result<Vec<String>> {
    if let Some(unknown) = scopes.iter().find(|scope| Scopes::parse(scope).is_none()) {
        let all: Vec<&str> = Scope::ALL.iter().map(|scope| scope.name()).collect();
        let words = format!("--scopes: unknown scope {unknown:?}; the scopes are {}", all.join(", "));
        return Err(exit::with(Status::Wrong, words));
    }
    Ok(scopes)
}

/// A key to create.
struct NewKey {
    scopes: Vec<String>,
    prefixes: Vec<String>,
    account: Option<String>,
    expires_in_s: Option<u64>,
    note: String,
}

impl NewKey {
    fn body(&self) -> Value {
        json!({
            "scopes": self.scopes,
            "prefixes": self.prefixes,
            "account": self.account,
            "expires_in_s": self.expires_in_s,
            "note": self.note,
        })
    }

    /// Generates the key's secret and returns it with the request that creates the key.
    fn generate(&self, now: Millis) -> Result<(Credential, CreateKey)> {
        let names = self.scopes.join(",");
        let scopes = Scopes::parse(&names).with_context(|| format!("--scopes {names} includes an unknown scope"))?;
        let credential = random_credential();
        let request = CreateKey {
            id: credential.id,
            secret: credential.hash(),
            scopes,
            prefixes: self.prefixes.clone(),
            account: self.account.clone(),
            expires: self.expires_in_s.map(|seconds| now.plus(seconds.saturating_mul(1_000))),
            note: self.note.clone(),
            request: None,
        };
        Ok((credential, request))
    }

    /// Creates the key in a stopped server's data directory, so that the server can start on a public address.
    fn create_offline(&self, data: &Path) -> Result<Value> {
        if serve::data::is_member(data) {
            return self.queue_for_next_start(data);
        }
        let flags = [("data".to_owned(), data.display().to_string())].into();
        let config = serve::config(&serve::settings(None, &flags)?)?;
        let runtime = tokio::runtime::Runtime::new().context("cannot start the runtime")?;
        runtime.block_on(async {
            let node = serve::open(config, data).await?;
            let handle = node.handle();
            let (credential, request) = self.generate(handle.wall())?;
            let answer = handle.control(Operation::CreateKey(request)).await;
            serve::stop(node).await?;
            describe(&credential, answer.context("cannot create the key")?.result?)
        })
    }

    /// Stores a request for the key, which the node proposes after its next start. A cluster member cannot change the
    /// keys without a majority.
    fn queue_for_next_start(&self, data: &Path) -> Result<Value> {
        if self.account.is_some() || !self.scopes.iter().any(|scope| scope == Scope::Admin.name()) {
            let advice =
                "only an admin key without an account can be created there. For others, give the URL of a running node";
            return Err(exit::with(
                Status::Wrong,
                format!("{} is a cluster member's directory: {advice}", data.display()),
            ));
        }
        if serve::data::in_use(data)? {
            return Err(exit::with(Status::Later, format!("{} is in use. Stop its server first", data.display())));
        }
        let at = SystemClock::new().wall();
        let (credential, request) = self.generate(at)?;
        // A trial run rejects now what the cluster would reject later.
        let outcome = Machine::new().apply(&Command { at, operation: Operation::CreateKey(request.clone()) }).result?;
        pending_keys::add(&OsDisk::private_in(data), data, request)?;
        eprintln!("highwater: the key works on every node once this node has started and reaches a majority");
        describe(&credential, outcome)
    }
}

/// A new key, as the server would describe it.
fn describe(credential: &Credential, outcome: Outcome) -> Result<Value> {
    let Outcome::Key(key) = outcome else { bail!("unexpected result while creating the key") };
    let secret = credential.clone().with_id(key.id).reveal();
    Ok(json!(Key { key: Some(secret), ..highwater_http::describe_key(&key, key.created) }))
}

fn create(new: &NewKey, target: &Target, nodes: &Nodes) -> Result<()> {
    let mut random = SystemRandom;
    let request_id = format!("cli-{:016x}{:016x}", random.next_u64(), random.next_u64());
    let server = Server::new(target)?.with_nodes(nodes);
    let created = server.request(Verb::Post, "/v1/keys", Some(&request_id), Some(&new.body()))?;
    show(&created, target.json)
}

/// Prints a new key alone on standard output, so that a script can keep it.
fn show(created: &Value, json: bool) -> Result<()> {
    if json {
        return output::json(created);
    }
    let created: Key = response::parse(created)?;
    println!("{}", text(&created.key));
    eprintln!(
        "highwater: the key {} may {} {}; it is shown only once",
        text(&created.id),
        joined(&created.scopes, "nothing"),
        describe_paths(&created)
    );
    Ok(())
}

/// Prints an SQS credential as the environment variables that AWS SDKs read.
fn show_sqs(key: &Value, json: bool) -> Result<()> {
    if json {
        return output::json(key);
    }
    let key: Key = response::parse(key)?;
    println!("AWS_ACCESS_KEY_ID={}", text(&key.sqs_access_key_id));
    println!("AWS_SECRET_ACCESS_KEY={}", text(&key.sqs_secret_access_key));
    eprintln!(
        "highwater: this replaces any earlier SQS credential of the key {}; the secret is shown only once",
        text(&key.id)
    );
    Ok(())
}

/// Describes the paths that a key covers.
fn describe_paths(key: &Key) -> String {
    let prefixes = joined(&key.prefixes, "");
    let below = if prefixes.is_empty() { "everywhere".to_owned() } else { format!("at and below {prefixes}") };
    match &key.account {
        Some(account) if prefixes.is_empty() => format!("in the buckets of the account {account}"),
        Some(account) => format!("{below}, within the buckets of the account {account}"),
        None => below,
    }
}

fn list(target: &Target, nodes: &Nodes) -> Result<()> {
    let answer = Server::new(target)?.with_nodes(nodes).get("/v1/keys")?;
    if target.json {
        return output::json(&answer);
    }
    let row = |key: &Key| {
        let note = text(&key.note);
        vec![
            text(&key.id),
            text(&key.state),
            joined(&key.scopes, "-"),
            joined(&key.prefixes, if key.account.is_none() { "everywhere" } else { "its buckets" }),
            text(&key.account),
            key.expires_ms.map_or_else(|| "never".to_owned(), output::time),
            text(&key.sqs_access_key_id),
            note,
        ]
    };
    let rows: Vec<_> = response::parse::<Keys>(&answer)?.keys.iter().map(row).collect();
    columns(&["ID", "STATE", "SCOPES", "PREFIXES", "ACCOUNT", "EXPIRES", "SQS ACCESS KEY", "NOTE"], &rows)
}

fn print_change(key: &Value, what: &str, json: bool) -> Result<()> {
    if json {
        return output::json(key);
    }
    let key: Key = response::parse(key)?;
    let end = key.expires_ms.map_or(String::new(), |ms| format!(" (expires: {})", output::time(ms)));
    println!("the key {} {what}{end}", text(&key.id));
    Ok(())
}

/// The longest lifetime of an expiring key.
const SECONDS_MAX: u64 = 100 * 366 * 86_400;

/// A length of time, such as `90d`.
fn seconds(text: &str) -> Result<u64> {
    match values::duration(text, values::SECONDS).map_err(|why| anyhow::anyhow!("{text:?}: {why}"))? {
        0 => bail!("{text:?} would expire immediately; to disable a key now, revoke it"),
        seconds if seconds > SECONDS_MAX => bail!("{text:?} is longer than a hundred years; omit the expiry instead"),
        seconds => Ok(seconds),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_key_is_reduced_to_its_id() {
        let id = "zd3abwxj9peg";
        for text in [id.to_owned(), format!("hw_{id}"), format!("hw_{id}_ymdj90y9tdxkfj6f37prqhjn")] {
            assert_eq!(id_of(&text), id, "{text}");
        }
    }

    #[test]
    fn lengths_of_time_are_a_number_and_a_unit() {
        let parsed: Vec<_> = ["90d", "12h", "30m", "45s"].map(|text| seconds(text).ok()).into();
        assert_eq!(parsed, [Some(7_776_000), Some(43_200), Some(1_800), Some(45)]);
        for wrong in
            ["", "d", "5", "5é", "-1d", "1.5s", "99999999999999999999s", "18446744073709551615d", "0s", "99999999d"]
        {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
    }
}
