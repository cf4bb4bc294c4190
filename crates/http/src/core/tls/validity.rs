//! A certificate's validity period (RFC 5280, section 4.1).
//!
//! Nothing else is checked here. The TLS library checks that the key matches.

use crate::core::date::render;
use highwater_base::Millis;
use x509_parser::time::ASN1Time;

/// How long before expiry warnings start. For short-lived certificates, which are renewed late by design, it is a
/// quarter of the lifetime.
const SOON_MS: u64 = 14 * 86_400_000;

/// A certificate's validity period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// Its start.
    pub from: Millis,
    /// Its end.
    pub until: Millis,
}

/// A certificate's validity status at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateStatus {
    /// It is valid.
    InForce,
    /// It is valid but expires soon.
    EndsSoon,
    /// It has expired.
    Expired,
    /// It is not yet valid.
    NotYet,
}

impl CertificateStatus {
    /// Whether clients accept it.
    #[must_use]
    pub fn is_good(self) -> bool {
        matches!(self, Self::InForce | Self::EndsSoon)
    }

    /// Its name in the status.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::InForce => "in_force",
            Self::EndsSoon => "ends_soon",
            Self::Expired => "expired",
            Self::NotYet => "not_yet",
        }
    }
}

impl Validity {
    /// Parses the period from a DER certificate.
    #[must_use]
    pub fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let millis = |time: ASN1Time| Millis(u64::try_from(time.timestamp()).unwrap_or(0) * 1_000);
        Some(Self { from: millis(certificate.validity.not_before), until: millis(certificate.validity.not_after) })
    }

    /// The status at `now`.
    #[must_use]
    pub fn at(&self, now: Millis) -> CertificateStatus {
        let soon_ms = SOON_MS.min(self.until.since(self.from) / 4);
        match () {
            () if now < self.from => CertificateStatus::NotYet,
            () if now > self.until => CertificateStatus::Expired,
            () if self.until.since(now) < soon_ms => CertificateStatus::EndsSoon,
            () => CertificateStatus::InForce,
        }
    }

    /// The expiry time, formatted in UTC.
    #[must_use]
    pub fn end(&self) -> String {
        render(self.until)
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::CertificateStatus as Standing;

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn certificate(from: (i32, u8, u8), until: (i32, u8, u8)) -> Vec<u8> {
        let mut parameters = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
        parameters.not_before = rcgen::date_time_ymd(from.0, from.1, from.2);
        parameters.not_after = rcgen::date_time_ymd(until.0, until.1, until.2);
        let key = rcgen::KeyPair::generate().expect("a key");
        parameters.self_signed(&key).expect("a certificate").der().to_vec()
    }

    #[test]
    fn both_certificate_time_formats_are_parsed() {
        let der = certificate((2026, 1, 2), (2026, 3, 4));
        let read = Validity::of(&der).expect("readable");
        assert_eq!(
            (render(read.from), read.end()),
            ("2026-01-02T00:00:00.000Z".into(), "2026-03-04T00:00:00.000Z".into())
        );
        let read = Validity::of(&certificate((1975, 1, 1), (4096, 1, 1))).expect("readable");
        assert_eq!(
            (render(read.from), read.end()),
            ("1975-01-01T00:00:00.000Z".into(), "4096-01-01T00:00:00.000Z".into())
        );
    }

    /// The files may contain anything.
    #[test]
    fn invalid_certificate_has_no_validity() {
        let der = certificate((2026, 1, 2), (2026, 3, 4));
        for cut in 0..der.len() {
            assert_eq!(Validity::of(&der[..cut]), None, "cut at {cut}");
        }
        let mut read = 0;
        for at in 0..200 {
            for with in [0, 0x30, 0x7f, 0x80, 0x84, 0xff] {
                let mut corrupted = der.clone();
                corrupted[at] = with;
                read += usize::from(Validity::of(&corrupted).is_some());
            }
        }
        assert!((1..1_200).contains(&read), "some but not all corrupted certificates should parse: {read}");
    }

    #[test]
    fn warning_starts_14_days_or_a_quarter_before_expiry() {
        let at = |days: u64| Millis(days * DAY_MS);
        let year = Validity { from: at(100), until: at(465) };
        for (day, status) in [
            (99, CertificateStatus::NotYet),
            (100, CertificateStatus::InForce),
            (451, CertificateStatus::InForce),
            (452, CertificateStatus::EndsSoon),
            (465, CertificateStatus::EndsSoon),
            (466, CertificateStatus::Expired),
        ] {
            assert_eq!(year.at(at(day)), status, "day {day}");
        }
        let short = Validity { from: at(0), until: at(8) };
        assert_eq!((short.at(at(6)), short.at(at(7))), (CertificateStatus::InForce, CertificateStatus::EndsSoon));
    }
}
