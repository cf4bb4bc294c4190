//! Renders the OAuth HTML pages. The template escapes every value.

use super::{Failure, Outcome};
use crate::call::Received;
use crate::context::Context;
use crate::jose;
use crate::query::Query;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment};
use serde_json::{Value, json};
use std::sync::Arc;

/// There is no `form-action`, because Chrome applies it to the redirect that follows the form.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; frame-ancestors 'none'";
/// The only script that the policy allows. The consent page also works without it.
const SCRIPT: &str = include_str!("consent.js");

/// The login form, the consent page or an error.
pub(super) fn render(status: StatusCode, values: &Value) -> Response {
    let page = concat!(include_str!("head.html"), include_str!("page.html"));
    render_template(
        &[page, "{% if client_id %}<script>", SCRIPT, "</script>{% endif %}</html>"].concat(),
        status,
        values,
    )
}

pub(super) fn account(status: StatusCode, values: &Value) -> Response {
    render_template(concat!(include_str!("head.html"), include_str!("account.html")), status, values)
}

pub(super) fn reset(status: StatusCode, values: &Value) -> Response {
    render_template(concat!(include_str!("head.html"), include_str!("reset.html")), status, values)
}

fn render_template(template: &str, status: StatusCode, values: &Value) -> Response {
    let mut templates = Environment::empty();
    templates.set_auto_escape_callback(|_| AutoEscape::Html);
    let hash = jose::digest(SCRIPT).replace('-', "+").replace('_', "/");
    let policy = format!("{POLICY}; script-src 'sha256-{hash}='");
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, policy.as_str()),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    match templates.render_str(template, Serde(values)) {
        Ok(html) => (status, headers, html).into_response(),
        Err(error) => crate::response::internal(&error).into_response(),
    }
}

pub(super) fn error(failure: &Failure) -> Response {
    render(failure.status, &json!({ "title": "Cannot continue", "error": failure.description }))
}

/// A value for the hidden field `page_id`, which tells a repeated submission from the same input on a later page.
pub(super) fn new_id(context: &Context) -> String {
    format!("{:032x}", u128::from_be_bytes(context.random_16_bytes()))
}

/// Handles a form, unless the same page has just submitted the same fields. Then the earlier response is repeated.
pub(super) async fn submit_once<F: Future<Output = Outcome> + Send + 'static>(
    call: Received,
    form: Query,
    handle: impl FnOnce(Received, Query) -> F,
) -> Outcome {
    if form.optional("page_id")?.is_none() {
        return handle(call, form).await;
    }
    let context = Arc::clone(&call.context);
    let key = jose::digest(&format!("{} {form:?}", call.head.uri.path()));
    let handling = handle(call, form);
    let page = async move { handling.await.unwrap_or_else(|failure| error(&failure)) };
    Ok(context.resubmissions.respond(key, context.clock.monotonic(), page).await)
}
