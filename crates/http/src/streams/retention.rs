//! PUT of the retained offset, which discards the bytes below it.

use crate::auth::RequestHead;
use crate::error::{Code, Error};
use crate::service::Service;
use crate::streams::fields;
use crate::streams::snapshot;
use crate::streams::state::Streams;
use crate::streams::{owner, response};
use axum::response::Response;
use highwater_stream::Operation;

/// Handles PUT on a retention path.
pub(crate) async fn retain<S: Service>(
    app: &Streams<S>,
    path: String,
    path_offset: &str,
    head: &RequestHead,
) -> Result<Response, Error> {
    if fields::has_producer_headers(&head.headers) {
        return Err(Error::new(Code::InvalidProducer, "producer headers are not allowed when setting retention"));
    }
    let offset = snapshot::offset(path_offset)?;
    let incarnation = fields::incarnation(&head.headers)?;
    let operation = Operation::Retain { incarnation, offset }.under(owner::epoch(app.of_node(), &head.headers)?);
    app.service.route(&path)?;
    snapshot::check_boundary(app, &path, incarnation, offset).await?;
    let admission = app.service.admit(0)?;
    response::write(app.service.write(path, operation, admission).await?, head)
}
