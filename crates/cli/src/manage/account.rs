//! `highwater account`: creates, changes, lists and deletes accounts (tenants, not PDS accounts), and shows their
//! usage.

use super::arguments::AccountCommand;
use super::{Server, columns, joined, segment, text};
use crate::{output, response};
use anyhow::Result;
use highwater_api::access::{Account, Accounts};
use highwater_api::usage::{ResourceUsage, Usage};
use highwater_client::{Nodes, Verb};
use serde_json::{Value, json};

/// Runs one command.
pub fn run(command: AccountCommand, nodes: &Nodes) -> Result<()> {
    match command {
        AccountCommand::Create { name, plan, bucket, target } => {
            let body = json!({ "name": name, "plan": plan, "buckets": bucket });
            print_account(
                &Server::new(&target)?.with_nodes(nodes).change(Verb::Post, "/v1/accounts", &body)?,
                target.json,
            )
        }
        AccountCommand::Set { name, plan, bucket, no_buckets, revoked, active, target } => {
            let mut body = json!({});
            if let Some(plan) = plan {
                body["plan"] = plan.into();
            }
            if !bucket.is_empty() || no_buckets {
                body["buckets"] = bucket.into();
            }
            if revoked || active {
                body["revoked"] = revoked.into();
            }
            let path = format!("/v1/accounts/{}", segment(&name));
            print_account(&Server::new(&target)?.with_nodes(nodes).change(Verb::Patch, &path, &body)?, target.json)
        }
        AccountCommand::Delete { name, target } => {
            let path = format!("/v1/accounts/{}", segment(&name));
            let account = Server::new(&target)?.with_nodes(nodes).request(Verb::Delete, &path, None, None)?;
            if target.json {
                return output::json(&account);
            }
            println!("the account {} is deleted", response::parse::<Account>(&account)?.name);
            Ok(())
        }
        AccountCommand::Usage { name, target } => {
            let usage =
                Server::new(&target)?.with_nodes(nodes).get(&format!("/v1/usage?account={}", segment(&name)))?;
            if target.json {
                return output::json(&usage);
            }
            let row = |resource: &ResourceUsage| {
                let limit = resource.limit.map_or_else(|| "none".to_owned(), |limit| limit.to_string());
                vec![text(&resource.name), text(&resource.used), limit]
            };
            let Usage { resources, rates, .. } = response::parse(&usage)?;
            let mut rows: Vec<_> = resources.iter().map(row).collect();
            rows.extend(rates.iter().map(|rate| vec![text(&rate.name), text(&rate.used), text(&rate.limit)]));
            columns(&["RESOURCE", "USED", "LIMIT"], &rows)
        }
        AccountCommand::List { target } => {
            let answer = Server::new(&target)?.with_nodes(nodes).get("/v1/accounts")?;
            if target.json {
                return output::json(&answer);
            }
            let row = |account: &Account| {
                let (name, plan, state) = (text(&account.name), text(&account.plan), text(&account.state));
                vec![name, plan, state, output::bytes(account.stored_bytes), joined(&account.buckets, "-")]
            };
            let rows: Vec<_> = response::parse::<Accounts>(&answer)?.accounts.iter().map(row).collect();
            columns(&["NAME", "PLAN", "STATE", "STORED", "BUCKETS"], &rows)
        }
    }
}

fn print_account(account: &Value, json: bool) -> Result<()> {
    if json {
        return output::json(account);
    }
    let Account { name, plan, state, buckets, .. } = response::parse(account)?;
    println!("the account {name} is {state}, on the plan {plan}, with the buckets {}", joined(&buckets, "none"));
    Ok(())
}
