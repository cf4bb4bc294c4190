//! Strict parsing of response headers.

use highwater_base::{Incarnation, Offset, limits};
use std::ops::Range;
use thiserror::Error;
use ureq::http::HeaderMap;

/// Why a header is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum HeaderFault {
    /// It is repeated.
    #[error("the header {0} is repeated")]
    Repeated(&'static str),
    /// Its value is malformed.
    #[error("the header {0} has an invalid value")]
    Malformed(&'static str),
    /// It is required but missing.
    #[error("the header {0} is missing")]
    Missing(&'static str),
    /// It is not allowed in this response.
    #[error("the header {0} is not allowed in this response")]
    Stray(&'static str),
}

/// Response headers in arrival order. Names are case-insensitive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Headers {
    /// All names and values, in one allocation.
    bytes: Vec<u8>,
    /// Where each name and its value are.
    fields: Vec<(Range<usize>, Range<usize>)>,
}

impl Headers {
    /// Collects fields.
    pub fn new<N: Into<String>, V: Into<Vec<u8>>>(fields: impl IntoIterator<Item = (N, V)>) -> Self {
        let mut headers = Self::default();
        for (name, value) in fields {
            headers.push(&name.into(), &value.into());
        }
        headers
    }

    pub(crate) fn of_map(map: &HeaderMap) -> Self {
        const USUAL_BYTES: usize = 512;
        let mut headers = Self { bytes: Vec::with_capacity(USUAL_BYTES), fields: Vec::with_capacity(map.len()) };
        for (name, value) in map {
            headers.push(name.as_str(), value.as_bytes());
        }
        headers
    }

    fn push(&mut self, name: &str, value: &[u8]) {
        let name_start = self.bytes.len();
        let value_start = name_start + name.len();
        self.bytes.extend_from_slice(name.as_bytes());
        self.bytes.extend_from_slice(value);
        self.fields.push((name_start..value_start, value_start..self.bytes.len()));
    }

    fn values(&self, wanted: &str) -> impl Iterator<Item = &[u8]> {
        let named =
            self.fields.iter().filter(|(name, _)| self.bytes[name.clone()].eq_ignore_ascii_case(wanted.as_bytes()));
        named.map(|(_, value)| &self.bytes[value.clone()])
    }

    /// Returns a header's single value, trimmed.
    /// # Errors
    /// `Repeated`; `Malformed` if the value is not text.
    pub fn text(&self, name: &'static str) -> Result<Option<&str>, HeaderFault> {
        let mut values = self.values(name);
        let Some(value) = values.next() else { return Ok(None) };
        if values.next().is_some() {
            return Err(HeaderFault::Repeated(name));
        }
        let text = std::str::from_utf8(value).map_err(|_| HeaderFault::Malformed(name))?;
        Ok(Some(text.trim_matches([' ', '\t'])))
    }

    /// Whether the header is present.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.values(name).next().is_some()
    }

    /// Parses a header with `parse`.
    /// # Errors
    /// As [`Headers::text`]; `Malformed` if `parse` fails.
    pub fn parsed<T>(&self, name: &'static str, parse: fn(&str) -> Option<T>) -> Result<Option<T>, HeaderFault> {
        self.text(name)?.map(|text| parse(text).ok_or(HeaderFault::Malformed(name))).transpose()
    }

    /// Like [`Headers::parsed`], for a required header.
    /// # Errors
    /// As [`Headers::parsed`], or `Missing`.
    pub fn required<T>(&self, name: &'static str, parse: fn(&str) -> Option<T>) -> Result<T, HeaderFault> {
        self.parsed(name, parse)?.ok_or(HeaderFault::Missing(name))
    }

    /// A flag: exactly `true`, or absent.
    /// # Errors
    /// `Malformed` for any other value.
    pub fn flag(&self, name: &'static str) -> Result<bool, HeaderFault> {
        self.parsed(name, |text| (text == "true").then_some(())).map(|set| set.is_some())
    }

    /// Parses a 20-digit offset.
    /// # Errors
    /// As [`Headers::parsed`].
    pub fn offset(&self, name: &'static str) -> Result<Option<Offset>, HeaderFault> {
        self.parsed(name, Offset::parse_padded)
    }

    /// Parses an incarnation ID.
    /// # Errors
    /// As [`Headers::parsed`].
    pub fn incarnation(&self, name: &'static str) -> Result<Option<Incarnation>, HeaderFault> {
        self.parsed(name, Incarnation::parse)
    }
}

/// Canonical decimal: digits only, no leading zero.
#[must_use]
pub fn canonical_decimal(text: &str) -> Option<u64> {
    let canonical = text == "0" || (!text.starts_with('0') && text.bytes().all(|b| b.is_ascii_digit()));
    canonical.then(|| text.parse().ok()).flatten()
}

/// A producer's epoch or sequence number: canonical decimal up to 2^53 - 1.
#[must_use]
pub fn producer_number(text: &str) -> Option<u64> {
    canonical_decimal(text).filter(|&number| number <= limits::PRODUCER_NUMBER_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_header_is_an_error_and_whitespace_is_trimmed() {
        let headers = Headers::new([("Stream-Closed", "\t true "), ("a", "1"), ("A", "1")]);
        assert_eq!(headers.flag("stream-closed"), Ok(true));
        assert_eq!(headers.text("a"), Err(HeaderFault::Repeated("a")));
        assert_eq!(headers.flag("stream-open"), Ok(false));
    }

    #[test]
    fn numbers_have_one_spelling() {
        for bad in ["", "00", "01", "+1", "-1", "1 ", "9007199254740992", "18446744073709551616"] {
            assert_eq!(producer_number(bad), None, "{bad:?}");
        }
        assert_eq!(producer_number("9007199254740991"), Some(limits::PRODUCER_NUMBER_MAX));
        assert_eq!(producer_number("0"), Some(0));
    }
}
