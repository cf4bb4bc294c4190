//! The `/v1/accounts` handlers. An account is a tenant: it has a plan, and owns queues and buckets (first segments of
//! stream paths). It is unrelated to a PDS account.

use super::{caller_label, change as ordered, internal, json_response, read, write_response};
use crate::admin::state::Admin;
use crate::auth::RequestHead;
use crate::error::{Code, Error};
use crate::service::Service;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use highwater_api::access;
use highwater_control::{Account, CreateAccount, Operation, Outcome, PatchAccount};
use highwater_node::handle::cluster::SpoolChange;
use highwater_node::handle::queues::DEFAULT_SPOOL;
use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct New {
    name: String,
    plan: String,
    #[serde(default)]
    buckets: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Changes {
    plan: Option<String>,
    buckets: Option<Vec<String>>,
    revoked: Option<bool>,
}

/// GET `/v1/accounts`.
pub(crate) async fn list<S: Service>(State(app): State<Admin<S>>) -> Result<Response, Error> {
    let view = app.guard.view()?;
    let accounts = view.accounts().map(|account| describe(&app, account)).collect();
    Ok(json_response(StatusCode::OK, &access::Accounts { accounts }))
}

/// GET `/v1/accounts/{name}`.
pub(crate) async fn one<S: Service>(State(app): State<Admin<S>>, Path(name): Path<String>) -> Result<Response, Error> {
    let view = app.guard.view()?;
    let account = view.account(&name);
    if account.is_none() {
        app.confirm_view(&view).await?;
    }
    let account = account.ok_or_else(|| Error::new(Code::AccountNotFound, format!("there is no account {name}")))?;
    Ok(json_response(StatusCode::OK, &describe(&app, account)))
}

/// POST `/v1/accounts`: creates an account, or confirms one with the same plan and buckets.
pub(crate) async fn create<S: Service>(
    State(app): State<Admin<S>>,
    head: RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let New { name, plan, buckets } = read(&app, &head, body).await?;
    let operation = Operation::CreateAccount(CreateAccount { number: app.service.draw(), name, plan, buckets });
    commit_and_respond(&app, operation, caller_label(&head)).await
}

/// PATCH `/v1/accounts/{name}`: changes only the given fields.
pub(crate) async fn change<S: Service>(
    State(app): State<Admin<S>>,
    Path(name): Path<String>,
    head: RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let Changes { plan, buckets, revoked } = read(&app, &head, body).await?;
    commit_and_respond(
        &app,
        Operation::PatchAccount(PatchAccount { name, plan, buckets, revoked }),
        caller_label(&head),
    )
    .await
}

/// DELETE `/v1/accounts/{name}`: removes an unused account.
pub(crate) async fn remove<S: Service>(
    State(app): State<Admin<S>>,
    Path(name): Path<String>,
    head: RequestHead,
) -> Result<Response, Error> {
    let node = app.of_node().map(|context| &context.service);
    if let Some(node) = node
        && node.current_topology().await?.spools.queues.get(&name).is_some_and(|all| !all.is_empty())
    {
        return Err(Error::new(Code::InUse, format!("the account {name} has queues; delete them first")));
    }
    let (outcome, durability) = ordered(&app, Operation::DeleteAccount { name }).await?;
    let Outcome::AccountDeleted(account) = outcome else { return Err(internal()) };
    if let Some(node) = node {
        let spools = Vec::from_iter(node.routes().topology.spools.of_account(&account.name).map(|(number, _)| number));
        for spool in spools {
            if let Err(error) = node.change_spool(SpoolChange::Delete(spool)).await {
                tracing::warn!(event = "spool_left", spool, %error, "cannot delete a spool of a deleted account");
            }
        }
    }
    tracing::info!(event = "account_deleted", account = account.name, by = caller_label(&head), "account deleted");
    let mut was = describe(&app, &account);
    was.state = "deleted".into();
    Ok(write_response(StatusCode::OK, &was, durability))
}

async fn commit_and_respond<S: Service>(app: &Admin<S>, operation: Operation, by: String) -> Result<Response, Error> {
    let (Outcome::Account { account, created }, durability) = ordered(app, operation).await? else {
        return Err(internal());
    };
    if let Some(node) = app.of_node().filter(|_| created) {
        // Record the account's default spool (a replicated set of queues). If this fails, its first use does so.
        drop(node.service.spool_number(&account.name, DEFAULT_SPOOL).await);
    }
    let revoked = account.revoked.is_some();
    tracing::info!(
        event = "account_set",
        account = account.name,
        plan = account.plan,
        revoked,
        created,
        by,
        "account created or updated"
    );
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(write_response(status, &describe(app, &account), durability))
}

fn describe<S: Service>(app: &Admin<S>, account: &Account) -> access::Account {
    access::Account {
        name: account.name.clone(),
        plan: account.plan.clone(),
        buckets: account.buckets.clone(),
        state: if account.revoked.is_some() { "revoked" } else { "active" }.to_owned(),
        stored_bytes: app.service.stored_bytes(&account.buckets),
        created_ms: account.created.0,
        revoked_ms: account.revoked.map(|at| at.0),
    }
}
