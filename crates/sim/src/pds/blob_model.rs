//! The blobs that the simulated PDS must hold.

use super::model::COLLECTION;
use bytes::Bytes;
use highwater_host::Host;
use highwater_host::blobs::Kept;
use highwater_pds::AccountId;
use highwater_repo::data::{Map, Value, encode};

#[derive(Clone)]
pub(super) struct Blob {
    pub(super) account: AccountId,
    pub(super) kept: Kept,
    pub(super) bytes: Bytes,
    /// Whether the deletion of its record was requested.
    pub(super) is_released: bool,
}

impl Blob {
    pub(super) fn rkey(&self) -> String {
        self.kept.cid.to_string()
    }

    pub(super) fn path(&self) -> String {
        format!("{COLLECTION}/{}", self.rkey())
    }

    pub(super) fn record(&self) -> Bytes {
        let mut reference = Map::new();
        reference.insert("$type", Value::Text("blob".into()));
        reference.insert("ref", Value::Link(self.kept.cid));
        reference.insert("mimeType", Value::Text(self.kept.media_type.clone()));
        reference.insert("size", Value::Integer(self.kept.bytes.cast_signed()));
        let mut record = Map::new();
        record.insert("$type", Value::Text(COLLECTION.into()));
        record.insert("file", Value::Map(reference));
        encode(&Value::Map(record)).into()
    }

    pub(super) fn download(&self, host: &Host) -> Result<Vec<u8>, String> {
        let opened = host.open_blob(self.account, &self.kept.cid).map_err(|error| error.to_string())?;
        let (mut reader, ..) = opened.ok_or("not found")?;
        let mut bytes = Vec::new();
        while let Some(chunk) = reader.read().map_err(|error| error.to_string())? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }
}

/// The blobs whose uploads were acknowledged.
#[derive(Clone, Default)]
pub(crate) struct Blobs(pub(super) Vec<Blob>);

impl Blobs {
    pub fn acknowledge(&mut self, account: AccountId, kept: Kept, bytes: Bytes) {
        self.0.push(Blob { account, kept, bytes, is_released: false });
    }
}
