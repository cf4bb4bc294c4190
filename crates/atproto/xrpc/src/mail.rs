//! Sends email through the operator's SMTP server.

use axum::http::Uri;
use mail_send::SmtpClientBuilder;
use mail_send::mail_builder::MessageBuilder;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);
const ADDRESS_BYTES_MAX: usize = 254;

/// Trusts what outgoing HTTPS requests trust. The library's default fails on a machine without CA certificates.
static TLS: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| Arc::new(highwater_http::outbound::tls_config()));

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Security {
    Implicit,
    StartTls,
    Plain,
}

/// An SMTP server and the sender's address.
#[derive(Clone)]
pub struct Mailer {
    host: String,
    port: u16,
    security: Security,
    login: Option<(String, String)>,
    from: String,
    /// Why the last connection failed, if it did.
    outage: Arc<Mutex<Option<String>>>,
}

impl fmt::Debug for Mailer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailer").field("host", &self.host).field("port", &self.port).finish_non_exhaustive()
    }
}

/// Whether this is a plain address, which is safe to put in a header or an SMTP command.
pub(crate) fn is_address(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_graphic() || c.is_alphanumeric();
    let is_part = |part: &str| !part.is_empty() && part.chars().all(|c| is_plain(c) && !"@<>()[]\\,;:\"".contains(c));
    text.len() <= ADDRESS_BYTES_MAX && text.split_once('@').is_some_and(|(name, host)| is_part(name) && is_part(host))
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

impl Mailer {
    /// Takes `smtps://user:password@host:465` for TLS, or `smtp://user:password@host:587` for STARTTLS. A loopback
    /// server is reached without STARTTLS, unless the URL ends with `?requireTLS=true`.
    /// # Errors
    /// What is wrong with the URL or the address. The text never quotes the URL.
    pub fn new(url: &str, from: &str) -> Result<Self, &'static str> {
        const FORM: &str = "the SMTP URL must have the form smtps://user:password@host:465 or smtp://host:587";
        let uri: Uri = url.trim().parse().map_err(|_| FORM)?;
        let host = uri.host().ok_or(FORM)?;
        let requires_tls = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "requireTLS=true"));
        let (security, port) = match uri.scheme_str() {
            Some("smtps") => (Security::Implicit, 465),
            Some("smtp") if is_loopback(host) && !requires_tls => (Security::Plain, 587),
            Some("smtp") => (Security::StartTls, 587),
            _ => return Err(FORM),
        };
        if !is_address(from) {
            return Err("the sender must be an email address such as pds@example.com");
        }
        let authority = uri.authority().ok_or(FORM)?;
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let login = authority.as_str().rsplit_once('@').and_then(|(login, _)| login.split_once(':'));
        Ok(Self {
            host: host.to_owned(),
            port: authority.port_u16().unwrap_or(port),
            security,
            login: login.map(|(user, password)| (decode(user), decode(password))),
            from: from.to_owned(),
            outage: Arc::default(),
        })
    }

    pub(crate) async fn send(&self, to: &str, subject: &str, text: &str) -> Result<(), mail_send::Error> {
        let message = MessageBuilder::new().from(self.from.as_str()).to(to).subject(subject).text_body(text);
        match self.connect_and_send(Some(message)).await {
            rejected @ Err(mail_send::Error::UnexpectedReply(_)) => rejected,
            other => self.record_connection(other),
        }
    }

    /// Why the server cannot be used. A message that it rejects is no outage, since anyone can mistype an address.
    pub(crate) fn outage(&self) -> Option<String> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether an outage continues. During one, this connects again.
    pub(crate) async fn is_still_down(&self) -> bool {
        self.outage().is_some() && self.connect_and_send(None).await.is_err()
    }

    fn record_connection<T>(&self, connected: Result<T, mail_send::Error>) -> Result<T, mail_send::Error> {
        let outage = connected.as_ref().err().map(ToString::to_string);
        *self.outage.lock().unwrap_or_else(PoisonError::into_inner) = outage;
        connected
    }

    async fn connect_and_send(&self, message: Option<MessageBuilder<'_>>) -> Result<(), mail_send::Error> {
        highwater_http::outbound::rehearsal::check()?;
        let mut client =
            SmtpClientBuilder::new_with_tls_connector(self.host.as_str(), self.port, Arc::clone(&TLS).into());
        client.tls_hostname = self.host.trim_matches(['[', ']']);
        client = client.implicit_tls(self.security == Security::Implicit).timeout(TIMEOUT);
        if let Some((user, password)) = &self.login {
            client = client.credentials((user.as_str(), password.as_str()));
        }
        if self.security == Security::Plain {
            let mut connection = self.record_connection(client.connect_plain().await)?;
            let Some(message) = message else { return Ok(()) };
            connection.send(message).await.map(drop)
        } else {
            let mut connection = self.record_connection(client.connect().await)?;
            let Some(message) = message else { return Ok(()) };
            connection.send(message).await.map(drop)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_server_is_reached_without_tls() {
        for (url, security, port) in [
            ("smtps://localhost", Security::Implicit, 465),
            ("smtp://user:password@mail.test", Security::StartTls, 587),
            ("smtp://localhost.mail.test:25?requireTLS=false", Security::StartTls, 25),
            ("smtp://[::1]:25", Security::Plain, 25),
            ("smtp://127.0.0.1:25?requireTLS=true", Security::StartTls, 25),
        ] {
            let mailer = Mailer::new(url, "pds@mail.test").expect("a valid URL");
            assert_eq!((mailer.security, mailer.port), (security, port), "{url}");
        }
    }
}
