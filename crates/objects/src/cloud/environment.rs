//! The variables that configure a client. The library panics on a value that is not valid in a URL or a header, so each
//! is checked first. No error repeats a value, which may be a secret.

use anyhow::{Context as _, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

pub(super) struct Environment {
    values: BTreeMap<String, String>,
    /// The names that were given with the prefix.
    own: BTreeSet<String>,
}

impl Environment {
    /// The variables that are not empty. Those with `prefix` replace those without.
    pub fn new(prefix: &str, all: impl Iterator<Item = (String, String)>) -> Self {
        let trimmed = all.map(|(name, value)| (name, value.trim().to_owned()));
        let mut values = BTreeMap::from_iter(trimmed.filter(|(_, value)| !value.is_empty()));
        let own =
            values.iter().filter_map(|(name, value)| Some((name.strip_prefix(prefix)?.to_owned(), value.clone())));
        let own = BTreeMap::from_iter(own);
        values.extend(own.clone());
        Self { values, own: own.into_keys().collect() }
    }

    /// Whether such a variable was given with the prefix.
    pub fn has_own(&self, is_wanted: impl Fn(&str) -> bool) -> bool {
        self.own.iter().any(|name| is_wanted(name))
    }

    /// Forgets such variables, unless they were given with the prefix.
    pub fn remove_general(&mut self, is_unwanted: impl Fn(&str) -> bool) {
        self.values.retain(|name, _| self.own.contains(name) || !is_unwanted(name));
    }

    /// One variable with the prefix replaces all general ones of its group, so that no secret goes to the wrong place.
    pub fn isolate(&mut self, is_in_group: impl Fn(&str) -> bool) {
        if self.has_own(&is_in_group) {
            self.remove_general(is_in_group);
        }
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    pub fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(is_true)
    }

    /// The library's settings whose variables start with `family`, each with the variable's name and value.
    pub fn settings<K: FromStr>(&self, family: &str) -> impl Iterator<Item = (K, &str, &str)> {
        let variables = self.values.iter().filter(move |(name, _)| name.starts_with(family));
        variables.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, &**name, &**value)))
    }

    /// `permission` names the variable that allows an endpoint without TLS.
    pub fn check_endpoint(&self, endpoint: &str, permission: &str) -> Result<()> {
        let is_allowed = url(endpoint)?.scheme() == "https" || self.is_true(permission);
        ensure!(is_allowed, "a URL with http:// needs {permission}=true");
        Ok(())
    }
}

pub(super) fn is_true(text: &str) -> bool {
    ["1", "true", "on", "yes", "y"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

pub(super) fn check_line(value: &str) -> Result<()> {
    ensure!(!value.contains(char::is_control), "it has a line break");
    Ok(())
}

/// Whether the name of a bucket, an account or a region can be part of a URL.
pub(super) fn is_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    text.bytes().all(is_plain) && url(&format!("https://s3.{text}.example")).is_ok()
}

pub(super) fn url(text: &str) -> Result<reqwest::Url> {
    let has_scheme = text.parse::<hyper::Uri>().is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    text.parse().ok().filter(|_| has_scheme).context("this must be a URL such as https://s3.example.com")
}
