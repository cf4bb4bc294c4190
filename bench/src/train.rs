//! The workloads of profile-guided optimization. The compiler optimizes for size whatever they do not reach.

use crate::application::Application;
use crate::daemon::{STOPS_CLEANLY, block_on};
use crate::load::{self, Load};
use crate::nodes::{Nodes, PREFIX, Retry, Setup};
use crate::repositories::replicated;
use crate::subject::request;
use crate::{appends, cluster, large, queues, reads};
use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// For workloads that move many bytes, whose loops would otherwise dominate the profile.
const BRIEFLY: Duration = Duration::from_millis(300);

pub fn run(build: &Path) -> Result<()> {
    STOPS_CLEANLY.store(true, Ordering::Relaxed);
    let folder = tempfile::tempdir()?;
    let setup = Setup { binary: &build.join("highwater"), directory: folder.path(), duration: Duration::from_secs(2) };
    for count in [1, 3] {
        eprintln!("streams, queues and databases in a cluster of {count} …");
        let nodes = Nodes::start(setup, count)?;
        use_streams(setup, &nodes)?;
        use_queues(setup, &nodes)?;
        use_databases(&build.join("libhighwater_sqlite.so"), &nodes)?;
        append_json_with_key(setup, &nodes)?;
    }
    eprintln!("SQS, the PDS, snapshots and restores …");
    queues::sqs::highwater(setup, true)?;
    replicated::throughput(setup)?;
    large::measure(Setup { duration: BRIEFLY, ..setup }, 50).map(drop)
}

fn use_streams(setup: Setup, nodes: &Nodes) -> Result<()> {
    let subject = nodes.subject(0);
    let spread = cluster::appends(&subject, 256, 256)?.into_iter().map(Retry).collect();
    load::drive(&nodes.addresses(), spread, setup.timed())?;
    let many = Load { writers: 64, streams: 64, ..Load::default() };
    for load in [Load::default(), Load { streams: 1, ..many }, Load { keyed: true, ..many }] {
        appends::run(&subject, &load, setup.duration)?;
    }
    appends::run(&subject, &Load { bytes: 16 << 10, ..many }, BRIEFLY)?;
    reads::catch_up(&subject, 1, BRIEFLY)?;
    reads::tail(&subject, 64, BRIEFLY)?;
    reads::fan_out(&subject, 100, setup.duration).map(drop)
}

fn use_queues(setup: Setup, nodes: &Nodes) -> Result<()> {
    queues::create(nodes)?;
    let addresses = nodes.addresses();
    load::drive(&addresses, queues::workers(Some(queues::send())), setup.timed())?;
    load::drive(&addresses, vec![Retry(queues::send()); 64], setup.timed())?;
    load::drive(&addresses, vec![Retry(queues::batch(256))], load::Until::Elapsed(BRIEFLY)).map(drop)
}

fn use_databases(extension: &Path, nodes: &Nodes) -> Result<()> {
    for (databases, commits, is_durable) in [(1, 30_000, false), (16, 500, true)] {
        let url = format!("http://{}{PREFIX}/db{databases}", nodes.all[0].address);
        Application::start(&[], databases, Some((extension, &url)))?.commit(commits, is_durable)?;
    }
    Ok(())
}

/// Afterwards, every request needs a key.
fn append_json_with_key(setup: Setup, nodes: &Nodes) -> Result<()> {
    const JSON: &str = "Content-Type: application/json\r\n";
    let subject = nodes.subject(0);
    block_on(subject.create("json", 1, "application/json"))?;
    let created: Value = nodes.json(0, &request("POST", "/v1/keys", JSON, br#"{"scopes":["admin"]}"#))?;
    let headers = format!("{JSON}Authorization: Bearer {}\r\n", created["key"].as_str().context("no key")?);
    let body = json!([{ "order": 17, "paid": true, "items": ["tea", "cups"] }]).to_string();
    let append = Retry(request("POST", &subject.path("json0"), &headers, body.as_bytes()));
    load::drive(&nodes.addresses(), vec![append; 64], setup.timed()).map(drop)
}
