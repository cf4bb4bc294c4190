//! `highwater plan`: creates, changes, lists and deletes plans, which are named sets of account limits.

use super::arguments::{Limits, PlanCommand};
use super::{Server, columns, segment, text};
use crate::exit::{self, Status};
use crate::{output, response, values};
use anyhow::Result;
use highwater_api::access::{Plan, Plans};
use highwater_client::{Nodes, Verb};
use highwater_control::Resource;
use serde_json::{Value, json};

/// The limits without a default, as the server names them.
const LIMITS: [&str; 5] =
    ["storage_bytes_max", "requests_per_second", "requests_burst", "append_bytes_per_second", "replicas"];

/// The values of [`LIMITS`].
fn limits(plan: &Plan) -> [Option<u64>; 5] {
    [plan.storage_bytes_max, plan.requests_per_second, plan.requests_burst, plan.append_bytes_per_second, plan.replicas]
}

/// Runs one command.
pub fn run(command: PlanCommand, nodes: &Nodes) -> Result<()> {
    match command {
        PlanCommand::Create { name, limits, target } => {
            let mut body = limits.body()?;
            body["name"] = name.into();
            print_plan(&Server::new(&target)?.with_nodes(nodes).change(Verb::Post, "/v1/plans", &body)?, target.json)
        }
        PlanCommand::Set { name, limits, target } => {
            let path = format!("/v1/plans/{}", segment(&name));
            print_plan(
                &Server::new(&target)?.with_nodes(nodes).change(Verb::Patch, &path, &limits.body()?)?,
                target.json,
            )
        }
        PlanCommand::Delete { name, target } => {
            let path = format!("/v1/plans/{}", segment(&name));
            let plan = Server::new(&target)?.with_nodes(nodes).request(Verb::Delete, &path, None, None)?;
            if target.json {
                return output::json(&plan);
            }
            println!("the plan {} is deleted", response::parse::<Plan>(&plan)?.name);
            Ok(())
        }
        PlanCommand::List { target } => {
            let answer = Server::new(&target)?.with_nodes(nodes).get("/v1/plans")?;
            if target.json {
                return output::json(&answer);
            }
            let row = |plan: &Plan| {
                let counts = changed_counts(plan).collect::<Vec<_>>().join(", ");
                let counts = if counts.is_empty() { "defaults".to_owned() } else { counts };
                std::iter::once(plan.name.clone()).chain(limits(plan).iter().map(text)).chain([counts]).collect()
            };
            let rows: Vec<Vec<String>> = response::parse::<Plans>(&answer)?.plans.iter().map(row).collect();
            columns(
                &["NAME", "STORAGE BYTES", "REQUESTS/S", "BURST", "APPEND BYTES/S", "REPLICAS", "OTHER LIMITS"],
                &rows,
            )
        }
    }
}

impl Limits {
    fn body(&self) -> Result<Value> {
        let given = serde_json::to_value(self)?;
        let mut body = json!({});
        for name in LIMITS.into_iter().chain(Resource::ALL.iter().map(|resource| resource.field())) {
            let Some(text) = given[name].as_str() else { continue };
            body[name] = match text {
                "default" if LIMITS.contains(&name) => Value::Null,
                "default" => text.into(),
                "none" => Value::Null,
                number => values::number(name, number)
                    .map_err(|why| exit::with(Status::Wrong, format!("{name} = {number:?}: {why}, none or default")))?
                    .into(),
            };
        }
        Ok(body)
    }
}

/// The limits of counted resources that differ from their defaults.
fn changed_counts(plan: &Plan) -> impl Iterator<Item = String> {
    Resource::ALL.iter().filter_map(|resource| {
        let limit = plan.counts.get(resource.field()).filter(|limit| **limit != resource.default_limit())?;
        Some(format!("{} {}", resource.field(), if limit.is_null() { "none".to_owned() } else { text(limit) }))
    })
}

fn print_plan(plan: &Value, json: bool) -> Result<()> {
    if json {
        return output::json(plan);
    }
    let plan: &Plan = &response::parse(plan)?;
    let set = LIMITS.iter().zip(limits(plan)).filter_map(|(name, limit)| Some(format!("{name} {}", limit?)));
    let set: Vec<String> = set.chain(changed_counts(plan)).collect();
    let set = if set.is_empty() { "the default limits".to_owned() } else { set.join(", ") };
    println!("the plan {}: {set}", plan.name);
    Ok(())
}
