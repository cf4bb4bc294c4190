//! Generates and checks the XRPC reference page.

use highwater_xrpc::{error, methods};
use std::fmt::Write;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/xrpc.md");

fn page() -> String {
    let mut page = String::from(
        "# XRPC methods\n\n\
         <!-- Made from the tables in crates/atproto/xrpc/src/methods.rs and error.rs; HIGHWATER_WRITE_DOCS=1 cargo test -p highwater-xrpc \
         writes it. -->\n\n\
         The PDS serves these methods under `/xrpc/`. See also [Conformance](pds-conformance.md).\n\n\
         | Method | Called with | By whom | What it does |\n| --- | --- | --- | --- |\n",
    );
    for method in methods::METHODS {
        let verb = match method.verb {
            methods::Verb::Query => "GET",
            methods::Verb::Procedure => "POST",
            methods::Verb::Subscription => "GET, WebSocket",
        };
        writeln!(page, "| `{}` | {verb} | {} | {} |", method.nsid, method.who, method.about).expect("a string");
    }
    page.push_str(
        "\nAlso served: `/.well-known/did.json` and `/.well-known/atproto-did`, selected by `Host`, and `/robots.txt`.\n",
    );
    page.push_str("\n## Left out\n\nThese methods are not implemented.\n\n| Method | Why |\n| --- | --- |\n");
    for (nsid, why) in methods::LEFT_OUT {
        writeln!(page, "| `{nsid}` | {why} |").expect("a string");
    }
    page.push_str(
        "\n## Errors\n\n\
         Every error has this body:\n\n\
         ```json\n{\"error\":\"RepoNotFound\",\"message\":\"repository not found\"}\n```\n\n\
         Match on `error`. Messages may change.\n\n\
         | Name | Status | When |\n| --- | --- | --- |\n",
    );
    for row in error::TABLE {
        writeln!(page, "| `{}` | {} | {} |", row.name, row.status, row.when).expect("a string");
    }
    page.push_str(
        "\n### Listener errors\n\n\
         The listener rejects some requests before they reach a method:\n\n\
         | Name | Status | When |\n| --- | --- | --- |\n\
         | `Forbidden` | 403 | A cross-origin request in open mode. |\n\
         | `NotFound` | 404 | The PDS is disabled, or this listener does not serve it. |\n\
         | `MisdirectedRequest` | 421 | This listener does not serve the requested host. |\n\
         | `RequestHeadersTooLarge` | 431 | More than 100 headers or 64 KiB of headers. Over HTTP/1.1 the response has no body. |\n\
         | `PdsUnavailable` | 503 | The PDS has no leader, or could not be opened. `highwater pds status` says why. |\n",
    );
    page.push_str(
        "\n## Firehose errors\n\n\
         | Name | When |\n| --- | --- |\n\
         | `FutureCursor` | The cursor is above every issued sequence number. If the server was restored, run `highwater pds mark-restored`. |\n\
         | `ConsumerTooSlow` | More than 4,096 live events are queued for the subscriber. Reconnect with a cursor. |\n\
         \nAn `#info` frame `OutdatedCursor` means that events after the cursor have expired. The connection stays open.\n",
    );
    page
}

#[test]
fn reference_page_matches_the_tables() {
    if std::env::var_os("HIGHWATER_WRITE_DOCS").is_some() {
        std::fs::write(PAGE, page()).expect("the page is written");
    }
    let written = std::fs::read_to_string(PAGE).unwrap_or_default();
    assert!(
        written == page(),
        "docs/reference/xrpc.md is old; HIGHWATER_WRITE_DOCS=1 cargo test -p highwater-xrpc writes it"
    );
}

#[test]
fn method_table_is_unique_and_complete() {
    let mut names: Vec<&str> = methods::METHODS.iter().map(|method| method.nsid).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), methods::METHODS.len());
    for method in methods::METHODS {
        assert!(
            method.about.ends_with('.') && !method.about.contains('|') && !method.who.is_empty(),
            "{}",
            method.nsid
        );
    }
}
