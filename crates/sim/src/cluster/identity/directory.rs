//! A model of the PLC directory, which verifies each operation and injects a fault at a chosen request.

use crate::cluster::fiber::{Wait, suspend};
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use highwater_base::Lock as _;
use highwater_repo::key::{PublicKey, SigningKey};
use highwater_repo::{Cid, Codec, data};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// This request and all later ones fail.
    Down,
    /// This request and all later writes time out. The writes are applied when the fault ends.
    Slow,
    /// The request is applied, but its response is lost.
    LostResponse,
    LostResponseThenDown,
    /// The PDS loses power before it sends the request.
    CrashBefore,
    /// The PDS loses power before it gets the response.
    CrashAfter,
    /// The PDS loses power while it acts on the response.
    CrashSoon,
}

impl Fault {
    pub const ALL: [Self; 7] = [
        Self::Down,
        Self::Slow,
        Self::LostResponse,
        Self::LostResponseThenDown,
        Self::CrashBefore,
        Self::CrashAfter,
        Self::CrashSoon,
    ];
}

#[derive(Debug, Default)]
pub(super) struct Contents {
    pub logs: BTreeMap<String, Vec<Value>>,
    /// The next fault, and the number of requests that precede it.
    pub planned: Option<(Fault, u32)>,
    pub wants_crash: bool,
    begun: Option<Fault>,
    delayed: Vec<(String, Value)>,
}

fn encode(operation: &Value) -> Vec<u8> {
    data::encode(&serde_json::from_value(operation.clone()).expect("an operation is valid data"))
}

fn link(previous: Option<&Value>) -> Value {
    json!(previous.map(|operation| Cid::of(Codec::DagCbor, &encode(operation)).to_string()))
}

pub(super) fn sign(mut document: Value, previous: Option<&Value>, key: &SigningKey) -> Value {
    document["type"] = "plc_operation".into();
    document["prev"] = link(previous);
    document["sig"] = URL_SAFE_NO_PAD.encode(key.sign(&encode(&document))).into();
    document
}

fn is_valid(operation: &Value, previous: Option<&Value>) -> Option<bool> {
    let mut unsigned = operation.clone();
    let signature = URL_SAFE_NO_PAD.decode(unsigned.as_object_mut()?.remove("sig")?.as_str()?).ok()?;
    let listed = previous.unwrap_or(operation)["rotationKeys"].as_array()?;
    let mut keys = listed.iter().filter_map(|key| PublicKey::parse(key.as_str()?).ok());
    Some(operation["prev"] == link(previous) && keys.any(|key| key.verify(&encode(&unsigned), &signature).is_ok()))
}

impl Contents {
    pub fn latest(&self, did: &str) -> Option<&Value> {
        self.logs.get(did)?.last()
    }

    pub fn append(&mut self, did: &str, operation: &Value) -> StatusCode {
        if is_valid(operation, self.latest(did)) != Some(true) {
            return StatusCode::BAD_REQUEST;
        }
        self.logs.entry(did.to_owned()).or_default().push(operation.clone());
        StatusCode::OK
    }

    pub fn end_fault(&mut self) {
        self.begun = None;
        for (did, operation) in std::mem::take(&mut self.delayed) {
            self.append(&did, &operation);
        }
    }

    /// Counts a request, and returns the fault that begins with it.
    fn count_request(&mut self) -> Option<Fault> {
        let (fault, before) = self.planned.take()?;
        if before > 0 {
            self.planned = Some((fault, before - 1));
            return None;
        }
        self.begun = Some(fault);
        self.wants_crash = matches!(fault, Fault::CrashBefore | Fault::CrashAfter | Fault::CrashSoon);
        Some(fault)
    }

    fn respond(&mut self, path: &str, operation: Option<&Value>) -> Option<(StatusCode, Value)> {
        let (did, rest) = path.split_once('/').unwrap_or((path, ""));
        Some(match (operation, self.logs.get(did)) {
            (Some(operation), _) if self.begun == Some(Fault::Slow) => {
                self.delayed.push((did.to_owned(), operation.clone()));
                return None;
            }
            (Some(operation), _) => (self.append(did, operation), Value::Null),
            (None, None) => (StatusCode::NOT_FOUND, Value::Null),
            (None, Some(log)) if rest == "log" => (StatusCode::OK, json!(log)),
            (None, Some(log)) => (StatusCode::OK, json!(log.last())),
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Directory(Mutex<Contents>);

impl Directory {
    pub fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.locked()
    }
}

impl highwater_xrpc::simulation::Directory for Directory {
    fn exchange(&self, path: &str, operation: Option<&Value>) -> Option<(StatusCode, Value)> {
        // A process that was killed sends nothing more.
        suspend(Wait::Sleep(1)).ok()?;
        let mut contents = self.contents();
        if matches!(contents.begun, Some(Fault::Down | Fault::LostResponseThenDown)) {
            return Some((StatusCode::SERVICE_UNAVAILABLE, Value::Null));
        }
        let fault = contents.count_request();
        let response = match fault {
            Some(Fault::Down | Fault::CrashBefore) => None,
            _ => contents.respond(path, operation),
        };
        drop(contents);
        if matches!(fault, Some(Fault::CrashBefore | Fault::CrashAfter)) {
            while suspend(Wait::Sleep(1_000)).is_ok() {}
        }
        response.filter(|_| matches!(fault, None | Some(Fault::CrashSoon)))
    }
}
