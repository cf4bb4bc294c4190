//! Parses and validates the inputs of write methods. Parsing stops as soon as a limit is exceeded.

use crate::error::{Error, Name, Result};
use bytes::Bytes;
use highwater_host::{Action, RecordWrite};
use highwater_repo::data::Map;
use highwater_repo::data::{Bounded, TooLarge};
use highwater_repo::lexicon::Catalog;
use highwater_repo::write::{OPERATIONS_MAX, RECORD_BYTES_MAX, WriteError};
use highwater_repo::{Cid, Value, data, record};
use serde::de::{DeserializeSeed as _, Error as _, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeSet;
use std::fmt;

/// The prefix of `$type` values in `applyWrites`.
pub const APPLY_WRITES: &str = "com.atproto.repo.applyWrites#";

/// The length limit of a name, key or type. A DID is the longest.
const WORD_BYTES_MAX: usize = 2_048;

/// A write request, validated as far as possible without the repository.
pub struct WriteRequest {
    /// The repository's DID or handle, as the client gave it.
    pub repo: String,
    /// The writes.
    pub writes: Vec<RecordWrite>,
    /// The expected latest commit.
    pub swap_commit: Option<Cid>,
    /// Collections whose records passed lexicon validation.
    pub validated: BTreeSet<String>,
    /// Whether the write replaces records with the same subject.
    pub is_unique: bool,
    /// The blobs that the records refer to.
    pub blobs: BTreeSet<Cid>,
}

/// A name, a key or a type.
struct ShortString(String);

impl<'de> Deserialize<'de> for ShortString {
    fn deserialize<D: Deserializer<'de>>(input: D) -> std::result::Result<Self, D::Error> {
        let text = String::deserialize(input)?;
        if text.len() > WORD_BYTES_MAX {
            return Err(D::Error::custom(format!("a name, key or type exceeds {WORD_BYTES_MAX} bytes")));
        }
        Ok(Self(text))
    }
}

/// A record, encoded to CBOR while it is parsed. Decoded values can be fifty times larger, so only one is in memory at
/// a time.
struct Record(std::result::Result<Bytes, TooLarge>);

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(input: D) -> std::result::Result<Self, D::Error> {
        let value = Bounded { bytes_max: RECORD_BYTES_MAX }.deserialize(input)?;
        Ok(Self(value.map(|value| data::encode(&value).into())))
    }
}

impl Record {
    /// Validates the record and returns its canonical encoding. Data model rules apply regardless of `validate`. A
    /// missing `$type` defaults to the collection.
    fn encoded(self, collection: &str, rkey: Option<&ShortString>, validator: &mut Validator<'_>) -> Result<Bytes> {
        let too_large = |TooLarge| {
            let message = format!("a record of {collection} has more than {RECORD_BYTES_MAX} bytes");
            Error::new(Name::RecordTooLarge, message)
        };
        let encoded = self.0.map_err(too_large)?;
        // Decode it, to make sure that what is stored can be read.
        let value = data::decode(encoded.clone()).map_err(|error| Error::invalid(error.to_string()))?;
        let Value::Map(mut map) = value else { return Err(Error::invalid("a record must be an object")) };
        let untyped = map.get("$type").is_none();
        if untyped {
            map.insert("$type", Value::Text(collection.to_owned()));
        }
        let value = Value::Map(map);
        record::check(&value, collection).map_err(|error| Error::invalid(error.to_string()))?;
        validator.check(collection, rkey, &value)?;
        validator.blobs.extend(highwater_pds::blob::referenced(&value));
        Ok(if untyped { data::encode(&value).into() } else { encoded })
    }
}

/// Deserializes a field for which absent, null and a value all differ.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> std::result::Result<Option<Option<T>>, D::Error> {
    Option::deserialize(input).map(Some)
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CreateRecord {
    repo: ShortString,
    collection: ShortString,
    rkey: Option<ShortString>,
    validate: Option<bool>,
    record: Record,
    swap_commit: Option<ShortString>,
}

impl CreateRecord {
    /// Validates the input.
    /// # Errors
    /// `InvalidRequest`, `RecordTooLarge`.
    pub fn into_request(self, lexicons: &Catalog) -> Result<WriteRequest> {
        let mut validator = Validator::new(lexicons, self.validate);
        let write = RecordWrite {
            action: Action::Create,
            record: Some(self.record.encoded(&self.collection.0, self.rkey.as_ref(), &mut validator)?),
            collection: self.collection.0,
            rkey: self.rkey.map(|rkey| rkey.0),
            swap_record: None,
        };
        let request = into_request(self.repo, vec![write], self.swap_commit, validator)?;
        Ok(WriteRequest { is_unique: self.validate != Some(false), ..request })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PutRecord {
    repo: ShortString,
    collection: ShortString,
    rkey: ShortString,
    validate: Option<bool>,
    record: Record,
    #[serde(default, deserialize_with = "present")]
    swap_record: Option<Option<ShortString>>,
    swap_commit: Option<ShortString>,
}

impl PutRecord {
    /// Rewrites a profile's legacy blob references, which apps send back unchanged but the lexicon rejects. `stored`
    /// returns a blob's size and media type.
    pub fn upgrade_legacy_blobs(&mut self, stored: impl Fn(&Cid) -> Option<(u64, String)>) {
        if self.collection.0 != "app.bsky.actor.profile" || self.validate == Some(false) {
            return;
        }
        let Ok(encoded) = &mut self.record.0 else { return };
        let Ok(Value::Map(mut profile)) = data::decode(encoded.clone()) else { return };
        for field in ["avatar", "banner"] {
            let Some(Value::Map(legacy)) = profile.get(field) else { continue };
            let (2, Some(Value::Text(cid)), Some(_)) = (legacy.len(), legacy.get("cid"), legacy.get("mimeType")) else {
                continue;
            };
            let Ok(cid) = cid.parse() else { continue };
            let Some((bytes, media_type)) = stored(&cid) else { continue };
            let mut blob = Map::new();
            blob.insert("$type", Value::Text("blob".into()));
            blob.insert("ref", Value::Link(cid));
            blob.insert("mimeType", Value::Text(media_type));
            blob.insert("size", Value::Integer(bytes as i64));
            profile.insert(field, Value::Map(blob));
        }
        *encoded = data::encode(&Value::Map(profile)).into();
    }

    /// Validates the input.
    /// # Errors
    /// `InvalidRequest`, `RecordTooLarge`.
    pub fn into_request(self, lexicons: &Catalog) -> Result<WriteRequest> {
        let mut validator = Validator::new(lexicons, self.validate);
        let swap = |text: ShortString| cid("swapRecord", &text);
        let write = RecordWrite {
            action: Action::Put,
            record: Some(self.record.encoded(&self.collection.0, Some(&self.rkey), &mut validator)?),
            collection: self.collection.0,
            rkey: Some(self.rkey.0),
            swap_record: self.swap_record.map(|record| record.map(swap).transpose()).transpose()?,
        };
        into_request(self.repo, vec![write], self.swap_commit, validator)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeleteRecord {
    repo: ShortString,
    collection: ShortString,
    rkey: ShortString,
    swap_record: Option<ShortString>,
    swap_commit: Option<ShortString>,
}

impl DeleteRecord {
    /// Validates the input.
    /// # Errors
    /// `InvalidRequest`.
    pub fn into_request(self, lexicons: &Catalog) -> Result<WriteRequest> {
        let validator = Validator::new(lexicons, None);
        let swap = self.swap_record.map(|text| cid("swapRecord", &text)).transpose()?;
        let write = RecordWrite {
            action: Action::Remove,
            collection: self.collection.0,
            rkey: Some(self.rkey.0),
            record: None,
            swap_record: swap.map(Some),
        };
        into_request(self.repo, vec![write], self.swap_commit, validator)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ApplyWrites {
    repo: ShortString,
    validate: Option<bool>,
    writes: Writes,
    swap_commit: Option<ShortString>,
}

impl ApplyWrites {
    /// Validates the input.
    /// # Errors
    /// `InvalidRequest`, `RecordTooLarge`.
    pub fn into_request(self, lexicons: &Catalog) -> Result<WriteRequest> {
        let mut validator = Validator::new(lexicons, self.validate);
        if self.writes.count > self.writes.kept.len() {
            return Err(Error::invalid(WriteError::Count(self.writes.count).to_string()));
        }
        let writes =
            self.writes.kept.into_iter().map(|write| write.into_request(&mut validator)).collect::<Result<_>>()?;
        into_request(self.repo, writes, self.swap_commit, validator)
    }
}

/// Up to a commit's limit of writes. Any more are only counted.
struct Writes {
    kept: Vec<OneWrite>,
    count: usize,
}

impl<'de> Deserialize<'de> for Writes {
    fn deserialize<D: Deserializer<'de>>(input: D) -> std::result::Result<Self, D::Error> {
        input.deserialize_seq(WritesVisitor)
    }
}

struct WritesVisitor;

impl<'de> Visitor<'de> for WritesVisitor {
    type Value = Writes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of writes")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> std::result::Result<Writes, A::Error> {
        let mut kept = Vec::new();
        while kept.len() < OPERATIONS_MAX {
            let Some(write) = access.next_element()? else { return Ok(Writes { count: kept.len(), kept }) };
            kept.push(write);
        }
        let mut count = kept.len();
        while access.next_element::<IgnoredAny>()?.is_some() {
            count += 1;
        }
        Ok(Writes { kept, count })
    }
}

#[derive(Deserialize)]
struct OneWrite {
    #[serde(rename = "$type")]
    kind: ShortString,
    collection: ShortString,
    rkey: Option<ShortString>,
    value: Option<Record>,
}

impl OneWrite {
    fn into_request(self, validator: &mut Validator<'_>) -> Result<RecordWrite> {
        let Self { kind, collection, rkey, value } = self;
        let action = match kind.0.strip_prefix(APPLY_WRITES) {
            Some("create") => Action::Create,
            Some("update") => Action::Update,
            Some("delete") => Action::Delete,
            _ => {
                let kinds = format!("{APPLY_WRITES}create, update or delete");
                return Err(Error::invalid(format!("a write's $type must be {kinds}, not {:?}", kind.0)));
            }
        };
        if action != Action::Create && rkey.is_none() {
            return Err(Error::invalid("an update or a delete needs an rkey"));
        }
        let record = match (action, value) {
            (Action::Delete, _) => None,
            (_, Some(value)) => Some(value.encoded(&collection.0, rkey.as_ref(), validator)?),
            (_, None) => return Err(Error::invalid("a create or an update needs a value")),
        };
        let (collection, rkey) = (collection.0, rkey.map(|rkey| rkey.0));
        Ok(RecordWrite { action, collection, rkey, record, swap_record: None })
    }
}

fn into_request(
    repo: ShortString,
    writes: Vec<RecordWrite>,
    swap_commit: Option<ShortString>,
    validator: Validator<'_>,
) -> Result<WriteRequest> {
    let swap_commit = swap_commit.map(|text| cid("swapCommit", &text)).transpose()?;
    Ok(WriteRequest {
        repo: repo.0,
        writes,
        swap_commit,
        validated: validator.validated,
        is_unique: false,
        blobs: validator.blobs,
    })
}

fn cid(name: &str, text: &ShortString) -> Result<Cid> {
    text.0.parse().map_err(|error| Error::invalid(format!("{name}: {error}")))
}

/// Applies the parameter `validate`: true requires a lexicon, false skips validation, absent validates known types.
struct Validator<'a> {
    lexicons: &'a Catalog,
    validate: Option<bool>,
    validated: BTreeSet<String>,
    /// Collections with a record that failed an advisory lexicon.
    unchecked: BTreeSet<String>,
    blobs: BTreeSet<Cid>,
}

impl<'a> Validator<'a> {
    fn new(lexicons: &'a Catalog, validate: Option<bool>) -> Self {
        Self { lexicons, validate, validated: BTreeSet::new(), unchecked: BTreeSet::new(), blobs: BTreeSet::new() }
    }

    fn check(&mut self, collection: &str, rkey: Option<&ShortString>, record: &Value) -> Result<()> {
        if self.validate == Some(false) {
            return Ok(());
        }
        let validate = |catalog: &Catalog| catalog.validate(collection, rkey.map(|rkey| rkey.0.as_str()), record);
        let enforced = validate(self.lexicons);
        let is_advisory = enforced.is_none() && self.validate.is_none();
        match enforced.or_else(|| crate::lexicons::advisory(collection).and_then(validate)) {
            Some(Err(_)) if is_advisory => {
                self.validated.remove(collection);
                self.unchecked.insert(collection.to_owned());
            }
            Some(Ok(())) if self.unchecked.contains(collection) => {}
            Some(Ok(())) => drop(self.validated.insert(collection.to_owned())),
            Some(Err(error)) => return Err(Error::invalid(format!("invalid {collection}: {error}"))),
            None if self.validate.is_none() => {}
            None => {
                return Err(Error::invalid(format!(
                    "no lexicon for {collection}: omit `validate`, or add it to pds.lexicons"
                )));
            }
        }
        Ok(())
    }
}

/// Fuzzes the input of every write method. Returns whether any accepted the bytes.
pub fn fuzz_write(data: &[u8]) -> bool {
    let lexicons = crate::lexicons::built_in();
    let create =
        serde_json::from_slice(data).is_ok_and(|input: CreateRecord| is_accepted(input.into_request(&lexicons)));
    let put = serde_json::from_slice(data).is_ok_and(|input: PutRecord| is_accepted(input.into_request(&lexicons)));
    let delete =
        serde_json::from_slice(data).is_ok_and(|input: DeleteRecord| is_accepted(input.into_request(&lexicons)));
    let apply = serde_json::from_slice(data).is_ok_and(|input: ApplyWrites| is_accepted(input.into_request(&lexicons)));
    create || put || delete || apply
}

/// Returns whether the request was accepted, and asserts that its records round-trip.
fn is_accepted(request: Result<WriteRequest>) -> bool {
    let Ok(request) = request else { return false };
    for write in &request.writes {
        let Some(record) = &write.record else { continue };
        let again = Record(Ok(record.clone()))
            .encoded(&write.collection, None, &mut Validator::new(&Catalog::default(), None))
            .ok();
        assert_eq!(again.as_ref(), Some(record), "a record has one encoding");
        let value = data::decode(record.clone()).expect("accepted input decodes");
        assert_eq!(data::encode(&value), *record, "a record has one encoding");
    }
    true
}
