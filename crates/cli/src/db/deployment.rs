//! `highwater db deployment`: shows or changes the name that a capture needs to claim a URL.

use super::failure::failure;
use super::{capture, list};
use crate::exit::{self};
use crate::manage::text;
use crate::output;
use anyhow::Result;
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_protect::ownership::record_at;
use highwater_sqlite::capture::{Options, WriterRecord};
use serde_json::json;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// The URL of a database, or of a protected directory
    url: String,
    /// The new name, which every later start needs as --deployment
    #[arg(value_parser = capture::deployment_name)]
    name: Option<String>,
    /// Remove the name, so that every start takes over
    #[arg(long, conflicts_with = "name")]
    clear: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub fn run(arguments: &Arguments, nodes: Option<Nodes>) -> Result<()> {
    let Arguments { url, name, clear, json } = arguments;
    super::holder::of(url, None).contact()?;
    let stream = record_at(url, &Options { nodes: nodes.clone(), ..Options::default() }).map_err(failure)?;
    let mut record = stream.read().map_err(exit::of)?;
    // A name at a mistyped URL would guard nothing.
    if record == WriterRecord::default() {
        let below = list::below(url, nodes)?;
        if !below.is_database && below.databases.is_empty() {
            return Err(exit::coded(Code::NotFound, format!("nothing is protected at {url}")));
        }
    }
    if (name.is_some() || *clear) && record.deployment != *name {
        record = stream.update(|record| record.deployment.clone_from(name)).map_err(exit::of)?;
    }
    if *json {
        return output::json(&json!({ "url": url, "deployment": record.deployment, "host": record.host }));
    }
    output::table(&[("deployment", text(&record.deployment)), ("last start on", text(&record.host))])
}
