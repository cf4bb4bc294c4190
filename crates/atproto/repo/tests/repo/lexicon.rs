//! Tests the parsing of Lexicon schemas and the validation of records, including the published test vectors.

use crate::vectors::{cases, text};
use highwater_repo::lexicon::{Catalog, Document};
use highwater_repo::{Value, record};
use serde_json::{Value as Json, from_value, json};

const KIND: &str = "example.lexicon.record";

fn validate(rkey: Option<&str>, data: &Json) -> Result<(), String> {
    let mut catalog = Catalog::default();
    for name in ["permission-set", "procedure", "query", "record", "subscription"] {
        catalog.add(serde_json::from_str(&text(&format!("lexicon/catalog/{name}.json"))).expect(name));
    }
    let value: Value = serde_json::from_str(&data.to_string()).expect("valid in the data model");
    assert_eq!(record::check(&value, KIND), Ok(()));
    catalog.validate(KIND, rkey, &value).expect("a known collection").map_err(|error| error.to_string())
}

#[test]
fn the_schema_vectors_pass() {
    for (file, count, valid) in [("lexicon/lexicon-valid.json", 3, true), ("lexicon/lexicon-invalid.json", 7, false)] {
        for case in cases(file, count) {
            assert_eq!(from_value::<Document>(case["lexicon"].clone()).is_ok(), valid, "{}", case["name"]);
        }
    }
}

#[test]
fn the_record_vectors_pass() {
    for case in cases("lexicon/record-data-valid.json", 3) {
        assert_eq!(validate(case["rkey"].as_str(), &case["data"]), Ok(()), "{}", case["name"]);
        assert!(validate(None, &case["data"]).is_err(), "the key is a literal");
    }
    for mut case in cases("lexicon/record-data-invalid.json", 50) {
        assert!(validate(case["rkey"].as_str(), &case["data"]).is_err(), "{}", case["name"]);
        // These vectors also lack a required field, which would hide the fault that they are about.
        if case["data"].get("unknown").is_some() {
            case["data"]["integer"] = 1.into();
            assert_eq!(validate(Some("demo"), &case["data"]), Err("record/unknown must be an object".into()));
        }
    }
}

#[test]
fn a_recursive_schema_terminates_and_a_missing_reference_is_found() {
    let properties = json!({ "next": { "type": "ref", "ref": "#main" }, "other": { "type": "ref", "ref": "#absent" } });
    let main = json!({ "type": "record", "key": "any", "record": { "type": "object", "properties": properties } });
    let mut catalog = Catalog::default();
    catalog.add(from_value(json!({ "lexicon": 1, "id": KIND, "defs": { "main": main } })).expect("a lexicon"));
    assert_eq!(catalog.unresolved(), Some(("example.lexicon.record#absent", KIND)));
    let value = serde_json::from_str(r#"{"next":{"next":1}}"#).expect("JSON");
    let error = catalog.validate(KIND, None, &value).expect("known").expect_err("invalid");
    assert_eq!(error.to_string(), "record/next/next must be an object");
}
