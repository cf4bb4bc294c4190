//! Routes a stream request to its handler.

use crate::auth::{self, Authority, RequestHead};
use crate::core::paths::below_streams;
use crate::core::{body, cors};
use crate::error::{Code, Error};
use crate::service::Service;
use crate::streams::path::{self, Part, Target};
use crate::streams::snapshot::chunks;
use crate::streams::state::Streams;
use crate::streams::{
    append, create, delete, head, immutable, read, retention, retention_policy, snapshot, subscriptions,
};
use axum::body::Body;
use axum::http::{Method, header};
use axum::response::Response;
use highwater_control::Scope;
use highwater_stream::tail::INTERNAL;

/// Serves an authenticated request below `/v1/stream`.
pub(crate) async fn dispatch<S: Service>(
    app: &Streams<S>,
    head: &mut RequestHead,
    body: Body,
) -> Result<Response, Error> {
    if head.method == Method::OPTIONS {
        return Ok(cors::preflight());
    }
    body::check_length(&body, &app.options)?;
    let encoded = below_streams(head.uri.path()).unwrap_or_default();
    if let Some(app) = app.subscriptions.as_ref().filter(|_| encoded.starts_with(INTERNAL)) {
        return Box::pin(subscriptions::serve(app, head, body)).await;
    }
    let target = path::parse(encoded)?;
    let scopes = scopes(&target, &head.method);
    if let Some(authority) = &mut head.authority {
        authority.require(scopes, target.stream())?;
    }
    let authority = Authority::of(head)?;
    // A policy frees space, so an account over its quota may set one.
    if !matches!(target, Target::Part(_, Part::RetentionPolicy)) {
        auth::check_quota(&app.service, &authority.view, target.stream(), &head.method, &body)?;
    }
    // A cache keys on the URL, so it shares a response only among the holders of a token that is in the URL.
    let is_shareable = authority.is_open() || authority.is_from_url();
    let mut response = match target {
        Target::Stream(path) if head.method == Method::POST => append::append(app, path, head, body).await?,
        target => serve(app, target, authority, head, body).await?,
    };
    if !is_shareable {
        auth::make_private(response.headers_mut());
    }
    Ok(response)
}

/// Serves all but appends. Each handler is boxed: every request allocates and copies the largest inline future.
async fn serve<S: Service>(
    app: &Streams<S>,
    target: Target,
    authority: &Authority,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let path = match target {
        Target::Stream(path) => path,
        Target::Part(path, named) => {
            let response = Box::pin(part(app, path, named, head, body)).await?;
            return Ok(if head.method == Method::GET {
                auth::until(&app.service, authority, response)
            } else {
                response
            });
        }
    };
    match head.method {
        Method::GET => Box::pin(auth::guarded(&app.service, authority, read::read(app, path, head))).await,
        Method::HEAD => Box::pin(head::head(app, &path, head)).await,
        Method::PUT => Box::pin(create::create(app, path, head, body)).await,
        Method::DELETE => Box::pin(delete::delete(app, path, head)).await,
        _ => Err(Error::method_not_allowed(cors::METHODS)),
    }
}

/// Serves a request for a sub-resource of the stream at `path`.
async fn part<S: Service>(
    app: &Streams<S>,
    path: String,
    part: Part,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let method = &head.method;
    match part {
        Part::Snapshot(name) if name == "chunks" => {
            chunks::chunks(chunks::require_support(app.of_node())?, path, head, body).await
        }
        Part::Snapshot(name) if name == "manifest" => {
            chunks::manifest(chunks::require_support(app.of_node())?, path, head, body).await
        }
        Part::Snapshot(offset) if *method == Method::PUT => snapshot::publish(app, path, &offset, head, body).await,
        Part::Snapshot(offset) if is_read(method) => snapshot::read(app, path, &offset, head).await,
        Part::StageParts(offset) if *method == Method::POST => snapshot::stage(app, path, &offset, head, body).await,
        Part::DiscardParts if *method == Method::DELETE => snapshot::discard(app, path, head).await,
        Part::Retention(offset) if *method == Method::PUT => retention::retain(app, path, &offset, head).await,
        Part::RetentionPolicy => {
            let node = app.of_node().ok_or_else(|| Error::unsupported("retention policies"))?;
            retention_policy::serve(node, path, head, body).await
        }
        Part::Immutable(incarnation, rest) if is_read(method) => {
            immutable::read(app, path, &incarnation, &rest, head).await
        }
        other => Err(not_served(&other, method)),
    }
}

fn is_read(method: &Method) -> bool {
    *method == Method::GET || *method == Method::HEAD
}

/// The error for a method that a sub-resource does not support.
fn not_served(part: &Part, method: &Method) -> Error {
    let methods = match part {
        Part::BareSnapshot => "",
        Part::Snapshot(_) | Part::RetentionPolicy => "PUT, GET, HEAD",
        Part::StageParts(_) => "POST",
        Part::DiscardParts => "DELETE",
        Part::Retention(_) => "PUT",
        Part::Immutable(..) => "GET, HEAD",
    };
    if *method == Method::PUT {
        return Error::new(
            Code::InvalidStreamId,
            "a stream path must not end in a reserved suffix such as /snapshot or /retention/<offset>",
        );
    }
    if *part == Part::BareSnapshot {
        return Error::unsupported("/snapshot without an offset").with_status(405).with(header::ALLOW, "");
    }
    Error::method_not_allowed(methods)
}

/// The scopes that permit a request. Any one of them suffices.
fn scopes(target: &Target, method: &Method) -> &'static [Scope] {
    let reads = matches!(*method, Method::GET | Method::HEAD);
    match target {
        Target::Stream(_) => match *method {
            // A writer needs the stream's incarnation ID and end offset.
            Method::HEAD => &[Scope::Read, Scope::Append],
            Method::PUT => &[Scope::Create],
            Method::POST => &[Scope::Append],
            Method::DELETE => &[Scope::Delete],
            _ => &[Scope::Read],
        },
        Target::Part(_, Part::Snapshot(_) | Part::BareSnapshot | Part::Immutable(..) | Part::RetentionPolicy)
            if reads =>
        {
            &[Scope::Read]
        }
        Target::Part(..) => &[Scope::Snapshot],
    }
}
