//! The fuzzing entry point for the SQS request and signature parsers.

use super::action::Action;
use super::form;
use super::request::{self, Operation, Parsed};
use super::signature::Signature;
use axum::http::{Request, header};
use highwater_base::Millis;
use highwater_queue::Batch;

/// Runs the SQS parsers on a request's action, `Authorization` header and body. Returns whether the body is valid,
/// as JSON or as a form.
/// # Panics
/// If a message passes SQS's rules but not the queue's.
#[doc(hidden)]
pub fn parse_sqs_request(action: &str, authorization: &[u8], body: &[u8]) -> bool {
    let request = Request::post("/").header("x-amz-date", "20260101T000000Z");
    if let Ok(request) = request.header(header::AUTHORIZATION, authorization).body(()) {
        let (head, ()) = request.into_parts();
        drop(Signature::parse(&head.headers).and_then(|signature| signature.verify("secret", &head, body, Millis(0))));
    }
    let translated = form::action(body).and_then(|action| request::parse(action, "/", &form::to_json(body)?));
    let parsed = Action::named(action).and_then(|action| request::parse(action, "/", body)).or(translated);
    if let Ok(Parsed { operation: Operation::Send(message), .. }) = &parsed {
        assert!(Batch::new(vec![(**message).clone()]).is_ok(), "the queue takes every valid SQS message");
    }
    parsed.is_ok()
}
