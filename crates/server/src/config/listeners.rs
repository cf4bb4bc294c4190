//! Listener settings.

use super::value_text;
use anyhow::{Context as _, Result, bail};
use highwater_http::{Network, Services};
use std::path::PathBuf;

/// The paths of a certificate and its private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate chain.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// One listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerSettings {
    /// Its name in messages.
    pub name: String,
    /// Where it listens, `host:port`.
    pub address: String,
    /// What it serves.
    pub services: Services,
    /// Its TLS files, if it uses TLS.
    pub tls: Option<TlsFiles>,
    /// The reverse proxies that terminate TLS for it.
    pub proxies: Vec<Network>,
    /// Its public URL, without a trailing slash.
    pub url_public: Option<String>,
    /// The web origins that may use it while the server has no API keys.
    pub origins: Vec<String>,
}

impl ListenerSettings {
    /// The settings that define the listener if the file has no `[[listener]]` tables.
    pub const KEYS: [&str; 5] = ["listen", "tls_certificate", "tls_key", "behind_proxy", "public_url"];

    /// Keys of a table, besides the settings of the same name.
    const TABLE_KEYS: [&str; 6] = ["address", "services", "tls_certificate", "tls_key", "behind_proxy", "public_url"];

    /// The listener from the top-level settings.
    ///
    /// # Errors
    /// If it is invalid.
    pub fn simple<'a>(setting: impl Fn(&str) -> &'a str) -> Result<Self> {
        let address = setting("listen");
        Self::new(format!("listen = {address:?}"), address, Services::ALL, &setting)
    }

    /// The listener from the file's `number`th table.
    ///
    /// # Errors
    /// If it is invalid.
    pub fn table(number: usize, table: &toml::Table, origins: &str) -> Result<Self> {
        let known = Self::TABLE_KEYS.join(", ");
        if let Some(unknown) = table.keys().find(|key| !Self::TABLE_KEYS.contains(&key.as_str())) {
            bail!("[[listener]] number {number} has the unknown setting {unknown}; valid settings are {known}");
        }
        let texts = table.iter().map(|(name, value)| Ok((name.as_str(), value_text(name, value)?)));
        let texts = texts.collect::<Result<std::collections::BTreeMap<_, _>>>()?;
        let setting = |name: &str| match name {
            "cors_origins" => origins,
            name => texts.get(name).map_or("", String::as_str),
        };
        let address = setting("address");
        if address.is_empty() {
            bail!("[[listener]] number {number} has no address; valid settings are {known}");
        }
        let name = format!("[[listener]] number {number}, address = {address:?}");
        let services = match texts.get("services") {
            None => Services::ALL,
            Some(list) => services(list).with_context(|| name.clone())?,
        };
        Self::new(name, address, services, &setting)
    }

    /// A warning if the trusted proxy range is too wide.
    pub fn proxy_warning(&self) -> Option<String> {
        let wide = self.proxies.iter().find(|network| network.is_wide())?;
        Some(format!(
            "{}: behind_proxy includes {wide}, so any machine there can spoof client addresses and send keys \
             unencrypted. List only the proxy's address",
            self.name
        ))
    }

    fn new<'a>(name: String, address: &str, services: Services, setting: &impl Fn(&str) -> &'a str) -> Result<Self> {
        let tls = match (setting("tls_certificate"), setting("tls_key")) {
            ("", "") => None,
            ("", _) => bail!("{name}: tls_key is set without tls_certificate; set both"),
            (_, "") => bail!("{name}: tls_certificate is set without tls_key; set both"),
            (certificate, key) => Some(TlsFiles { certificate: certificate.into(), key: key.into() }),
        };
        let proxies = list(setting("behind_proxy")).map(str::parse).collect::<Result<Vec<Network>, _>>();
        let proxies = proxies.with_context(|| format!("{name}: behind_proxy"))?;
        if let Some(network) = proxies.iter().find(|network| network.is_everything()) {
            bail!(
                "{name}: behind_proxy matches every address ({network}), so anyone could spoof client addresses \
                 and send keys unencrypted. List only the proxy's address"
            );
        }
        let url_public = Some(setting("public_url")).filter(|url| !url.is_empty());
        let url_public = url_public.map(public_url).transpose().with_context(|| name.clone())?;
        let origins = list(setting("cors_origins")).map(origin).collect::<Result<_>>()?;
        // A bare port listens as widely as the server allows: other machines need TLS or a proxy.
        let host = if tls.is_some() || !proxies.is_empty() { "0.0.0.0" } else { "127.0.0.1" };
        let bare = address.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok());
        let address = if bare { format!("{host}{address}") } else { address.to_owned() };
        Ok(Self { name, address, services, tls, proxies, url_public, origins })
    }
}

/// The items of a comma-separated list.
pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn services(text: &str) -> Result<Services> {
    let mut services = Services::NONE;
    for name in list(text) {
        match name {
            "streams" => services.streams = true,
            "admin" => services.admin = true,
            "xrpc" => services.xrpc = true,
            other => bail!("unknown service {other:?}; choose from streams, admin and xrpc"),
        }
    }
    if services == Services::NONE {
        bail!("services is empty; choose from streams, admin and xrpc");
    }
    Ok(services)
}

/// The base URL for `Location` headers, without a trailing slash.
fn public_url(text: &str) -> Result<String> {
    let url = text.trim_end_matches('/');
    let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")).unwrap_or_default();
    if host.is_empty() || host.starts_with('/') || host.contains(['?', '#', '@', ' ']) {
        bail!("public_url = {text:?} is not a URL such as https://streams.example.com");
    }
    Ok(url.to_owned())
}

/// An origin as browsers send it, which is compared byte by byte.
fn origin(text: &str) -> Result<String> {
    let text = text.trim_end_matches('/');
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or_default();
    if host.is_empty() || host.contains(['/', '*', '?', '#', '@', ' ']) {
        bail!(
            "cors_origins: {text:?} is not an origin; use a scheme, host and optional port with no path or wildcard, \
             such as https://app.example.com"
        );
    }
    Ok(text.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    fn listeners(file: &str) -> Result<Vec<ListenerSettings>> {
        Settings::resolve(&Default::default(), |_| None, Some(&file.parse()?))?.listeners()
    }

    #[track_caller]
    fn assert_rejected(file: &str, words: &[&str]) {
        let error = format!("{:#}", listeners(file).expect_err(file));
        assert!(words.iter().all(|word| error.contains(word)), "{file}: {error}");
    }

    #[test]
    fn the_simple_form_is_one_listener_with_everything() {
        let one = listeners("").unwrap().remove(0);
        assert_eq!((one.address.as_str(), one.services, one.tls), ("127.0.0.1:4437", Services::ALL, None));
        let file = "listen = \"[::]:443\"\ntls_certificate = \"c.pem\"\ntls_key = \"k.pem\"\n\
                    public_url = \"https://s.example.com/\"\nbehind_proxy = [\"10.0.0.7\", \"fd00::/8\"]\n\
                    cors_origins = \"https://App.example.com, http://b.test:8080\"";
        let one = listeners(file).unwrap().remove(0);
        assert_eq!(one.tls.unwrap().key, PathBuf::from("k.pem"));
        assert_eq!(one.url_public.as_deref(), Some("https://s.example.com"));
        assert_eq!(one.proxies.len(), 2);
        assert_eq!(listeners("listen = ':1'").unwrap()[0].address, "127.0.0.1:1");
        assert_eq!(listeners("listen = ':1'\nbehind_proxy = '10.0.0.7'").unwrap()[0].address, "0.0.0.0:1");
        assert_eq!(one.origins, ["https://app.example.com", "http://b.test:8080"]);
    }

    #[test]
    fn each_table_defines_one_listener() {
        let all = listeners(
            "[[listener]]\naddress = \"0.0.0.0:443\"\nservices = [\"streams\"]\ntls_certificate = \"c\"\n\
             tls_key = \"k\"\n[[listener]]\naddress = \"127.0.0.1:4437\"\n",
        );
        let all = all.unwrap();
        assert_eq!(all[0].services, Services { streams: true, ..Services::NONE });
        assert_eq!((all[1].services, all[1].tls.is_none()), (Services::ALL, true));
    }

    #[test]
    fn listener_error_names_the_listener() {
        assert_rejected("tls_key = \"k\"", &["without tls_certificate"]);
        assert_rejected("tls_certificate = \"k\"", &["without tls_key"]);
        assert_rejected("behind_proxy = \"proxy.example.com\"", &["behind_proxy", "proxy.example.com", "10.0.0.0/8"]);
        assert_rejected("behind_proxy = \"0.0.0.0/0\"", &["behind_proxy", "every address", "the proxy's address"]);
        assert_rejected("behind_proxy = [\"10.0.0.1\", \"::/0\"]", &["behind_proxy", "::/0"]);
        assert_rejected("public_url = \"streams.example.com\"", &["public_url", "https://"]);
        assert_rejected("cors_origins = \"*\"", &["cors_origins", "wildcard"]);
        assert_rejected("cors_origins = \"https://a.example.com/path\"", &["no path"]);
        assert_rejected("[[listener]]\nservices = [\"admin\"]", &["number 1", "no address"]);
        assert_rejected("[[listener]]\naddress = \"a:1\"\nadress = \"b\"", &["adress", "behind_proxy"]);
        assert_rejected(
            "[[listener]]\naddress = \"a:1\"\nservices = [\"console\"]",
            &["console", "streams, admin and xrpc"],
        );
        assert_rejected("[[listener]]\naddress = \"a:1\"\nservices = []", &["services is empty"]);
        assert_rejected(
            "listen = \"127.0.0.1:1\"\n[[listener]]\naddress = \"a:1\"",
            &["listen is set by the file", "[[listener]]"],
        );
    }
}
