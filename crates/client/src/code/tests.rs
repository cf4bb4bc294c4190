//! Checks the table, and generates its reference page.

use super::*;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/database-codes.md");
/// Set to write the page instead of comparing it.
const WRITE: &str = "HIGHWATER_WRITE_DOCS";

fn heading(class: Class) -> (&'static str, &'static str) {
    match class {
        Class::Setting => ("Wrong settings", "A setting is wrong, so no retry can help."),
        Class::Outage => ("Outages", "The same request may succeed later."),
        Class::Denied => ("Refused credentials", "Replication is blocked until the credentials are accepted."),
        Class::Blocked => ("Other rejections", "Replication is blocked until an operator removes the cause."),
        Class::Pause => ("Pauses", "Capture pauses, the gate holds, and both resume when the cause ends."),
        Class::Busy => ("Files in use", "The command can be repeated when the other process has ended."),
        Class::Unprotected => ("Unprotected writes", "The program runs, but a restore could lack some of its writes."),
        Class::Stopped => {
            ("Stops", "The database takes no more writes, and `protect` stops its program. No file is deleted.")
        }
        Class::Undecided => (
            "A file and a stream that differ",
            "Either may be the one that you want. The message's first choice loses nothing.",
        ),
        Class::Missing => ("Missing data", "What was requested does not exist."),
        Class::Damage => ("Damage", "Stored or local data cannot be read."),
        Class::Warning => ("Warnings", "The database stays protected."),
        Class::Failure => ("Other failures", "The operation did not succeed."),
    }
}

fn page() -> String {
    let mut page = format!(
        "# Database codes\n\n\
         <!-- Made from the table in crates/client/src/code/table.rs; {WRITE}=1 cargo test -p highwater-client writes \
         it. -->\n\n\
         The messages of `protect`, the `db` commands and the extension begin with these codes, and the status and the \
         metrics name them.\n*Exit* is the status of a command that fails with the code. `db status --check` exits with \
         5 for any reason, and a running `protect` has\n[its own rules](databases.md#signals-and-exit-status-of-protect).\n"
    );
    for group in TABLE.chunk_by(|(_, one), (_, next)| one.class == next.class) {
        let (title, effect) = heading(group[0].1.class);
        assert!(!page.contains(&format!("## {title}\n")), "the rows of a class must stand together");
        page += &format!("\n## {title}\n\n{effect}\n\n");
        page += "| Code | Exit | Meaning | Remedy |\n| --- | --- | --- | --- |\n";
        for (code, Row { exit, meaning, remedy, .. }) in group {
            page += &format!("| `{code}` | {} | {meaning} | {remedy} |\n", *exit as u8);
        }
    }
    page
}

#[test]
fn reference_page_matches_the_table() {
    if std::env::var_os(WRITE).is_some() {
        std::fs::write(PAGE, page()).unwrap();
    }
    let written = std::fs::read_to_string(PAGE).unwrap();
    assert!(written == page(), "the page differs from the table; {WRITE}=1 cargo test writes it");
}

#[test]
fn each_code_survives_its_text() {
    for (code, _) in TABLE {
        assert_eq!(Code::of_message(&format!("{code}: io: text")), *code);
        assert_eq!(serde_json::from_value::<Code>(serde_json::json!(code)).unwrap(), *code);
    }
    assert_eq!(Code::named("of_a_later_release"), Code::Other);
}

#[test]
fn released_exit_statuses_stay() {
    let released = [
        (2, "url token_file ca_file invalid_option wrong_deployment"),
        (3, "not_bound not_found database_missing empty empty_stream"),
        (5, "busy in_use exclusive_lock unreachable unavailable synced_timeout outbox_unsent"),
    ];
    for (code, row) in TABLE {
        let listed = released.iter().find(|(_, names)| names.split(' ').any(|name| name == row.name));
        assert_eq!(row.exit as u8, listed.map_or(1, |(status, _)| *status), "{code}");
    }
}
