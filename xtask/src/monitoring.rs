//! Checks the shipped alert rules and dashboard with `promtool`.

use crate::interop::target;
use crate::process::{root, run};
use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use std::fs;

pub fn check() -> Result<()> {
    run("promtool", &["test", "rules", "packaging/monitoring/alerts.test.yml"])?;

    // promtool parses queries only in rules, so each of the dashboard's becomes one.
    let dashboard: Value = serde_json::from_slice(&fs::read(root().join("packaging/monitoring/dashboard.json"))?)?;
    let mut rules = Vec::new();
    for panel in dashboard["panels"].as_array().context("the dashboard has no panels")? {
        for target in panel["targets"].as_array().context("a panel has no queries")? {
            let query = target["expr"].as_str().context("a query has no expression")?;
            rules.push(
                json!({ "record": format!("query{}", rules.len()), "expr": query.replace("$__rate_interval", "1m") }),
            );
        }
    }
    let path = target().join("dashboard-queries.json");
    fs::write(&path, json!({ "groups": [{ "name": "dashboard", "rules": rules }] }).to_string())?;
    run("promtool", &["check", "rules", &path.to_string_lossy()])
}
