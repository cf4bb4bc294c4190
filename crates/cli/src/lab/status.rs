//! `highwater lab status`, and the probes behind it.

use super::control::{State, States};
use super::layout::{Node, loopback};
use crate::manage::arguments::Target;
use crate::manage::{Server, columns, text};
use crate::{cluster, health, output};
use anyhow::Result;
use serde_json::{Value, json};

/// Whether a node is ready; `None` if it does not respond.
pub fn readiness(node: &Node) -> Option<bool> {
    let url = format!("http://{}", loopback(node.http_port));
    health::get_ready(&health::client(&url).ok()?, &url).ok().map(|(status, _)| status == 200)
}

pub fn server(node: &Node) -> Result<Server> {
    Server::new(&Target { url: node.url(), key: None, json: false })
}

pub fn print(states: &States, json: bool) -> Result<()> {
    let probe = |node, state| matches!(state, State::Running | State::Cut).then(|| readiness(node)).flatten();
    let probed = Vec::from_iter(states.iter().map(|(node, state)| (node, *state, probe(node, *state))));
    // Prefer a node that is not cut off and is ready: it is in the majority, which has the current state.
    let responding = probed.iter().filter(|(_, _, ready)| ready.is_some());
    let best = responding.max_by_key(|(_, state, ready)| (*state == State::Running, *ready));
    let view = best.map(|(node, ..)| server(node)?.get(cluster::status::PATH)).transpose();
    if let Err(error) = &view {
        eprintln!("groups and spools are unknown: {error:#}");
    }
    let mut view = view.ok().flatten().unwrap_or_default();
    view["nodes"] = Value::from_iter(probed.iter().map(
        |(node, state, ready)| json!({ "id": node.id, "url": node.url(), "state": state, "ready": *ready == Some(true) }),
    ));
    let tables = [
        ("nodes", ["id", "url", "state", "ready"]),
        ("groups", ["id", "leader", "voters", "commit"]),
        ("spools", ["name", "primary", "epoch", "copies"]),
    ];
    let rows = |name: &str| view[name].as_array().into_iter().flatten();
    if json {
        let pick = |row: &Value, fields: [&str; 4]| Value::from_iter(fields.map(|field| (field, row[field].clone())));
        let tables = tables.map(|(name, fields)| (name, Value::from_iter(rows(name).map(|row| pick(row, fields)))));
        return output::json(&Value::from_iter(tables));
    }
    for (name, fields) in tables.into_iter().filter(|(name, _)| rows(name).next().is_some()) {
        println!("{name}:");
        columns(&fields, &Vec::from_iter(rows(name).map(|row| fields.map(|field| text(&row[field])).to_vec())))?;
        println!();
    }
    Ok(())
}
