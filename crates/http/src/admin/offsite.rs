//! Renders the metrics of the off-site backup.

use crate::core::metrics::number;
use highwater_node::api::OffsiteStatus;

pub(crate) fn render(status: &OffsiteStatus, out: &mut String) {
    let lag = "Age of the oldest write that is not in the off-site backup.";
    number(out, "highwater_offsite_lag_seconds", "gauge", lag, status.lag_ms.div_ceil(1_000));
    let newest = "Time of the newest off-site restore point since the Unix epoch, or 0 if none is known.";
    number(out, "highwater_offsite_last_point_seconds", "gauge", newest, status.last_point_ms.unwrap_or(0) / 1_000);
    for (name, help, value) in [
        ("highwater_offsite_requests", "Calls to the off-site bucket.", status.requests),
        ("highwater_offsite_uploads", "Objects written to the off-site bucket.", status.uploads),
        ("highwater_offsite_uploaded_bytes", "Bytes written to the off-site bucket.", status.uploaded_bytes),
        ("highwater_offsite_rounds_failed", "Off-site rounds that failed.", status.rounds_failed),
    ] {
        number(out, name, "counter", help, value);
    }
}
