//! `highwater check-config`: checks the settings, as far as possible without opening the data directory.

use crate::arguments::ServeArguments;
use crate::config::PdsSettings;
use crate::exit;
use crate::output;
use crate::serve::{self, PlannedListener};
use anyhow::{Context as _, Result};
use highwater_base::Clock as _;
use highwater_disk::{OsDisk, SystemClock};
use highwater_http::Tls;
use highwater_node::ColdOptions;
use highwater_node::offload::probe;
use highwater_pds::names::Zone;
use serde::Serialize;
use std::path::Path;

/// The report.
#[derive(Serialize)]
struct Report {
    data: String,
    data_exists: bool,
    /// Warnings, and conditions that would prevent a start right now.
    notes: Vec<String>,
    listeners: Vec<ListenerReport>,
    /// Where the object store is, if one is set.
    object_store: Option<String>,
    /// The cluster that it belongs to; absent until a server used it.
    object_store_cluster: Option<String>,
    /// The off-site backup, if one is set.
    offsite: Option<String>,
    /// The PDS, if it is configured.
    pds: Option<PdsReport>,
}

#[derive(Serialize)]
struct PdsReport {
    /// `None` if no zone is set and there is no local-only listener.
    zone: Option<String>,
    url: Option<String>,
    relays: Vec<String>,
}

#[derive(Serialize)]
struct ListenerReport {
    address: String,
    tls: bool,
    streams: bool,
    admin: bool,
    xrpc: bool,
    keys_required: bool,
    proxies: Vec<String>,
    certificate: Option<CertificateReport>,
}

#[derive(Serialize)]
struct CertificateReport {
    file: String,
    /// `None`, like the times, if the certificate cannot be parsed.
    state: Option<&'static str>,
    from_ms: Option<u64>,
    until_ms: Option<u64>,
    #[serde(skip)]
    until: Option<String>,
}

/// Checks the settings and prints what would be served.
pub fn run(arguments: &ServeArguments, json: bool) -> Result<()> {
    let settings = arguments.settings()?;
    serve::log::filter(&settings).map_err(exit::usage_error)?;
    settings.log_is_json().map_err(exit::usage_error)?;
    settings.log_requests().map_err(exit::usage_error)?;
    settings.webhook_allow().map_err(exit::usage_error)?;
    let has_peers = settings.cluster().map_err(exit::usage_error)?.is_some();
    let has_admin_key = settings.admin_key().map_err(exit::usage_error)?.is_some();
    let config = serve::config(&settings).map_err(exit::usage_error)?;
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start the runtime")?;
    let planned = runtime.block_on(serve::plan(&settings))?;
    let data_exists = config.data.exists();
    let mut notes: Vec<String> = planned.iter().filter_map(|listener| listener.settings.proxy_warning()).collect();
    notes.extend(serve::data::permissions_warning(&config.data));
    if serve::data::in_use(&config.data)? {
        let data = config.data.display();
        notes.push(format!("{data} is in use by a running server; stop it before starting another"));
    }
    for listener in &planned {
        notes.extend(runtime.block_on(listener.probe())?);
    }
    let pds = settings.pds().map_err(exit::usage_error)?;
    if let Some(pds) = &pds {
        pds.check_files().map_err(exit::usage_error)?;
        notes.extend(pds.notes(&config.data));
    }
    let cluster = config.cold.as_ref().map(|cold| owner_of(cold, &config.data)).transpose()?.flatten();
    let offsite = serve::offsite::probe(&settings)?;
    notes.extend(serve::offsite::write_warning(&settings));
    // Checked last: a missing key is expected before the first start, and must not hide a real error.
    if !data_exists && !has_peers && !has_admin_key {
        planned.iter().try_for_each(|listener| listener.check_keys(false)).map_err(exit::usage_error)?;
    }
    let report = Report {
        data: config.data.display().to_string(),
        data_exists,
        notes,
        listeners: planned.iter().map(listener_report).collect(),
        object_store: config.cold.as_ref().map(|cold| cold.store.0.place()),
        object_store_cluster: cluster,
        offsite,
        pds: pds.map(|pds| pds_report(&pds, &planned)),
    };
    warn(&report);
    if json { output::json(&report) } else { print(&report) }
}

/// Prints warnings. An invalid certificate does not stop the server, so otherwise only clients would notice.
fn warn(report: &Report) {
    report.notes.iter().for_each(|note| eprintln!("highwater: {note}"));
    for CertificateReport { file, state, until, .. } in report.listeners.iter().filter_map(|l| l.certificate.as_ref()) {
        let until = until.as_deref().unwrap_or_default();
        match *state {
            Some("expired") => {
                eprintln!("highwater: the certificate in {file} has expired ({until}); renew it")
            }
            Some("not_yet") => {
                eprintln!("highwater: the certificate in {file} is not valid yet; clients will reject it")
            }
            Some("ends_soon") => eprintln!("highwater: the certificate in {file} expires soon, at {until}; renew it"),
            _ => {}
        }
    }
}

fn certificate_report(tls: &Tls) -> CertificateReport {
    let (validity, now) = (tls.validity(), SystemClock::new().wall());
    CertificateReport {
        file: tls.certificate().display().to_string(),
        state: validity.map(|validity| validity.at(now).name()),
        from_ms: validity.map(|validity| validity.from.0),
        until_ms: validity.map(|validity| validity.until.0),
        until: validity.map(|validity| validity.end()),
    }
}

/// Reads which cluster owns the object store.
fn owner_of(cold: &ColdOptions, data: &Path) -> Result<Option<String>> {
    probe(cold, &OsDisk::new(), data).map_err(anyhow::Error::msg)
}

fn pds_report(pds: &PdsSettings, planned: &[PlannedListener]) -> PdsReport {
    let zone = pds.zone_at(serve::local(planned));
    PdsReport {
        url: pds.url_public.clone().or_else(|| zone.as_ref().map(Zone::endpoint)),
        zone: zone.map(|zone| zone.to_string()),
        relays: pds.relays.clone(),
    }
}

fn listener_report(planned: &PlannedListener) -> ListenerReport {
    ListenerReport {
        address: planned.address.to_string(),
        tls: planned.tls.is_some(),
        streams: planned.settings.services.streams,
        admin: planned.settings.services.admin,
        xrpc: planned.settings.services.xrpc,
        keys_required: !planned.is_open(),
        proxies: planned.settings.proxies.iter().map(ToString::to_string).collect(),
        certificate: planned.tls.as_ref().map(certificate_report),
    }
}

fn print(report: &Report) -> Result<()> {
    let there = if report.data_exists { "exists" } else { "created at the first start" };
    let mut rows = vec![("data", format!("{} ({there})", report.data))];
    for listener in &report.listeners {
        let services = [("streams", listener.streams), ("admin", listener.admin), ("xrpc", listener.xrpc)];
        let services: Vec<_> = services.into_iter().filter(|(_, served)| *served).map(|(name, _)| name).collect();
        let scheme = if listener.tls { "https" } else { "http" };
        // The directory is not opened, so whether it holds keys is not known.
        let keys = match (listener.keys_required, report.data_exists) {
            (true, _) => "API key required",
            (false, false) => "local only; open until the first API key is created",
            (false, true) => "local only; API key required if any exist (not checked)",
        };
        rows.push(("listener", format!("{scheme}://{}  {}  {keys}", listener.address, services.join(", "))));
        if !listener.proxies.is_empty() {
            rows.push(("proxies", listener.proxies.join(", ")));
        }
        if let Some(CertificateReport { file, until: Some(until), .. }) = &listener.certificate {
            rows.push(("certificate", format!("{file}, until {until}")));
        }
    }
    if let Some(PdsReport { zone, url, relays }) = &report.pds {
        let named = zone.as_deref().zip(url.as_deref()).map(|(zone, url)| format!("{zone}  at {url}"));
        rows.push(("zone", named.unwrap_or_else(|| "none: pds.zone is not set, so no accounts are served".to_owned())));
        if !relays.is_empty() {
            rows.push(("relays", relays.join(", ")));
        }
    }
    if let Some(location) = &report.object_store {
        let whose = report.object_store_cluster.as_deref().unwrap_or("no cluster yet");
        rows.push(("object store", format!("{location}  of {whose}")));
    }
    rows.extend(report.offsite.clone().map(|url| ("off-site", url)));
    output::table(&rows)
}
