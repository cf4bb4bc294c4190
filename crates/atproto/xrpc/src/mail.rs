//! Sends email through the operator's SMTP server.

use axum::http::Uri;
use highwater_base::Lock as _;
use mail_send::mail_builder::MessageBuilder;
use mail_send::smtp::message::Parameters;
use mail_send::{SmtpClient, SmtpClientBuilder};
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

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

/// The content of an email.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Content<'a> {
    Text(&'a str),
    Html(&'a str),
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
    /// Why the server rejected an email, until it accepts one.
    rejection: Arc<Mutex<Option<String>>>,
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

/// Whether a reply to `RCPT` concerns only that address. Servers also reject the sender or the relaying there, which
/// their enhanced status code (RFC 3463) shows.
fn is_about_recipient(code: u16, enhanced: [u8; 3]) -> bool {
    match enhanced {
        [0, ..] => matches!(code, 450 | 452 | 501 | 550..=553),
        [_, 1, 7 | 8] => false,
        [_, subject, _] => matches!(subject, 1 | 2),
    }
}

impl Mailer {
    /// Takes `smtps://user:password@host:465` for TLS, or `smtp://user:password@host:587` for STARTTLS. A loopback
    /// server is reached without STARTTLS, unless the URL has `?requireTLS=true`. Another one is if it has
    /// `?ignoreTLS=true`.
    /// # Errors
    /// What is wrong with the URL or the address. The text never quotes the URL.
    pub fn new(url: &str, from: &str) -> Result<Self, &'static str> {
        const FORM: &str = "the SMTP URL must have the form smtps://user:password@host:465 or smtp://host:587";
        let uri: Uri = url.trim().parse().map_err(|_| FORM)?;
        let host = uri.host().ok_or(FORM)?;
        let options = || uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
        let is_on = |option: &str| options().any(|(name, value)| name == option && ["true", "1"].contains(&value));
        let (security, port) = match uri.scheme_str() {
            Some("smtps") => (Security::Implicit, 465),
            Some("smtp") if (is_loopback(host) || is_on("ignoreTLS")) && !is_on("requireTLS") => (Security::Plain, 587),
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
            rejection: Arc::default(),
        })
    }

    /// Whether nothing is sent unless the server offers STARTTLS.
    #[must_use]
    pub fn needs_starttls(&self) -> bool {
        self.security == Security::StartTls
    }

    pub(crate) async fn send(&self, to: &str, subject: &str, content: Content<'_>) -> Result<(), mail_send::Error> {
        let message = MessageBuilder::new().from(self.from.as_str()).to(to).subject(subject);
        let message = match content {
            Content::Text(text) => message.text_body(text),
            Content::Html(html) => message.html_body(html),
        };
        let message = message.write_to_vec().map_err(mail_send::Error::Io)?;
        match self.connect_and_send(Some((to, message.as_slice()))).await {
            rejected @ Err(mail_send::Error::UnexpectedReply(_)) => rejected,
            other => self.record_connection(other),
        }
    }

    /// Why email cannot be sent. An unknown recipient is no problem, since anyone can mistype an address.
    pub(crate) fn problem(&self) -> Option<String> {
        self.outage().or_else(|| self.rejection.locked().clone())
    }

    fn outage(&self) -> Option<String> {
        self.outage.locked().clone()
    }

    /// Whether an outage continues. During one, this connects again.
    pub(crate) async fn is_still_down(&self) -> bool {
        self.outage().is_some() && self.connect_and_send(None).await.is_err()
    }

    fn record_connection<T>(&self, connected: Result<T, mail_send::Error>) -> Result<T, mail_send::Error> {
        let outage = connected.as_ref().err().map(ToString::to_string);
        *self.outage.locked() = outage;
        connected
    }

    async fn connect_and_send(&self, message: Option<(&str, &[u8])>) -> Result<(), mail_send::Error> {
        highwater_http::outbound::rehearsal::check()?;
        let mut client =
            SmtpClientBuilder::new_with_tls_connector(self.host.as_str(), self.port, Arc::clone(&TLS).into());
        client.tls_hostname = self.host.trim_matches(['[', ']']);
        client = client.implicit_tls(self.security == Security::Implicit).timeout(TIMEOUT);
        if let Some((user, password)) = &self.login {
            client = client.credentials((user.as_str(), password.as_str()));
        }
        if self.security == Security::Plain {
            let connection = self.record_connection(client.connect_plain().await)?;
            self.transmit(connection, message).await
        } else {
            let connection = self.record_connection(client.connect().await)?;
            self.transmit(connection, message).await
        }
    }

    async fn transmit<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut connection: SmtpClient<T>,
        message: Option<(&str, &[u8])>,
    ) -> Result<(), mail_send::Error> {
        let Some((to, bytes)) = message else { return Ok(()) };
        let parameters = Parameters::default();
        let mut sent = connection.mail_from(&self.from, &parameters).await;
        if sent.is_ok() {
            sent = connection.rcpt_to(to, &parameters).await;
            if let Err(mail_send::Error::UnexpectedReply(reply)) = &sent
                && is_about_recipient(reply.code, reply.esc)
            {
                return sent;
            }
        }
        if sent.is_ok() {
            sent = connection.data(bytes).await.map(drop);
        }
        if matches!(sent, Ok(()) | Err(mail_send::Error::UnexpectedReply(_))) {
            let rejection = sent.as_ref().err().map(ToString::to_string);
            *self.rejection.locked() = rejection;
        }
        sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_is_required_except_on_loopback_or_on_request() {
        for (url, security, port) in [
            ("smtps://localhost", Security::Implicit, 465),
            ("smtp://user:password@mail.test", Security::StartTls, 587),
            ("smtp://localhost.mail.test:25?requireTLS=false", Security::StartTls, 25),
            ("smtp://relay:25/?pool=true&ignoreTLS=true", Security::Plain, 25),
            ("smtp://relay?ignoreTLS=false", Security::StartTls, 587),
            ("smtp://relay?ignoreTLS=true&requireTLS=1", Security::StartTls, 587),
            ("smtps://relay?ignoreTLS=true", Security::Implicit, 465),
            ("smtp://[::1]:25", Security::Plain, 25),
            ("smtp://127.0.0.1:25?requireTLS=true", Security::StartTls, 25),
        ] {
            let mailer = Mailer::new(url, "pds@mail.test").expect("a valid URL");
            assert_eq!((mailer.security, mailer.port), (security, port), "{url}");
        }
    }

    #[tokio::test]
    async fn rejected_email_is_a_problem_unless_its_recipient_is_unknown() {
        use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
        let mailer = Mailer::new("smtp://localhost", "pds@mail.test").expect("a valid URL");
        let accepted = &["250 ok", "250 ok", "354 go on", "250 ok"][..];
        for (replies, is_problem) in [
            (&["250 ok", "550 5.1.1 no such user"][..], false),
            (&["250 ok", "550 no such user"], false),
            (&["550 unknown sender"], true),
            (accepted, false),
            (&["250 ok", "554 5.7.1 relay access denied"], true),
            (&["250 ok", "550 5.1.1 no such user"], true),
            (accepted, false),
            (&["250 ok", "250 ok", "354 go on", "554 the sender is not verified"], true),
        ] {
            let (stream, server) = tokio::io::duplex(1_024);
            let respond = async {
                let mut server = BufReader::new(server);
                for (index, reply) in replies.iter().enumerate() {
                    let (mut text, end) = (String::new(), if index == 3 { "\r\n.\r\n" } else { "\r\n" });
                    while !text.ends_with(end) {
                        assert!(server.read_line(&mut text).await.expect("a line") > 0);
                    }
                    server.write_all(format!("{reply}\r\n").as_bytes()).await.expect("a reply");
                }
            };
            let sending = mailer.transmit(SmtpClient { stream, timeout: TIMEOUT }, Some(("a@mail.test", b"text")));
            let (sent, ()) = tokio::join!(sending, respond);
            assert_eq!((sent.is_ok(), mailer.problem().is_some()), (replies == accepted, is_problem), "{replies:?}");
        }
    }
}
