//! Prints queue and spool responses as tables.

use crate::{manage, output};
use anyhow::Result;
use highwater_api::messages::{Encoding, Message, Schedule, Schedules};
use highwater_api::queues::{LimitUse, ListedQueue, Tasks};
use highwater_api::spools::{Spool, Spools};
use highwater_client::queue::{self, Body};
use serde::{Deserialize as _, Serialize};
use serde_json::Value;

const CELL_CHARS_MAX: usize = 200;

fn cell(value: &impl Serialize) -> String {
    let text = manage::text(value);
    match text.char_indices().nth(CELL_CHARS_MAX) {
        Some((end, _)) => format!("{}... (see --json)", &text[..end]),
        None => text,
    }
}

/// The fields of an object, then those of its `stats` and the use of its limits. Other lists are left out.
pub fn fields(value: &Value, json: bool) -> Result<()> {
    if json {
        return output::json(value);
    }
    let all = [value, &value["stats"]].into_iter().filter_map(Value::as_object).flatten();
    let shown = all.filter(|(name, value)| *name != "stats" && !value.is_array());
    let mut rows = Vec::from_iter(shown.map(|(name, value)| (name.as_str(), cell(value))));
    for LimitUse { name, used, limit, reached } in Vec::deserialize(&value["stats"]["limits"]).unwrap_or_default() {
        rows.push(("limit", format!("{name}: {used} of {limit}{}", if reached { ", reached" } else { "" })));
    }
    output::table(&rows)
}

/// A heading, and the function that gives each row's cell.
type Column<T> = (&'static str, fn(&T) -> String);

fn table<T>(items: &[T], columns: &[Column<T>]) -> Result<()> {
    let row = |item| columns.iter().map(|(_, cell)| cell(item)).collect();
    let heading = Vec::from_iter(columns.iter().map(|(heading, _)| *heading));
    manage::columns(&heading, &Vec::from_iter(items.iter().map(row)))
}

pub fn queues(queues: Vec<ListedQueue>) -> Result<()> {
    let heading = ["name", "spool", "ready", "delayed", "leased", "dead", "bytes", "paused"];
    let row = |queue| match queue {
        ListedQueue::Available(queue) => {
            let stats = queue.stats;
            let counts = [stats.ready, stats.delayed, stats.leased, stats.dead, stats.bytes];
            [queue.name, queue.spool].into_iter().chain(counts.iter().map(cell)).chain([cell(&queue.paused)]).collect()
        }
        ListedQueue::Unavailable(queue) => {
            let mut row = vec![queue.name, queue.spool];
            row.resize(heading.len(), "-".to_owned());
            row
        }
    };
    manage::columns(&heading, &Vec::from_iter(queues.into_iter().map(row)))
}

pub fn received(messages: &[queue::Message]) -> Result<()> {
    fn body(message: &queue::Message) -> (Encoding, &String) {
        match &message.body {
            Body::Text(text) => (Encoding::Text, text),
            Body::Base64(text) => (Encoding::Base64, text),
        }
    }
    let mut columns: Vec<Column<queue::Message>> =
        vec![("id", |row| cell(&row.id)), ("attempts", |row| cell(&row.attempts)), ("lease", |row| cell(&row.lease))];
    if messages.iter().any(|message| body(message).0 == Encoding::Base64) {
        columns.push(("encoding", |row| cell(&body(row).0)));
    }
    columns.push(("body", |row| cell(body(row).1)));
    table(messages, &columns)
}

pub fn messages(messages: &[Message]) -> Result<()> {
    let mut columns: Vec<Column<Message>> = vec![
        ("id", |row| cell(&row.id)),
        ("state", |row| cell(&row.state)),
        ("attempts", |row| cell(&row.attempts)),
        ("sentAt", |row| cell(&row.sent_at)),
    ];
    if messages.iter().any(|message| message.source_queue.is_some()) {
        columns.push(("sourceQueue", |row| cell(&row.source_queue)));
        columns.push(("sourceAttempts", |row| cell(&row.source_attempts)));
    }
    columns.push(("reason", |row| cell(&row.reason)));
    if messages.iter().any(|message| message.encoding == Encoding::Base64) {
        columns.push(("encoding", |row| cell(&row.encoding)));
    }
    columns.push(("body", |row| cell(&row.body)));
    table(messages, &columns)
}

pub fn schedules(Schedules { schedules }: Schedules) -> Result<()> {
    let mut columns: Vec<Column<Schedule>> = vec![
        ("name", |row| cell(&row.name)),
        ("cron", |row| cell(&row.cron)),
        ("timeZone", |row| cell(&row.time_zone)),
        ("nextAt", |row| cell(&row.next_at)),
        ("lastAt", |row| cell(&row.last_at)),
    ];
    if schedules.iter().any(|schedule| schedule.encoding == Encoding::Base64) {
        columns.push(("encoding", |row| cell(&row.encoding)));
    }
    columns.push(("body", |row| cell(&row.body)));
    table(&schedules, &columns)
}

pub fn tasks(Tasks { tasks }: Tasks) -> Result<()> {
    table(
        &tasks,
        &[
            ("id", |row| cell(&row.id)),
            ("kind", |row| cell(&row.kind)),
            ("state", |row| cell(&row.state)),
            ("to", |row| cell(&row.to)),
            ("moved", |row| cell(&row.moved)),
            ("total", |row| cell(&row.total)),
            ("reason", |row| cell(&row.reason)),
        ],
    )
}

pub fn spools(Spools { spools }: Spools) -> Result<()> {
    table(
        &spools,
        &[
            ("name", |row| cell(&row.name)),
            ("numReplicas", |row| cell(&row.num_replicas)),
            ("numSync", |row| cell(&row.num_sync)),
            ("state", |row| cell(&row.state)),
            ("writable", |row| cell(&row.writable)),
            ("primary", |row| cell(&row.primary)),
            ("epoch", |row| cell(&row.epoch)),
        ],
    )
}

/// The lists that [`fields`] leaves out of a spool.
pub fn copies_and_history(spool: &Spool) -> Result<()> {
    println!();
    table(
        &spool.copies,
        &[
            ("node", |row| cell(&row.node)),
            ("role", |row| cell(&row.role)),
            ("state", |row| cell(&row.state)),
            ("lag", |row| cell(&row.lag)),
        ],
    )?;
    println!();
    table(
        &spool.history,
        &[
            ("epoch", |row| cell(&row.epoch)),
            ("primary", |row| cell(&row.primary)),
            ("at", |row| cell(&row.at)),
            ("possibleLoss", |row| cell(&row.possible_loss)),
        ],
    )
}
