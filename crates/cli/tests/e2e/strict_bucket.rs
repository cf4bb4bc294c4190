//! Runs `strict_bucket.py`, which verifies signatures with botocore and enforces Amazon's rules.

use crate::fixture::{program, script};
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};

pub struct StrictBucket {
    process: Child,
    pub endpoint: &'static str,
}

impl StrictBucket {
    pub fn start() -> Self {
        Self::with_dialect("amazon")
    }

    pub fn with_dialect(dialect: &str) -> Self {
        let mut python = program("/usr/bin/python3");
        let mut process =
            python.arg(script("strict_bucket.py")).arg(dialect).stdout(Stdio::piped()).spawn().expect("Python runs");
        let mut port = String::new();
        BufReader::new(process.stdout.take().expect("it is piped")).read_line(&mut port).expect("a line");
        let port: u16 = port.trim().parse().expect("the bucket starts; it needs python3-botocore");
        Self { process, endpoint: format!("http://127.0.0.1:{port}").leak() }
    }

    /// Changes its state, and returns all of it.
    pub fn control(&self, changes: Value) -> Value {
        let mut response =
            ureq::post(format!("{}/control", self.endpoint)).send(changes.to_string()).expect("a response");
        serde_json::from_slice(&response.body_mut().read_to_vec().expect("a body")).expect("JSON")
    }

    pub fn environment(&self, more: &[(&'static str, &'static str)]) -> Vec<(&'static str, &'static str)> {
        let own = [
            ("AWS_ACCESS_KEY_ID", "first"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_SESSION_TOKEN", ""),
            ("AWS_REGION", "eu-central-1"),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ENDPOINT_URL", self.endpoint),
            ("AWS_ENDPOINT_URL_S3", self.endpoint),
            ("AWS_METADATA_ENDPOINT", self.endpoint),
            ("GOOGLE_BASE_URL", self.endpoint),
            ("GOOGLE_BEARER_TOKEN", "secret"),
            ("GOOGLE_ALLOW_HTTP", "true"),
            ("AZURE_STORAGE_CONNECTION_STRING", ""),
            ("AZURE_STORAGE_ENDPOINT", self.endpoint),
            ("AZURE_STORAGE_ACCOUNT", "account"),
            ("AZURE_STORAGE_TOKEN", "secret"),
            ("AZURE_ALLOW_HTTP", "true"),
        ];
        [&own, more].concat()
    }

    pub fn violations(&self) -> Value {
        self.control(json!({}))["violations"].take()
    }
}

impl Drop for StrictBucket {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}
