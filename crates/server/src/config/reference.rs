//! Generates the settings page from the table of keys.

use super::keys;
use std::fs;
use std::path::{Path, PathBuf};

/// The text before the table.
const PREAMBLE: &str = "\
# Settings

`highwater serve` takes each setting from the first of: a flag, an environment variable, the TOML file given with
`--config`, the default. The key `pds.public_url` goes in the table `[pds]`, and has the flag `--pds-public-url` and the
variable `HIGHWATER_PDS_PUBLIC_URL`. Unknown keys are rejected. Sizes and durations may have [units](cli.md#values).

`highwater serve --print-config` prints every value and its source as a valid configuration file.

";

/// The text after the table.
const POSTAMBLE: &str = "
## Several listeners

[`[[listener]]` tables](../operations/deploy.md#with-tls) replace the top-level `listen`, `tls_certificate`, `tls_key`,
`behind_proxy` and `public_url`. Each has an `address` and `services` (default: all):

- `streams`: `/v1/stream`, `/v1/databases`, the queue API and the SQS endpoint.
- `xrpc`: `/xrpc`, `/oauth`, `/account`, `/.well-known`, `/tls-check` and `/robots.txt`, which use no API keys.
- `admin`: the rest, such as the console, `/metrics`, `/v1/admin`, `/v1/keys` and `/v1/pds`.

Every listener serves `/healthz` and `/readyz`. Admin-only listeners have a separate connection limit, so they stay
reachable under load.

<!-- Generated. To update, run `cargo test -p highwater-server reference` with HIGHWATER_WRITE_DOCS=1. -->
";

fn path() -> PathBuf {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is two levels below the root");
    root.join("docs/reference/settings.md")
}

#[test]
fn the_page_of_settings_has_every_key_of_the_table() {
    let mut page = format!("{PREAMBLE}| key | default | meaning |\n| --- | --- | --- |\n");
    for key in keys() {
        let (name, default, help) = (key.name, key.default, key.help);
        let default = if default.is_empty() { "none".to_owned() } else { format!("`{default}`") };
        page.push_str(&format!("| `{name}` | {default} | {help} |\n"));
    }
    page.push_str(POSTAMBLE);
    if std::env::var_os("HIGHWATER_WRITE_DOCS").is_some() {
        fs::write(path(), &page).expect("the page can be written");
    }
    let written = fs::read_to_string(path()).unwrap_or_default();
    assert!(written == page, "docs/reference/settings.md is old; run this test with HIGHWATER_WRITE_DOCS=1");
}

#[test]
fn deployment_examples_are_valid_settings() {
    let first_example = |page: &str| {
        let text = fs::read_to_string(path().with_file_name(page)).expect("the page is there");
        let example = text.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next());
        let table: toml::Table = example.expect("an example").parse().expect("TOML");
        super::Settings::resolve(&Default::default(), |_| None, Some(&table)).expect("known keys")
    };
    assert_eq!(first_example("../operations/deploy.md").listeners().expect("valid listeners").len(), 3);
    assert!(first_example("../pds/deploy.md").pds().expect("sound").expect("enabled").is_public());
}
