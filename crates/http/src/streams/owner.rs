//! Reads the epoch that a database's owner states, and marks the appends that must not reach a database's stream.
//!
//! The stream's state machine makes the decision, because only it knows the current owner.

use crate::context::Context;
use crate::error::Error;
use crate::service::Service;
use crate::streams::fields;
use axum::http::HeaderMap;
use highwater_node::Handle;
use highwater_stream::owner::{DATABASE_CONTENT_TYPE, DATABASE_PRODUCER_ID};
use highwater_stream::{Append, Operation};

/// The epoch that a request states. It is ignored while the cluster has a node that could not check it.
pub(crate) fn epoch(node: Option<&Context<Handle>>, headers: &HeaderMap) -> Result<Option<u64>, Error> {
    let epoch = fields::owner_epoch(headers)?;
    Ok(epoch.filter(|_| checks_owners(node)))
}

/// The command for an append. One that could change a database's stream, without being the owner's, gets checked.
pub(crate) fn append<S: Service>(app: &super::state::Streams<S>, append: Append, epoch: Option<u64>) -> Operation {
    // An append with a body must have its stream's content type.
    let may_reach_database = append.body.is_empty()
        || append.content_type.as_deref().is_some_and(|it| it.starts_with(DATABASE_CONTENT_TYPE));
    if !may_reach_database || !checks_owners(app.of_node()) {
        return Operation::Append(append);
    }
    let is_owners = append.producer.as_ref().is_some_and(|key| key.id == DATABASE_PRODUCER_ID);
    let operation = Operation::Append(append);
    if is_owners { operation.under(epoch) } else { operation.for_owner(None) }
}

fn checks_owners(node: Option<&Context<Handle>>) -> bool {
    node.is_some_and(|node| node.service.checks_owners())
}
