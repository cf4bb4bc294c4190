//! DELETE: removes a stream and its bytes.

use crate::auth::RequestHead;
use crate::error::Error;
use crate::service::Service;
use crate::streams::expired_branch;
use crate::streams::fields;
use crate::streams::response;
use crate::streams::state::Streams;
use axum::response::Response;
use highwater_stream::fork::Progress;
use highwater_stream::{Operation, Outcome};

/// Handles DELETE on a stream.
pub(crate) async fn delete<S: Service>(app: &Streams<S>, path: String, head: &RequestHead) -> Result<Response, Error> {
    let incarnation = fields::incarnation(&head.headers)?;
    app.service.route(&path)?;
    let admission = app.service.admit(0)?;
    let answer = app.service.write(path.clone(), Operation::Delete { incarnation }, admission).await?;
    // A fork shares the bytes of its source stream, which keeps them until a cleanup step releases them. Wait for that
    // cleanup, so that the client can delete and recreate the source as soon as it has the response.
    if let (Ok(Outcome::Fork(Progress::Cleanup(steps))), Some(node)) = (&answer.result, app.of_node()) {
        node.service.clean_up(steps.clone()).await;
        // After a failure, the next attempt to create a database there says how to free the path.
        drop(expired_branch::unmark(&node.service, &path).await);
    }

    response::write(answer, head)
}
