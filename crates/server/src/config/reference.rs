//! Generates the settings page from the table of keys.

use super::keys;
use std::fs;
use std::path::{Path, PathBuf};

/// The text before the table.
const PREAMBLE: &str = "\
# Settings

`highwater serve` takes each setting from the first of: a flag, an environment variable, the TOML file given with
`--config`, the default. A key such as `pds.zone` goes in the table `[pds]`. Unknown keys are rejected.
Sizes and durations may have [units](cli.md#values).

`highwater serve --print-config` prints every value and its source as a valid configuration file.

";

/// The text after the table.
const POSTAMBLE: &str = "
A configuration file:

```toml
data = \"/var/lib/highwater\"
listen = \"127.0.0.1:4437\"
log_bytes_max = 2147483648
```

## Several listeners

`[[listener]]` tables replace the top-level `listen`, `tls_certificate`, `tls_key`, `behind_proxy` and `public_url`.
Each has an `address` and `services` (default: all): `streams` is `/v1/stream` and the queue API, `xrpc` is `/xrpc`, `/oauth`, `/account` and `/.well-known`,
and `admin` is everything else. Every listener serves `/healthz` and `/readyz`. Admin-only listeners have a separate
connection limit, so they stay reachable under load.

```toml
data = \"/var/lib/highwater\"

[[listener]]
address = \"0.0.0.0:443\"
services = [\"streams\"]
tls_certificate = \"/etc/highwater/tls.pem\"
tls_key = \"/etc/highwater/tls.key\"
public_url = \"https://streams.example.com\"

[[listener]]
address = \"127.0.0.1:4437\"
services = [\"admin\"]
```

## PDS

Setting a zone or public URL disables open mode: streams and administration then need an API key. `/xrpc` and
`/.well-known` do not use API keys.

```toml
data = \"/var/lib/highwater\"

[[listener]]
address = \"0.0.0.0:443\"
services = [\"xrpc\"]
tls_certificate = \"/etc/highwater/wildcard.pem\"
tls_key = \"/etc/highwater/wildcard.key\"

[[listener]]
address = \"127.0.0.1:4437\"
services = [\"streams\", \"admin\"]

[pds]
zone = \"pds.example.com\"
contact = \"operator@example.com\"
relays = [\"https://bsky.network\"]
check_on_boot = true
witness_path = \"/var/lib/highwater-witness/pds.witness\"
```

## Remote access

A remote listener requires API keys, and TLS or a proxy. See [Deploy a server](../operations/deploy.md).

<!-- Generated. To update, run `cargo test -p highwater-server reference` with HIGHWATER_WRITE_DOCS=1. -->
";

fn path() -> PathBuf {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is two levels below the root");
    root.join("docs/reference/settings.md")
}

#[test]
fn the_page_of_settings_has_every_key_of_the_table() {
    let mut page =
        format!("{PREAMBLE}| key | flag | variable | default | meaning |\n| --- | --- | --- | --- | --- |\n");
    for key in keys() {
        let (name, flag, variable, default, help) = (key.name, key.flag(), key.variable(), key.default, key.help);
        let default = if default.is_empty() { "none".to_owned() } else { format!("`{default}`") };
        page.push_str(&format!("| `{name}` | `--{flag}` | `{variable}` | {default} | {help} |\n"));
    }
    page.push_str(POSTAMBLE);
    if std::env::var_os("HIGHWATER_WRITE_DOCS").is_some() {
        fs::write(path(), &page).expect("the page can be written");
    }
    let written = fs::read_to_string(path()).unwrap_or_default();
    assert!(written == page, "docs/reference/settings.md is old; run this test with HIGHWATER_WRITE_DOCS=1");
}

/// The server must accept the example.
#[test]
fn the_example_on_the_page_has_no_unknown_keys() {
    let examples = POSTAMBLE.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let resolve = |example: &str| {
        let table: toml::Table = example.parse().expect("TOML");
        super::Settings::resolve(&Default::default(), |_| None, Some(&table)).expect("known keys")
    };
    let settings: Vec<_> = examples.map(resolve).collect();
    assert_eq!(settings[0].log_bytes_max().expect("in range"), 2 << 30);
    assert_eq!(settings[1].listeners().expect("two listeners").len(), 2);
    assert!(settings[2].pds().expect("sound").expect("enabled").is_public());
}
