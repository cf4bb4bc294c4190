//! The `highwater cluster` commands that change addresses and settings.

use super::arguments::Addresses;
use super::status;
use crate::exit::{self, Status};
use crate::manage::Server;
use crate::{output, response, serve, values};
use anyhow::{Context as _, Result};
use highwater_api::admin::SingleCopyAccepted;
use highwater_client::Verb;
use highwater_disk::OsDisk;
use highwater_node::data_dir::member;
use serde_json::{Value, json};
use std::path::Path;

/// Makes a change whose response is the cluster's status, and prints that.
pub fn change(server: &Server, path: &str, body: &Value, json: bool) -> Result<()> {
    let response = server.change(Verb::Post, path, body)?;
    status::print(&serde_json::from_value(response).context("the response is not a cluster status")?, json)
}

pub fn set_address_in(data: &Path, addresses: &Addresses, peers: &[(u64, String)], json: bool) -> Result<()> {
    if serve::data::in_use(data)? {
        return Err(exit::with(
            Status::Later,
            format!("{} is in use. Stop its server, or omit --data", data.display()),
        ));
    }
    let address = &addresses.peer_address;
    let listen = addresses.peer_listen.as_ref().unwrap_or(&addresses.peer_address);
    let id = member::set_addresses(&OsDisk::private_in(data), data, address, listen, peers)?;
    if json {
        return output::json(&json!({ "node_id": id, "peer_address": address }));
    }
    println!("Node {id} is at {address}. The cluster learns that when you start it.");
    Ok(())
}

pub fn set_replace_after(server: &Server, delay: &str, json: bool) -> Result<()> {
    let invalid = |why| exit::with(Status::Wrong, format!("{delay:?}: {why}, or `never`"));
    let seconds =
        if delay == "never" { None } else { Some(values::duration(delay, values::SECONDS).map_err(invalid)?) };
    change(server, "/v1/admin/cluster/replace-after", &json!({ "seconds": seconds }), json)
}

pub fn accept_single_copy(server: &Server, json: bool) -> Result<()> {
    let response = server.change(Verb::Post, "/v1/admin/cluster/accept-single-copy", &json!({}))?;
    if json {
        return output::json(&response);
    }
    println!(
        "Spools that now confirm writes with one copy: {}. Each gets its numSync back when it has enough copies.",
        response::parse::<SingleCopyAccepted>(&response)?.spools
    );
    Ok(())
}
