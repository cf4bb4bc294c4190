//! `POST /v1/databases/copies`: takes the reports of a process's databases, and responds with news of their other copies.

use crate::auth::{Authority, RequestHead};
use crate::context::Context;
use crate::error::{Code, Error};
use axum::Json;
use axum::body::Body;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use highwater_api::copies::{Exchange, Intent, QUEUES_MAX, REPORTS_MAX, Report, Role, WAIT_MS_MAX};
use highwater_base::limits::PATH_BYTES_MAX;
use highwater_control::Scope;
use highwater_node::Handle;

/// Enough for [`REPORTS_MAX`] reports with the longest texts.
const BODY_BYTES_MAX: usize = 4 << 20;
const NAME_BYTES_MAX: usize = 128;
const ERROR_BYTES_MAX: usize = 300;
const INTERVAL_MS_MAX: u64 = 3_600_000;

pub(super) async fn exchange(app: &Context<Handle>, head: &RequestHead, body: Body) -> Result<Response, Error> {
    let authority = Authority::of(head)?;
    authority.permit_anywhere(Scope::Read)?;
    if head.method != Method::POST {
        return Err(Error::method_not_allowed("POST"));
    }
    if !app.service.tracks_copies() {
        return Err(Error::unsupported("reports of copies before every node is upgraded"));
    }
    let mut exchange = parse(&app.read_body(body, head).await?.bytes)?;
    let may_read = |path: &str| path.len() <= PATH_BYTES_MAX && authority.permit(&[Scope::Read], path).is_ok();
    exchange.reports.retain(|report| may_read(&report.path));
    for report in &mut exchange.reports {
        if authority.permit(&[Scope::Append], &report.path).is_err() {
            restrict_to_reading(report);
        }
    }
    let mut update = app.service.exchange_copies(exchange).await;
    update.databases.retain(|view| may_read(&view.path));
    Ok(Json(update).into_response())
}

fn parse(body: &[u8]) -> Result<Exchange, Error> {
    let too_large =
        || Error::new(Code::InvalidRequest, format!("send at most {REPORTS_MAX} reports and {BODY_BYTES_MAX} bytes"));
    if body.len() > BODY_BYTES_MAX {
        return Err(too_large());
    }
    let mut exchange: Exchange = serde_json::from_slice(body)
        .map_err(|error| Error::new(Code::InvalidRequest, format!("invalid request body: {error}")))?;
    if exchange.reports.len() > REPORTS_MAX {
        return Err(too_large());
    }
    exchange.wait_ms = exchange.wait_ms.min(WAIT_MS_MAX);
    shorten(&mut exchange.host, NAME_BYTES_MAX);
    for report in &mut exchange.reports {
        report.interval_ms = report.interval_ms.min(INTERVAL_MS_MAX);
        report.queues.truncate(QUEUES_MAX);
        for name in report.queues.iter_mut().chain([&mut report.id]) {
            shorten(name, NAME_BYTES_MAX);
        }
        if let Some(error) = &mut report.error {
            shorten(error, ERROR_BYTES_MAX);
        }
    }
    Ok(exchange)
}

/// These texts are stored, and shown on other machines.
fn shorten(text: &mut String, bytes_max: usize) {
    *text = text[..text.floor_char_boundary(bytes_max)].replace(char::is_control, " ");
}

/// A key that cannot claim the stream must not make its writer step down, or report in its name.
fn restrict_to_reading(report: &mut Report) {
    report.id.insert(0, 'r');
    report.role = Role::Replica;
    report.epoch = 0;
    report.queues.clear();
    if report.intent == Intent::Write {
        report.intent = Intent::Stay;
    }
}
