//! The page for a forgotten password.

use super::{Failure, Outcome, page};
use crate::call::{Call, Received};
use crate::email;
use crate::query::Query;
use axum::http::StatusCode;
use serde_json::json;

const TITLE: &str = "Reset your password";

pub(super) async fn show(call: Call) -> Outcome {
    Ok(page::reset(StatusCode::OK, &json!({ "title": TITLE, "page_id": page::new_id(&call.context) })))
}

pub(super) async fn submit(mut call: Call) -> Outcome {
    let form = call.form().await?;
    page::submit_once(call.received(), form, handle).await
}

async fn handle(call: Received, form: Query) -> Outcome {
    let page_id = page::new_id(&call.context);
    let code = form.optional("code")?;
    let outcome = match code {
        Some(code) => email::finish_reset(&call, code.to_owned(), form.required("password")?).await,
        None => email::begin_reset(&call, form.required("email")?),
    };
    if let Err(failure) = outcome.map_err(Failure::from) {
        let values = json!({ "title": TITLE, "page_id": page_id, "error": failure.description });
        return Ok(page::reset(failure.status, &values));
    }
    let notice = match (code, &call.context.services.mailer) {
        (Some(_), _) => "The password is changed, and all sessions have ended.",
        (None, Some(_)) => "If an account has this address, a code was sent to it. Enter it below.",
        (None, None) => "This server sends no email. Ask its operator for the code.",
    };
    let values = json!({ "title": TITLE, "page_id": page_id, "notice": notice, "done": code.is_some() });
    Ok(page::reset(StatusCode::OK, &values))
}
