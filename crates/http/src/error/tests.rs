//! Tests of HTTP error responses.

use super::*;
use std::fmt::Write;
use std::path::Path;

/// The path of the reference page.
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/errors.md");

/// Set to write the page instead of comparing it.
const WRITE: &str = "HIGHWATER_WRITE_DOCS";

/// Generates the page from the table.
fn page() -> String {
    let mut page = String::from(
        "# Error codes\n\n\
         <!-- Made from the table in crates/api/src/code.rs; HIGHWATER_WRITE_DOCS=1 cargo test -p highwater-http \
         writes it. -->\n\n\
         Every error of the stream interface has this body, `Content-Type: application/json` and `Cache-Control: no-store`:\n\n\
         ```json\n{\"error\":{\"code\":\"STREAM_NOT_FOUND\",\"message\":\"there is no stream at this path\"}}\n```\n\n\
         Match on `code`. Messages may change, and new fields and codes may appear.\n\n\
         A write was not applied if it got a 4xx other than 408, `BODY_TOO_SLOW`, or a 503 listed below other than \
         `OUTCOME_UNKNOWN` and `SNAPSHOT_COMMIT_IN_PROGRESS`. After any other failure, retry the same keyed write to get \
         its receipt.\n\n\
         | Code | Status | Headers | When | What to do |\n| --- | --- | --- | --- | --- |\n",
    );
    for row in TABLE {
        let retry = row.retry_after.map_or(String::new(), |seconds| format!("`Retry-After: {seconds}`"));
        let headers: Vec<&str> = [retry.as_str(), row.headers].into_iter().filter(|text| !text.is_empty()).collect();
        let headers = if headers.is_empty() { "–".to_owned() } else { headers.join(", ") };
        writeln!(page, "| `{}` | {} | {headers} | {} | {} |", row.name, row.status, row.when, row.remedy)
            .expect("a string");
    }
    page
}

#[test]
fn reference_page_matches_the_table() {
    let path = Path::new(PAGE);
    if std::env::var_os(WRITE).is_some() {
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("the folder");
        std::fs::write(path, page()).expect("the page is written");
    }
    let written = std::fs::read_to_string(path).unwrap_or_default();
    assert!(written == page(), "docs/reference/errors.md is not what the table says; {WRITE}=1 cargo test writes it");
}

#[test]
fn error_table_is_unique_and_complete() {
    let mut names: Vec<&str> = TABLE.iter().map(|row| row.name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), TABLE.len());
    for row in TABLE {
        assert!(row.name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_'), "{}", row.name);
        assert!((400..600).contains(&row.status) && !row.when.is_empty() && !row.remedy.is_empty(), "{}", row.name);
        assert!(!row.when.contains('|') && !row.headers.contains('|') && !row.remedy.contains('|'), "{}", row.name);
    }
}

#[test]
fn only_temporary_errors_have_retry_after() {
    for row in TABLE {
        let temporary = matches!(row.status, 429 | 503);
        assert!(row.retry_after.is_none() || temporary, "{}", row.name);
        let none = [
            "APPLY_STOPPED",
            "OUTCOME_UNKNOWN",
            "PDS_UNAVAILABLE",
            "PRODUCER_LIMIT",
            "RATE_LIMITED",
            "STAGED_PARTS_LIMIT",
        ]
        .contains(&row.name);
        assert_eq!(row.retry_after.is_none(), none || !temporary, "{}", row.name);
    }
}
