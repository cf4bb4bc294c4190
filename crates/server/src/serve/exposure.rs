//! Checks that a listener is safe to expose before it is served.

use crate::config::ListenerSettings;
use crate::exit::{self, Status};
use anyhow::{Context as _, Result, bail};
use highwater_http::{Listener, ListenerPolicy, Tls};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// A validated listener.
pub struct PlannedListener {
    /// Its settings.
    pub settings: ListenerSettings,
    /// Where it listens.
    pub address: SocketAddr,
    /// Its certificate.
    pub tls: Option<Tls>,
    /// Whether the server runs a public PDS.
    pds_is_public: bool,
}

impl PlannedListener {
    /// Resolves a listener's address and loads its certificate.
    ///
    /// # Errors
    /// If the address does not resolve, the certificate is unusable, or keys would cross the network unencrypted.
    pub async fn new(settings: ListenerSettings, pds_is_public: bool) -> Result<Self> {
        let name = &settings.name;
        let address = resolve(&settings.address)
            .await
            .with_context(|| format!("{name}: expected HOST:PORT, such as 127.0.0.1:4437 or 0.0.0.0:443"))?;
        let load = |files: &crate::config::TlsFiles| Tls::load(&files.certificate, &files.key);
        let tls = settings.tls.as_ref().map(load).transpose().with_context(|| name.clone())?;
        let planned = Self { settings, address, tls, pds_is_public };
        if !planned.is_local() && planned.tls.is_none() && planned.settings.proxies.is_empty() {
            return Err(exit::with(
                Status::Wrong,
                format!(
                    "{} can be reached from other machines without TLS, which would expose API keys. Set \
                     tls_certificate and tls_key, or set behind_proxy to a TLS proxy's address, and create a key \
                     with {CREATE_KEY_HINT}. {LOCAL_ONLY_HINT}",
                    planned.settings.name
                ),
            ));
        }
        Ok(planned)
    }

    /// Whether only this machine reaches it.
    pub fn is_local(&self) -> bool {
        self.address.ip().to_canonical().is_loopback()
    }

    /// Whether it serves without a key while no keys exist. It must be local, not proxied, and without a public PDS.
    pub fn is_open(&self) -> bool {
        self.is_direct() && !self.pds_is_public
    }

    /// Whether it is local and not proxied.
    pub fn is_direct(&self) -> bool {
        self.is_local() && self.settings.proxies.is_empty() && self.settings.url_public.is_none()
    }

    /// Rejects a listener that others can reach while there are no keys.
    ///
    /// # Errors
    /// The reason, with advice.
    pub fn check_keys(&self, keys_configured: bool) -> Result<()> {
        if keys_configured || self.is_open() {
            return Ok(());
        }
        let name = &self.settings.name;
        if self.is_direct() {
            bail!(
                "pds.zone or pds.public_url is set, but there are no API keys to protect administration ({name}). \
                 Create one with {CREATE_KEY_HINT} and restart. For local testing, remove pds.zone and pds.public_url"
            );
        }
        if self.is_local() {
            bail!(
                "{name} is public (behind_proxy or public_url is set), but there are no API keys. Create one with \
                 {CREATE_KEY_HINT} and restart. For local use only, remove behind_proxy and public_url"
            );
        }
        bail!(
            "{name} can be reached from other machines, but there are no API keys. Create one with {CREATE_KEY_HINT} \
             and restart. {LOCAL_ONLY_HINT}"
        )
    }

    /// Whether `other` takes the same port of the same address, so that one of them could not be opened.
    pub fn collides(&self, other: &Self) -> bool {
        let (a, b) = (self.address, other.address);
        let all = |one: SocketAddr, other: SocketAddr| {
            one.ip().is_unspecified() && (one.is_ipv6() || one.is_ipv4() == other.is_ipv4())
        };
        a.port() == b.port() && a.port() != 0 && (a.ip() == b.ip() || all(a, b) || all(b, a))
    }

    /// Opens its socket, unless the service manager has passed one in.
    ///
    /// # Errors
    /// If the address is taken or not this machine's.
    pub async fn bind(self, inherited: Option<std::net::TcpListener>) -> Result<Listener> {
        let open = self.is_open();
        let socket = match inherited {
            Some(socket) => TcpListener::from_std(socket),
            None => TcpListener::bind(self.address).await,
        };
        let socket = socket.map_err(|error| self.bind_error(&error))?;
        let ListenerSettings { services, proxies, url_public, origins, .. } = self.settings;
        Ok(Listener { socket, tls: self.tls, front: ListenerPolicy { open, services, url_public, proxies, origins } })
    }
}

impl PlannedListener {
    /// Tests whether the socket can be bound. Returns a warning if the port is in use or not permitted.
    ///
    /// # Errors
    /// If the address is not this machine's.
    pub async fn probe(&self) -> Result<Option<String>> {
        match TcpListener::bind(self.address).await {
            Ok(_) => Ok(None),
            Err(error) if matches!(error.kind(), ErrorKind::AddrInUse | ErrorKind::PermissionDenied) => {
                Ok(Some(self.bind_error(&error).to_string()))
            }
            Err(error) => Err(self.bind_error(&error)),
        }
    }

    /// Why its socket was not opened, and what to do.
    fn bind_error(&self, error: &io::Error) -> anyhow::Error {
        let (status, advice) = match error.kind() {
            ErrorKind::AddrInUse => {
                (Status::Later, ": another program is using the port; stop it or choose another port")
            }
            ErrorKind::AddrNotAvailable => (Status::Wrong, ": the address does not belong to this machine"),
            ErrorKind::PermissionDenied => (Status::Failed, ": ports below 1024 require root or CAP_NET_BIND_SERVICE"),
            _ => (Status::Failed, ""),
        };
        exit::with(status, format!("cannot listen on {} ({}): {error}{advice}", self.address, self.settings.name))
    }
}

async fn resolve(host_and_port: &str) -> Result<SocketAddr> {
    let found = tokio::net::lookup_host(host_and_port).await.map_err(|error| {
        // DNS may not be up yet at boot, and status 2 would keep systemd from retrying.
        let status = if error.kind() == ErrorKind::InvalidInput || host_and_port.contains('/') {
            Status::Wrong
        } else {
            Status::Later
        };
        exit::with(status, error.to_string())
    });
    found?.next().context("the host name did not resolve")
}

/// How to create the first key before the server runs.
const CREATE_KEY_HINT: &str = "`highwater key create --data DIR --scopes admin` (DIR is the server's data directory)";

/// Advice for a server that is meant to be local.
const LOCAL_ONLY_HINT: &str = "For local use only, listen on 127.0.0.1 or [::1]";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    /// Whether the file's first listener is open. Fails if it is rejected.
    async fn check_exposure(file: &str, keys: bool) -> Result<bool> {
        let settings = Settings::resolve(&Default::default(), |_| None, Some(&file.parse()?))?;
        let pds_is_public = settings.pds()?.is_some_and(|pds| pds.is_public());
        let planned = PlannedListener::new(settings.listeners()?.remove(0), pds_is_public).await?;
        planned.check_keys(keys)?;
        Ok(planned.is_open())
    }

    #[tokio::test]
    async fn public_listener_requires_keys_and_tls() {
        const PROXY: &str = "behind_proxy = \"10.0.0.1\"\n";
        const URL: &str = "public_url = \"https://s.example.com\"\n";
        for local in ["127.0.0.1:0", "[::1]:0", "localhost:0", "[::ffff:127.0.0.1]:0"] {
            let listen = format!("listen = \"{local}\"\n");
            assert!(check_exposure(&listen, false).await.unwrap(), "{local} should be allowed without keys");
            for passed_on in [PROXY, URL] {
                let file = format!("{listen}{passed_on}");
                let error = check_exposure(&file, false).await.expect_err(&file).to_string();
                assert!(error.contains("remove behind_proxy and public_url"), "it listens on loopback: {error}");
                assert!(error.contains("no API keys") && error.contains("highwater key create"), "{error}");
                assert!(!check_exposure(&file, true).await.unwrap(), "{file} should require keys");
            }
        }
        for public in ["0.0.0.0:0", "[::]:0", "192.0.2.1:0"] {
            let listen = format!("listen = \"{public}\"\n");
            for (rest, keys, words) in [
                ("", false, "without TLS"),
                ("", true, "without TLS"),
                (URL, true, "without TLS"),
                (PROXY, false, "no API keys"),
            ] {
                let error = check_exposure(&format!("{listen}{rest}"), keys).await.expect_err(public).to_string();
                assert!(error.contains(words) && error.contains("127.0.0.1"), "{public} {rest}: {error}");
            }
            assert!(!check_exposure(&format!("{listen}{PROXY}"), true).await.unwrap(), "{public} should require keys");
        }
    }

    /// A PDS with a zone is public, even if its proxy is not declared.
    #[tokio::test]
    async fn a_zone_ends_open_mode_and_localhost_does_not() {
        const LISTEN: &str = "listen = \"127.0.0.1:0\"\n[pds]\n";
        for public in ["zone = \"pds.example.com\"", "public_url = \"https://pds.example.com\""] {
            let error = check_exposure(&format!("{LISTEN}{public}"), false).await.expect_err(public).to_string();
            assert!(error.contains("pds.zone") && error.contains("highwater key create"), "{error}");
            assert!(!check_exposure(&format!("{LISTEN}{public}"), true).await.unwrap(), "{public} should require keys");
            assert!(check_exposure(&format!("{LISTEN}{public}\nenabled = false"), false).await.unwrap(), "no PDS data");
        }
        assert!(check_exposure(&format!("{LISTEN}zone = \"localhost:4437\""), false).await.unwrap());
    }

    #[tokio::test]
    async fn two_listeners_of_one_address_collide() {
        let planned = async |address: &str| {
            let file = format!("listen = \"{address}\"\nbehind_proxy = \"10.0.0.1\"");
            let settings = Settings::resolve(&Default::default(), |_| None, Some(&file.parse().unwrap())).unwrap();
            PlannedListener::new(settings.listeners().unwrap().remove(0), false).await.unwrap()
        };
        for (a, b, collide) in [
            ("127.0.0.1:9", "127.0.0.1:9", true),
            ("127.0.0.1:9", "127.0.0.1:10", false),
            ("127.0.0.1:9", "127.0.0.2:9", false),
            ("0.0.0.0:9", "127.0.0.1:9", true),
            ("127.0.0.1:9", "[::]:9", true),
            ("0.0.0.0:9", "[::1]:9", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
        ] {
            assert_eq!(planned(a).await.collides(&planned(b).await), collide, "{a} {b}");
        }
        let elsewhere = planned("203.0.113.9:9").await.probe().await.unwrap_err().to_string();
        assert!(elsewhere.contains("does not belong to this machine"), "{elsewhere}");
        let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let warning = planned(&taken.local_addr().unwrap().to_string()).await.probe().await.unwrap().unwrap();
        assert!(warning.contains("another program"), "{warning}");
    }
}
