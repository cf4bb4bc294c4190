//! The settings of each provider. No test here sends a request.

use super::*;
use std::cell::Cell;
use std::collections::BTreeMap;

thread_local! {
    static WARNINGS: Cell<u32> = const { Cell::new(0) };
}

fn environment(text: &str) -> Environment {
    let pairs = BTreeMap::from_iter(text.split(',').filter_map(|pair| pair.split_once('='))).into_iter();
    Environment::new("OWN_", pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
}

fn connect(url: &str, variables: &str) -> Result<()> {
    open(url, variables).map(drop)
}

pub(super) fn open(url: &str, variables: &str) -> Result<CloudStore> {
    let options = Options {
        variable_prefix: "",
        is_command: true,
        roots: Vec::new,
        read_file: |path| std::fs::read(path),
        warn: |_| WARNINGS.set(WARNINGS.get() + 1),
    };
    CloudStore::connect(&Location::literal(url)?, environment(variables), options)
}

#[test]
fn each_mistake_names_its_variable() {
    let valid = "AWS_ACCESS_KEY_ID=a,AWS_SECRET_ACCESS_KEY=b,GOOGLE_BEARER_TOKEN=c,AZURE_STORAGE_ACCOUNT=d,AZURE_STORAGE_KEY=a2V5";
    for (url, mistake) in [
        ("s3://b", "AWS_ENDPOINT_URL=s3.example:9000"),
        ("s3://b", "AWS_ENDPOINT_URL=https://s3.example:99999"),
        ("s3://b", "AWS_ENDPOINT_URL=https://s3.example/a b"),
        ("s3://b", "AWS_ENDPOINT_URL_S3=http://s3.example"),
        ("s3://b", "AWS_REGION=eu west"),
        ("s3://b", "AWS_ACCESS_KEY_ID=a\nb"),
        ("s3://b", "AWS_SESSION_TOKEN=a\nb"),
        ("s3://b", "AWS_SECRET_ACCESS_KEY="),
        ("s3://b", "AWS_EC2_METADATA_DISABLED=true,AWS_ACCESS_KEY_ID=,AWS_SECRET_ACCESS_KEY="),
        ("gs://b", "GOOGLE_BASE_URL=http://gs.example"),
        ("gs://b", "GOOGLE_BEARER_TOKEN=a\nb"),
        ("az://b", "AZURE_STORAGE_ACCOUNT="),
        ("az://b", "AZURE_STORAGE_ACCOUNT=a b"),
        ("az://b", "AZURE_STORAGE_CONNECTION_STRING=AccountName=a;BlobEndpoint=http://az.example"),
    ] {
        connect(url, valid).unwrap();
        let error = connect(url, &format!("{valid},{mistake}")).unwrap_err();
        assert!(format!("{error:#}").contains(mistake.split('=').next().unwrap()), "{mistake}: {error:#}");
    }
}

#[test]
fn unusable_files_are_only_warnings() {
    connect("s3://b", "AWS_CA_BUNDLE=/dev/null,AWS_SHARED_CREDENTIALS_FILE=/dev/null").unwrap();
    assert_eq!(WARNINGS.get(), 2);
}

#[test]
fn another_provider_inherits_no_credentials_or_endpoint() {
    let general = "AWS_ACCESS_KEY_ID=a,AWS_SESSION_TOKEN=t,AWS_ENDPOINT_URL_S3=e,AWS_REGION=r";
    let mut own = environment(&format!("{general},OWN_AWS_PROFILE=p\n,OWN_AWS_ENDPOINT_URL=f"));
    s3::isolate(&mut own);
    assert_eq!(Vec::from_iter(own.settings::<String>("AWS_").map(|(.., value)| value)), ["f", "p", "r"]);
}

#[test]
fn only_tigris_gets_its_header() {
    let hosts = ["fly.storage.tigris.dev", "t3.storage.dev", "s3.example"];
    let count = |host| s3::headers(&environment(&format!("AWS_ENDPOINT_URL_S3=https://{host}"))).len();
    assert_eq!(hosts.map(count), [1, 1, 0]);
}
