//! Copies a queue's messages out of a temporary restore.

use super::arguments::RestoreArguments;
use super::staged::Staged;
use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, segment};
use crate::output;
use anyhow::Result;
use highwater_client::Verb;
use serde_json::{Map, Value, json};
use std::io::Write;
use std::time::{Duration, Instant, SystemTime};

/// How long the restored spool may take to elect its primary.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit on the messages of one batch. Their JSON is never smaller than they are.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The settings that a new queue takes over. The spool and the dead-letter queue may not exist on its server.
const SETTINGS: &str = "ordered leaseSeconds retentionSeconds delaySeconds maxAttempts dedupWindowSeconds retryDelay maxMessages maxBytes deadLetterExpired \
    maxInFlight maxInFlightPerGroup maxDeliveriesPerSecond";

struct Queue<'a> {
    server: Server,
    name: &'a str,
    account: Option<&'a str>,
}

impl<'a> Queue<'a> {
    fn new(url: &str, key: Option<String>, name: &'a str, arguments: &'a RestoreArguments) -> Result<Self> {
        let server = Server::new(&Target { url: url.to_owned(), key, json: false })?;
        Ok(Self { server, name, account: arguments.account.as_deref() })
    }

    /// Also returns its description.
    fn restored(staged: &Staged, name: &'a str, arguments: &'a RestoreArguments) -> Result<(Self, Value)> {
        let queue = Self::new(&staged.url, Some(staged.key.clone()), name, arguments)?;
        queue.server.change(Verb::Post, "/v1/admin/cluster/accept-single-copy", &json!({}))?;
        let started = Instant::now();
        loop {
            match queue.server.get(&queue.path("")) {
                Err(error) if exit::is(&error, Status::Later) && started.elapsed() < START_TIMEOUT => {
                    std::thread::sleep(Duration::from_millis(100));
                }
                described => return Ok((queue, described?)),
            }
        }
    }

    fn path(&self, rest: &str) -> String {
        let separator = if rest.contains('?') { '&' } else { '?' };
        let account = self.account.map_or(String::new(), |account| format!("{separator}account={}", segment(account)));
        format!("/v1/queues/{}{rest}{account}", segment(self.name))
    }

    fn for_each_page(&self, each: &mut dyn FnMut(&[Value]) -> Result<()>) -> Result<()> {
        let mut cursor = Some("0".to_owned());
        while let Some(from) = cursor {
            let page = self.server.get(&self.path(&format!("/messages?cursor={from}")))?;
            each(page["messages"].as_array().map_or(&[], Vec::as_slice))?;
            cursor = page["cursor"].as_str().map(str::to_owned);
        }
        Ok(())
    }
}

fn pick(object: &Value, names: &str) -> Value {
    let fields = names.split(' ').map(|name| (name.to_owned(), object[name].clone()));
    Map::from_iter(fields.filter(|(_, value)| !value.is_null())).into()
}

/// Writes every message as a line of JSON.
pub(super) fn write(staged: &Staged, name: &str, arguments: &RestoreArguments, out: &mut dyn Write) -> Result<()> {
    let (queue, _) = Queue::restored(staged, name, arguments)?;
    queue.for_each_page(&mut |messages| {
        let lines: String = messages.iter().map(|message| format!("{message}\n")).collect();
        Ok(out.write_all(lines.as_bytes())?)
    })
}

fn delay_seconds(message: &Value) -> u64 {
    let due = message["dueAt"].as_str().and_then(|text| humantime::parse_rfc3339(text).ok());
    due.and_then(|due| due.duration_since(SystemTime::now()).ok()).map_or(0, |left| left.as_secs() + 1)
}

/// Sends all but the dead letters to another queue. Each has an origin, so that a repeated command adds none twice.
pub(super) fn copy(
    staged: &Staged,
    (name, into): (&str, &str),
    backup_ms: u64,
    arguments: &RestoreArguments,
) -> Result<()> {
    let (source, described) = Queue::restored(staged, name, arguments)?;
    let target = Queue::new(&arguments.url, None, into, arguments)?;
    match target.server.get(&target.path("")) {
        Err(error) if exit::is(&error, Status::NotFound) => {
            target.server.change(Verb::Put, &target.path(""), &pick(&described, SETTINGS))?
        }
        found => found?,
    };
    let origin = format!("restore-{backup_ms}-{:.16}", blake3::hash(name.as_bytes()).to_hex().as_str());
    let (mut sent, mut duplicates, mut skipped) = (0, 0, 0);
    source.for_each_page(&mut |page| {
        let mut messages = Vec::new();
        for stored in page {
            if stored["state"] == "dead" {
                skipped += 1;
                continue;
            }
            let mut message = pick(stored, "body encoding attributes group priority");
            message["delaySeconds"] = delay_seconds(stored).into();
            message["origin"] = json!({ "source": origin, "sequence": [stored["sequence"], 0] });
            messages.push(message);
        }
        let largest = messages.iter().map(|message| message.to_string().len()).fold(1, usize::max);
        for batch in messages.chunks((BATCH_BYTES_MAX / largest).max(1)) {
            let response =
                target.server.change(Verb::Post, &target.path("/messages/batch"), &json!({ "messages": batch }))?;
            let known = response["ids"].as_array().into_iter().flatten().filter(|id| *id == "0").count();
            duplicates += known;
            sent += batch.len() - known;
        }
        Ok(())
    })?;
    if arguments.json {
        output::json(&json!({ "sent": sent, "duplicates": duplicates, "skipped": skipped }))?;
    } else {
        println!("{sent} messages sent to {into}; an earlier run had sent {duplicates}");
    }
    if skipped > 0 {
        let text =
            format!("{skipped} dead letters were not sent, since they would run again; --to FILE writes them too");
        return Err(exit::with(Status::Partly, text));
    }
    Ok(())
}
