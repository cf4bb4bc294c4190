//! Query string parsing.

use crate::error::{Error, Result};
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The query parameters, in request order. Unknown ones are ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Parses a query string.
    /// # Errors
    /// `InvalidRequest` if it is not percent-encoded UTF-8.
    pub fn parse(query: Option<&str>) -> Result<Self> {
        let parts = query.unwrap_or_default().split('&').filter(|part| !part.is_empty());
        let pairs = parts.map(|part| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            Ok((decode(name)?, decode(value)?))
        });
        pairs.collect::<Result<_>>().map(Self)
    }

    /// Parses the query of a URL as the reference PDS does. An empty parameter is absent, because some clients send
    /// every parameter that they did not set. A malformed escape stays as it is.
    pub(crate) fn of_url(query: Option<&str>) -> Self {
        let pairs = form_urlencoded::parse(query.unwrap_or_default().as_bytes()).into_owned();
        Self(pairs.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// All values of a parameter, in order.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// An optional parameter.
    /// # Errors
    /// `InvalidRequest` if it is repeated.
    pub fn optional(&self, name: &str) -> Result<Option<&str>> {
        let mut values = self.0.iter().filter(|(key, _)| key == name).map(|(_, value)| value.as_str());
        let first = values.next();
        match values.next() {
            // Paging loops often start with an empty cursor.
            None => Ok(first.filter(|value| !value.is_empty() || !["cursor", "since"].contains(&name))),
            Some(_) => Err(Error::invalid(format!("the parameter {name} is repeated"))),
        }
    }

    /// A required parameter.
    /// # Errors
    /// `InvalidRequest` if it is missing or repeated.
    pub fn required(&self, name: &str) -> Result<&str> {
        self.optional(name)?.ok_or_else(|| Error::invalid(format!("the parameter {name} is missing")))
    }

    /// A required parameter, parsed with `FromStr`.
    /// # Errors
    /// `InvalidRequest` if it is missing, repeated or invalid.
    pub fn parsed<T: FromStr<Err: std::fmt::Display>>(&self, name: &str) -> Result<T> {
        parsed(name, self.required(name)?)
    }

    /// Like [`Self::parsed`], for an optional parameter.
    /// # Errors
    /// `InvalidRequest` if it is repeated or invalid.
    pub fn parsed_optional<T: FromStr<Err: std::fmt::Display>>(&self, name: &str) -> Result<Option<T>> {
        self.optional(name)?.map(|text| parsed(name, text)).transpose()
    }

    /// An integer parameter within `bounds`.
    /// # Errors
    /// `InvalidRequest` if it is repeated, invalid or out of range.
    pub fn integer(&self, name: &str, bounds: RangeInclusive<u64>, default: u64) -> Result<u64> {
        let Some(text) = self.optional(name)? else { return Ok(default) };
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let number = text.parse().ok().filter(|number| digits && bounds.contains(number));
        let (low, high) = (bounds.start(), bounds.end());
        number.ok_or_else(|| Error::invalid(format!("the parameter {name} must be an integer from {low} to {high}")))
    }

    /// A boolean parameter, false by default.
    /// # Errors
    /// `InvalidRequest` if it is repeated or invalid.
    pub fn boolean(&self, name: &str) -> Result<bool> {
        match self.optional(name)? {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(Error::invalid(format!("the parameter {name} must be true or false"))),
        }
    }
}

fn parsed<T: FromStr<Err: std::fmt::Display>>(name: &str, text: &str) -> Result<T> {
    text.parse().map_err(|error| Error::invalid(format!("invalid parameter {name}: {error}")))
}

/// Decodes percent escapes and plus signs.
fn decode(text: &str) -> Result<String> {
    // The library passes malformed escapes through.
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    if !text.split('%').skip(1).all(is_escape) {
        return Err(Error::invalid("invalid percent-encoding in the query"));
    }
    let decoded = percent_encoding::percent_decode_str(&text.replace('+', " ")).decode_utf8().map(String::from);
    decoded.map_err(|_| Error::invalid("the query is not valid UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_repo::Cid;

    #[test]
    fn parameters_are_form_decoded() {
        let query =
            Query::parse(Some("did=did%3Aweb%3Aa.example&cids=a&cids=b&&text=a+b%C3%A9&flag=true")).expect("fine");
        assert_eq!(query.required("did").expect("exists"), "did:web:a.example");
        assert_eq!(query.all("cids").collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(query.optional("text").expect("once"), Some("a bé"));
        assert!(query.boolean("flag").expect("a boolean") && !query.boolean("other").expect("absent"));
        assert!(query.optional("cids").is_err(), "the parameter is repeated");
        assert!(query.required("other").is_err() && query.parsed::<Cid>("text").is_err());
        for bad in ["a=%", "a=%4", "a=%zz", "a=%ff"] {
            assert!(Query::parse(Some(bad)).is_err(), "{bad}");
        }
    }

    #[test]
    fn integers_are_validated_and_range_checked() {
        let limit =
            |text: &str| Query::parse(Some(&format!("limit={text}"))).expect("fine").integer("limit", 1..=100, 50);
        assert_eq!(limit("7").expect("fine"), 7);
        for bad in ["0", "101", "-1", "+1", "1.5", "", "x", "99999999999999999999"] {
            let encoded = bad.replace('+', "%2B");
            assert!(limit(&encoded).is_err(), "{bad}");
        }
        assert_eq!(Query::default().integer("limit", 1..=100, 50).expect("absent"), 50);
    }
}
