//! Mutual TLS from one cluster secret: it seeds the CA key, and each process issues itself a certificate.

use crate::hello::Mismatch;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The name in every node's certificate.
pub(crate) const NAME: &str = "peer.highwater.invalid";

/// How long a connection may be silent or stalled. Idle senders write an empty frame every second.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// PKCS #8 header of an Ed25519 seed (RFC 8410, section 7).
const PKCS8_ED25519: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

type Failure = Box<dyn Error + Send + Sync>;

fn authority(secret: &[u8; 32]) -> Result<(CertificateParams, KeyPair), Failure> {
    let seed = blake3::derive_key("highwater peer certificate authority 1", secret);
    let key = PrivatePkcs8KeyDer::from([&PKCS8_ED25519[..], &seed].concat());
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "Highwater cluster");
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    Ok((ca, KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519)?))
}

/// Presents a certificate of `secret`, and accepts those of `secret` and of `others`.
pub(crate) fn configs(
    secret: &[u8; 32],
    others: &[[u8; 32]],
) -> Result<(Arc<ClientConfig>, Arc<ServerConfig>), Failure> {
    let mut roots = RootCertStore::empty();
    for accepted in others.iter().chain([secret]) {
        let (ca, key) = authority(accepted)?;
        roots.add(ca.self_signed(&key)?.into())?;
    }
    let (ca, ca_key) = authority(secret)?;
    let roots = Arc::new(roots);

    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    let chain = vec![CertificateParams::new([NAME.to_owned()])?.signed_by(&key, &Issuer::new(ca, ca_key))?.into()];
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());

    #[expect(deprecated, reason = "`deny.toml` says why TLS uses ring")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider)).build()?;
    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())?;
    server.send_tls13_tickets = 0;
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    Ok((Arc::new(client), Arc::new(server)))
}

/// Explains a failed handshake.
pub(crate) fn explain(error: io::Error) -> io::Error {
    if error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()) {
        return io::Error::other(Mismatch(format!(
            "wrong certificate: the two nodes do not share a cluster secret ({error}). Join the node again with an empty \
             data directory"
        )));
    }
    error
}
