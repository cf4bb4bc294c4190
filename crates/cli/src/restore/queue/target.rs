//! Creates the queue that `--into` names, with the original's settings.

use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, segment};
use crate::restore::arguments::RestoreArguments;
use anyhow::{Context as _, Result};
use highwater_client::Verb;
use highwater_http::queue_restore::{SqsQueue, show_queue};
use highwater_node::backup::RestoredQueue;
use serde_json::{Map, Value, json};

/// The settings that name something which the target server may lack, in the order in which they are given up.
const OMISSIONS: [&[&str]; 3] = [&["deadLetter"], &["spool"], &["deadLetter", "spool"]];

/// The settings of the queue in the backup.
pub(super) struct Original {
    settings: Map<String, Value>,
    /// The limits that its own messages exceed. A new queue gets them after the messages.
    exceeded: Vec<&'static str>,
    is_paused: bool,
    sqs: SqsQueue,
}

impl Original {
    pub fn of(queue: &RestoredQueue) -> Self {
        let description = &queue.inspected.description;
        let mut settings =
            json!(show_queue(queue.spool.clone(), description.clone())).as_object().cloned().unwrap_or_default();
        settings.retain(|name, _| !["name", "paused", "stats"].contains(&name.as_str()));
        let exceeded = description.limits().filter(|limit| limit.used > limit.limit).map(|limit| limit.name).collect();
        let sqs = SqsQueue::new(&description.settings.sqs, queue.inspected.tags.clone());
        Self { settings, exceeded, is_paused: description.paused, sqs }
    }

    pub fn to_json(&self) -> Value {
        let mut all = json!(self.settings);
        all["paused"] = self.is_paused.into();
        all["sqs"] = json!(self.sqs);
        all
    }

    /// The settings that have a value, of those whose names are `wanted`.
    fn select(&self, wanted: impl Fn(&str) -> bool) -> Value {
        let settings = self.settings.iter().filter(|(name, value)| !value.is_null() && wanted(name));
        Map::from_iter(settings.map(|(name, value)| (name.clone(), value.clone()))).into()
    }

    /// The names of the settings in which a described queue differs.
    fn differences(&self, other: &Value) -> Vec<String> {
        self.settings.iter().filter(|(name, value)| other[name] != **value).map(|(name, _)| name.clone()).collect()
    }
}

/// A queue on a running server.
pub(super) struct TargetQueue<'a> {
    server: Server,
    name: &'a str,
    account: Option<&'a str>,
}

impl<'a> TargetQueue<'a> {
    pub fn new(name: &'a str, arguments: &'a RestoreArguments) -> Result<Self> {
        let server = Server::new(&Target { url: arguments.url.clone(), key: None, json: false })?;
        Ok(Self { server, name, account: arguments.account.as_deref() })
    }

    fn path(&self, rest: &str) -> String {
        let account = self.account.map_or(String::new(), |account| format!("?account={}", segment(account)));
        format!("/v1/queues/{}{rest}{account}", segment(self.name))
    }

    pub fn post(&self, rest: &str, body: &Value) -> Result<Value> {
        self.server.change(Verb::Post, &self.path(rest), body)
    }

    /// Creates the queue if it is missing, and returns whether it was. An existing queue keeps its own settings.
    pub fn prepare(&self, original: &Original) -> Result<bool> {
        match self.server.get(&self.path("")) {
            Err(error) if exit::is(&error, Status::NotFound) => self.create(original)?,
            found => return found.map(|_| false),
        }
        // Before any message arrives, which a worker could take.
        if original.is_paused {
            let advice =
                || format!("{} was created, but not paused; pause it before you repeat the command", self.name);
            self.post("/pause", &json!({})).with_context(advice)?;
        }
        if original.sqs != SqsQueue::default()
            && let Err(error) = self.server.change(Verb::Put, &self.path("/sqs"), &json!(original.sqs))
        {
            eprintln!("highwater: the SQS attributes and tags of {} are not restored: {error:#}", self.name);
        }
        Ok(true)
    }

    fn create(&self, original: &Original) -> Result<()> {
        let put = |omitted: &[&str]| {
            let settings = original.select(|name| !omitted.contains(&name) && !original.exceeded.contains(&name));
            self.server.change(Verb::Put, &self.path(""), &settings).map(drop)
        };
        let mut created = put(&[]);
        for omitted in OMISSIONS {
            if created.as_ref().is_err_and(|error| !exit::is(error, Status::Later)) {
                created = put(omitted);
            }
        }
        created
    }

    /// Sets the limits that had to wait. Returns the names of the settings that differ from the original's.
    pub fn finish(&self, original: &Original, is_new: bool) -> Result<Vec<String>> {
        if is_new && !original.exceeded.is_empty() {
            self.server.change(
                Verb::Patch,
                &self.path(""),
                &original.select(|name| original.exceeded.contains(&name)),
            )?;
        }
        let described = self.server.get(&self.path(""))?;
        let mut differences = original.differences(&described);
        differences.extend((described["paused"] != original.is_paused).then(|| "paused".to_owned()));
        Ok(differences)
    }
}
