//! Builds the services that the `[pds]` settings name: the AppView, DNS, the PLC directory, mail and moderation.

use crate::config::Settings;
use anyhow::{Context as _, Result, bail};
use highwater_client::settings_file;
use highwater_http::outbound::Outbound;
use highwater_repo::key::{Curve, PublicKey, SigningKey};
use highwater_xrpc::dns::Dns;
use highwater_xrpc::mail::Mailer;
use highwater_xrpc::{AppView, Services, lexicons};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

impl Settings {
    fn pds_appview(&self) -> Result<Option<AppView>> {
        let (url, did) = match (self.pds_url("pds.appview_url")?, self.text("pds.appview_did")) {
            (None, "") => return Ok(None),
            (None, _) => bail!("pds.appview_did is set, but pds.appview_url is not"),
            (Some(url), "") => {
                let did = format!("did:web:{}", url.rsplit('/').next().unwrap_or_default().replace(':', "%3A"));
                (url, did)
            }
            (Some(url), did) => (url, did.trim_end_matches("#bsky_appview").to_owned()),
        };
        if !highwater_repo::syntax::is_did(&did) {
            bail!("pds.appview_did = {did:?} is not a DID such as did:web:api.bsky.app");
        }
        Ok(Some(AppView { url, did }))
    }

    pub(super) fn pds_services(&self) -> Result<Services> {
        let mut services = Services::default();
        (services.appview, services.plc_url) = (self.pds_appview()?, self.pds_url("pds.plc_url")?);
        let allow = self
            .pds_list("pds.outbound_allow")
            .map(str::parse)
            .collect::<Result<_, _>>()
            .context("pds.outbound_allow")?;
        let servers = self.pds_list("pds.name_servers").map(|text| {
            let address = text.parse().or_else(|_| text.parse().map(|address| SocketAddr::new(address, 53)));
            address.with_context(|| format!("pds.name_servers: {text:?} is not an IP address with an optional port"))
        });
        (services.dns, services.outbound) = match servers.collect::<Result<Vec<_>>>()? {
            servers if servers.is_empty() => (Dns::system(), Outbound::new(allow)),
            servers => (Dns::new(servers.clone()), Outbound::with_resolver(allow, Arc::new(Dns::new(servers)))),
        };
        services.proxy.timeout = match self.number("pds.proxy_timeout_seconds")? {
            seconds @ 1..=3_600 => Duration::from_secs(seconds),
            seconds => bail!("pds.proxy_timeout_seconds = {seconds} is not between 1 and 3600"),
        };
        services.proxy.response_bytes_max = match self.number("pds.proxy_bytes_max")? {
            0 => bail!("pds.proxy_bytes_max = 0 would reject every response"),
            bytes => bytes,
        };
        if let bytes @ 1.. = self.number("pds.blob_quota_bytes")? {
            services.blob_quota_bytes = bytes;
        }
        if !self.text("pds.lexicons").is_empty() {
            services.lexicons = lexicons::load(self.text("pds.lexicons").as_ref()).context("pds.lexicons")?;
        }
        self.pds_identity(&mut services)?;
        services.invite_required = self.boolean("pds.invite_required")?;
        for (link, name) in
            [("privacyPolicy", "pds.privacy_policy_url"), ("termsOfService", "pds.terms_of_service_url")]
        {
            let url = self.text(name);
            if url.starts_with("https://") || url.starts_with("http://") {
                services.links.insert(link, url.to_owned());
            } else if !url.is_empty() {
                bail!("{name} = {url:?} is not a URL such as https://example.com/terms");
            }
        }
        Ok(services)
    }

    /// The text of the file that a setting names, if it is set.
    fn pds_file(&self, name: &str) -> Result<Option<String>> {
        let Some(path) = Some(self.text(name)).filter(|path| !path.is_empty()) else { return Ok(None) };
        let text = settings_file::read(path).and_then(highwater_base::text::decode);
        text.map(Some).with_context(|| format!("{name} = {path} cannot be read"))
    }

    fn pds_identity(&self, services: &mut Services) -> Result<()> {
        let set = |name: &str| Some(self.text(name)).filter(|text| !text.is_empty());
        if let Some(text) = self.pds_file("pds.plc_rotation_key_file")? {
            let keys: Option<Vec<_>> = text.split_whitespace().map(rotation_key).collect();
            services.rotation_keys = keys.filter(|keys| !keys.is_empty()).context(
                "pds.plc_rotation_key_file must have 64 hexadecimal digits per line, as from `openssl rand -hex 32`",
            )?;
        }
        if let Some(key) = set("pds.plc_recovery_key") {
            services.recovery_key = Some(PublicKey::parse(key).context("pds.plc_recovery_key")?.did_key());
        }
        if let Some(url) = self.pds_file("pds.smtp_url_file")? {
            let from =
                set("pds.email_from").or(set("pds.contact")).context("pds.smtp_url_file needs pds.email_from")?;
            services.mailer = Some(Mailer::new(&url, from).map_err(anyhow::Error::msg).context("pds.smtp_url_file")?);
        }
        if let Some(did) = set("pds.moderation_service") {
            if !highwater_repo::syntax::is_did(did) {
                bail!("pds.moderation_service = {did:?} is not a DID");
            }
            services.moderation_service = Some(did.to_owned());
        }
        if let Some(service) = set("pds.report_service").or(set("pds.moderation_service")) {
            let (did, id) = service.split_once('#').unwrap_or((service, "atproto_labeler"));
            if !highwater_repo::syntax::is_did(did) {
                bail!("pds.report_service = {service:?} is not a DID");
            }
            services.report_service = Some(format!("{did}#{id}"));
        }
        Ok(())
    }
}

fn rotation_key(digits: &str) -> Option<SigningKey> {
    let byte = |index: usize| u8::from_str_radix(digits.get(2 * index..2 * index + 2)?, 16).ok();
    let secret: Vec<u8> = (0..32).map(byte).collect::<Option<_>>().filter(|_| digits.len() == 64)?;
    SigningKey::from_secret(Curve::K256, &secret.try_into().ok()?).ok()
}
