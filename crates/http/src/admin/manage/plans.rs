//! The `/v1/plans` handlers. A plan is a named set of quotas and rate limits, which apply to each account on it.

use super::{caller_label, change as ordered, internal, invalid, json_response, read, write_response};
use crate::admin::state::Admin;
use crate::auth::RequestHead;
use crate::error::{Code, Error};
use crate::service::Service;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use highwater_api::access;
use highwater_control::{Change, Operation, Outcome, Plan, PlanChanges, Resource};
use serde_json::{Map, Value};

/// Parses the limits in a body. An absent limit is unchanged, and `null` removes it.
fn changes(fields: Map<String, Value>) -> Result<PlanChanges, Error> {
    let mut changes = PlanChanges::default();
    for (field, value) in fields {
        let wrong = |expected: &str| invalid(format!("invalid request body: {field} must be {expected}"));
        if let Some(resource) = Resource::ALL.iter().find(|resource| resource.field() == field) {
            changes.counts[*resource] = match value {
                Value::Null => Change::Set(Resource::UNLIMITED),
                _ if value == "default" => Change::Clear,
                _ => Change::Set(value.as_u64().ok_or_else(|| wrong("a whole number, null or \"default\""))?),
            };
            continue;
        }
        let change = match field.as_str() {
            "storage_bytes_max" => &mut changes.storage_bytes_max,
            "requests_per_second" => &mut changes.requests_per_second,
            "requests_burst" => &mut changes.requests_burst,
            "append_bytes_per_second" => &mut changes.append_bytes_per_second,
            "replicas" => &mut changes.replicas,
            _ => return Err(invalid(format!("invalid request body: unknown field `{field}`"))),
        };
        *change = match value {
            Value::Null => Change::Clear,
            _ => Change::Set(value.as_u64().ok_or_else(|| wrong("a whole number or null"))?),
        };
    }
    Ok(changes)
}

/// GET `/v1/plans`.
pub(crate) async fn list<S: Service>(State(app): State<Admin<S>>) -> Result<Response, Error> {
    let view = app.guard.view()?;
    let plans = view.plans().map(|plan| describe(plan)).collect();
    Ok(json_response(StatusCode::OK, &access::Plans { plans }))
}

/// GET `/v1/plans/{name}`.
pub(crate) async fn one<S: Service>(State(app): State<Admin<S>>, Path(name): Path<String>) -> Result<Response, Error> {
    let view = app.guard.view()?;
    let plan = view.plan(&name);
    if plan.is_none() {
        app.confirm_view(&view).await?;
    }
    let plan = plan.ok_or_else(|| Error::new(Code::PlanNotFound, format!("there is no plan {name}")))?;
    Ok(json_response(StatusCode::OK, &describe(plan)))
}

/// POST `/v1/plans`: creates a plan, or confirms one with the same limits.
pub(crate) async fn create<S: Service>(
    State(app): State<Admin<S>>,
    head: RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let mut fields: Map<String, Value> = read(&app, &head, body).await?;
    let Some(Value::String(name)) = fields.remove("name") else {
        return Err(invalid("invalid request body: the field `name` must be a string".to_owned()));
    };
    let operation = Operation::CreatePlan { number: app.service.draw(), name, limits: changes(fields)? };
    commit_and_respond(&app, operation, caller_label(&head)).await
}

/// PATCH `/v1/plans/{name}`: changes the given limits, immediately and for every account on the plan.
pub(crate) async fn change<S: Service>(
    State(app): State<Admin<S>>,
    Path(name): Path<String>,
    head: RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let limits = changes(read(&app, &head, body).await?)?;
    commit_and_respond(&app, Operation::PatchPlan { name, limits }, caller_label(&head)).await
}

/// DELETE `/v1/plans/{name}`: removes a plan that no account has.
pub(crate) async fn remove<S: Service>(
    State(app): State<Admin<S>>,
    Path(name): Path<String>,
    head: RequestHead,
) -> Result<Response, Error> {
    let (outcome, durability) = ordered(&app, Operation::DeletePlan { name }).await?;
    let Outcome::PlanDeleted(plan) = outcome else { return Err(internal()) };
    tracing::info!(event = "plan_deleted", plan = plan.name, by = caller_label(&head), "plan deleted");
    Ok(write_response(StatusCode::OK, &describe(&plan), durability))
}

async fn commit_and_respond<S: Service>(app: &Admin<S>, operation: Operation, by: String) -> Result<Response, Error> {
    let (Outcome::Plan { plan, created }, durability) = ordered(app, operation).await? else { return Err(internal()) };
    tracing::info!(event = "plan_set", plan = plan.name, created, by, "plan created or updated");
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(write_response(status, &describe(&plan), durability))
}

fn describe(plan: &Plan) -> access::Plan {
    let limits = plan.limits;
    let count = |resource: &Resource| (resource.field().to_owned(), limits.limit(*resource).into());
    access::Plan {
        name: plan.name.clone(),
        storage_bytes_max: limits.storage_bytes_max,
        requests_per_second: limits.requests_per_second,
        requests_burst: limits.requests_burst,
        append_bytes_per_second: limits.append_bytes_per_second,
        replicas: limits.replicas,
        created_ms: plan.created.0,
        counts: Resource::ALL.iter().map(count).collect(),
    }
}
