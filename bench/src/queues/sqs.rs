//! Benchmarks Highwater's SQS-compatible API with signed requests, against its native API and moto, an AWS emulator.

use super::{BYTES, JSON, rate, send, start, workers};
use crate::cell::Row;
use crate::daemon::{Daemon, block_on};
use crate::load::{self, Client, Repeat};
use crate::nodes::Setup;
use crate::subject::request;
use crate::wire::Wire;
use anyhow::{Context as _, Result};
use data_encoding::HEXLOWER;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::net::SocketAddr;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

const CONNECTIONS: usize = 64;
const QUEUE_URL: &str = "http://127.0.0.1/123456789012/bench";
const SIGNED_HEADERS: &str = "host;x-amz-date;x-amz-target";

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().to_vec()
}

/// Signs with the time of its creation, which is valid for longer than a measurement.
#[derive(Clone)]
struct Signer {
    access_key_id: String,
    timestamp: String,
    scope: String,
    key: Vec<u8>,
}

impl Signer {
    fn new(access_key_id: &str, secret: &str) -> Result<Self> {
        let seconds = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let now = jiff::Timestamp::from_second(seconds as i64).ok().context("the clock is out of range")?;
        let scope = format!("{}/us-east-1/sqs/aws4_request", now.strftime("%Y%m%d"));
        let mut key = format!("AWS4{secret}").into_bytes();
        for part in scope.split('/') {
            key = mac(&key, part);
        }
        let timestamp = now.strftime("%Y%m%dT%H%M%SZ").to_string();
        Ok(Self { access_key_id: access_key_id.to_owned(), timestamp, scope, key })
    }

    fn request(&self, action: &str, body: &Value) -> Vec<u8> {
        let Self { access_key_id, timestamp, scope, key } = self;
        let hash = |text: &str| HEXLOWER.encode(&Sha256::digest(text));
        let body = body.to_string();
        let signed = format!("host:127.0.0.1\nx-amz-date:{timestamp}\nx-amz-target:AmazonSQS.{action}\n");
        let canonical = format!("POST\n/\n\n{signed}\n{SIGNED_HEADERS}\n{}", hash(&body));
        let string_to_sign = format!("AWS4-HMAC-SHA256\n{timestamp}\n{scope}\n{}", hash(&canonical));
        let signature = HEXLOWER.encode(&mac(key, &string_to_sign));
        let headers = format!(
            "Content-Type: application/x-amz-json-1.0\r\nX-Amz-Date: {timestamp}\r\nX-Amz-Target: AmazonSQS.{action}\r\n\
             Authorization: AWS4-HMAC-SHA256 Credential={access_key_id}/{scope}, SignedHeaders={SIGNED_HEADERS}, \
             Signature={signature}\r\n"
        );
        request("POST", "/", &headers, body.as_bytes())
    }
}

/// Sends a message and, in a cycle, receives and deletes one.
#[derive(Clone)]
struct Worker {
    signer: Signer,
    send: Vec<u8>,
    receive: Option<Vec<u8>>,
    /// moto's server closes the connection after each response.
    reconnects: bool,
}

impl Worker {
    async fn round_trip(&self, wire: &mut Wire, request: &[u8]) -> Result<()> {
        if self.reconnects {
            wire.reconnect().await?;
        }
        wire.round_trip(request).await.map(drop)
    }
}

impl Client for Worker {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        self.round_trip(wire, &self.send).await?;
        let Some(receive) = &self.receive else { return Ok(()) };
        if self.reconnects {
            wire.reconnect().await?;
        }
        let received: Value = wire.json(receive).await?;
        let handle = received["Messages"][0]["ReceiptHandle"].as_str().context("no message")?;
        let delete = self.signer.request("DeleteMessage", &json!({ "QueueUrl": QUEUE_URL, "ReceiptHandle": handle }));
        self.round_trip(wire, &delete).await
    }
}

fn drive(setup: Setup, address: SocketAddr, signer: Signer, cycle: bool, reconnects: bool) -> Result<f64> {
    let send = signer.request("SendMessage", &json!({ "QueueUrl": QUEUE_URL, "MessageBody": "x".repeat(BYTES) }));
    let receive = signer.request("ReceiveMessage", &json!({ "QueueUrl": QUEUE_URL, "WaitTimeSeconds": 5 }));
    let worker = Worker { signer, send, receive: cycle.then_some(receive), reconnects };
    Ok(load::drive(&[address], vec![worker; CONNECTIONS], setup.timed())?.per_second)
}

pub fn highwater(setup: Setup, cycle: bool) -> Result<f64> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let nodes = start(setup, 1)?;
    let key: Value = nodes.json(0, &request("POST", "/v1/keys", JSON, br#"{"scopes":["admin"]}"#))?;
    let bearer = format!("Authorization: Bearer {}\r\n", text(&key["key"]));
    let created: Value =
        nodes.json(0, &request("POST", &format!("/v1/keys/{}/sqs", text(&key["id"])), &bearer, b""))?;
    let signer = Signer::new(&text(&created["sqs_access_key_id"]), &text(&created["sqs_secret_access_key"]))?;
    drive(setup, nodes.all[0].address, signer, cycle, false)
}

fn moto(setup: Setup, cycle: bool) -> Result<f64> {
    let mut server = Daemon::new(setup.directory)?;
    let address = server.address;
    let mut command = Command::new("moto_server");
    command.args(["--host", "127.0.0.1", "--port", &address.port().to_string()]);
    server.start(command.env("AWS_EC2_METADATA_DISABLED", "true"))?;
    let signer = Signer::new("local", "local")?;
    let create = signer.request("CreateQueue", &json!({ "QueueName": "bench" }));
    block_on(async { Wire::connect(address).await?.round_trip(&create).await })?;
    drive(setup, address, signer, cycle, true)
}

pub fn rows(setup: Setup) -> Result<Vec<Row>> {
    let native_sends = rate(setup, 1, vec![Repeat(send()); CONNECTIONS])?;
    let native_cycles = rate(setup, 1, workers(Some(send())))?;
    let mut rows = Vec::new();
    for (name, cycle, native) in [("sends", false, native_sends), ("cycles", true, native_cycles)] {
        let ours = highwater(setup, cycle)?;
        rows.push(Row::measured(format!("signed {name}"), ours, "/s"));
        rows.extend(Row::against(&format!("native {name}"), ours, Ok(native), 0.7, "≥ 0.7"));
        rows.extend(Row::against(&format!("moto's server, in memory, {name}"), ours, moto(setup, cycle), 1.0, "≥ 1"));
    }
    Ok(rows)
}
