//! Tests that signing keys and the session secret are encrypted on disk, and that a wrong or missing key is rejected.

use crate::support::{DATA, ManualClock, Server, options, try_open_with};
use highwater_base::random::SplitMix;
use highwater_disk::SimDisk;
use highwater_host::key_file::KeyFile;
use highwater_host::{Dependencies, OpenError, SecretCipher};
use highwater_pds::Fact;
use std::path::Path;
use std::sync::Arc;

fn key(seed: u64) -> Arc<dyn SecretCipher> {
    let disk = SimDisk::new(seed);
    highwater_disk::create_directory_durably(&disk, Path::new("/keys")).expect("created");
    Arc::new(KeyFile::create(&disk, Path::new("/keys/pds.key"), &mut SplitMix::new(seed)).expect("created"))
}

fn open(disk: &SimDisk, sealer: Option<Arc<dyn SecretCipher>>) -> Result<Server, OpenError> {
    let clock = ManualClock::new();
    let dependencies = Dependencies {
        disk: Arc::new(disk.clone()),
        clock: clock.clone(),
        random: Box::new(SplitMix::new(disk.operations())),
        sealer,
    };
    try_open_with(disk, &clock, options(), dependencies)
}

/// Returns all secrets: the accounts' signing keys and the session secret.
fn secrets(server: &Server) -> Vec<Vec<u8>> {
    server.host.state(|state| {
        let keys = state.accounts.values().map(|account| (account.key.sealed, account.key.secret.clone()));
        let kept = keys.chain(state.session_secret.clone());
        kept.map(|(sealed, secret)| server.host.unseal(sealed, &secret).expect("it opens")).collect()
    })
}

/// Creates accounts and commits, so that secrets reach both the WAL and the store.
fn fill(mut server: Server) -> (Server, Vec<Vec<u8>>) {
    for _ in 0..3 {
        let account = server.account();
        server.put(account, "a", "text");
    }
    let (sealed, secret) = server.host.seal(&[0xa7; 32]);
    let pending = server.host.note(Fact::SessionSecret { sealed, secret });
    server.settle(pending).expect("recorded");
    let secrets = secrets(&server);
    assert_eq!(secrets.len(), 4);
    (server, secrets)
}

/// Each start of a node renews the run ID.
fn is_pds_data(path: &Path) -> bool {
    path.starts_with(DATA) && !path.ends_with(highwater_host::partition::NAME_INSIDE)
}

fn holds(disk: &SimDisk, secret: &[u8]) -> bool {
    disk.files().iter().any(|(_, bytes)| bytes.windows(secret.len()).any(|window| window == secret))
}

#[test]
fn encrypted_volume_holds_no_plaintext_secret() {
    let disk = SimDisk::new(1);
    let (server, known) = fill(open(&disk, Some(key(1))).expect("it opens"));
    let (disk, worker) = (server.disk.clone(), server.worker);
    worker.stop().expect("stopped");
    for secret in &known {
        assert!(!holds(&disk, secret), "the volume holds a plaintext secret");
    }
    let again = open(&disk, Some(key(1))).expect("the same key");
    assert_eq!(secrets(&again), known);
}

/// A control for the test above, which would pass if it searched in the wrong place.
#[test]
fn unencrypted_volume_holds_plaintext_secrets() {
    let disk = SimDisk::new(2);
    let (server, known) = fill(open(&disk, None).expect("it opens"));
    let (disk, worker) = (server.disk.clone(), server.worker);
    worker.stop().expect("stopped");
    for secret in &known {
        assert!(holds(&disk, secret));
    }
}

#[test]
fn missing_or_wrong_key_is_rejected_without_changes() {
    for made_with in [None, Some(1)] {
        let disk = SimDisk::new(3);
        let (server, _) = fill(open(&disk, made_with.map(key)).expect("it opens"));
        drop((server.host, server.worker));
        // The node starts before the PDS is rejected, and writes to its own files.
        let files = || Vec::from_iter(disk.files().into_iter().filter(|(path, _)| is_pds_data(path)));
        let before = files();
        for other in [None, Some(1), Some(2)] {
            if other == made_with {
                continue;
            }
            match open(&disk, other.map(key)) {
                Err(OpenError::Key(why)) => assert!(!why.is_empty()),
                Err(other) => panic!("{other}"),
                Ok(_) => panic!("created with key {made_with:?}, but opened with {other:?}"),
            }
        }
        assert!(!before.is_empty() && files() == before);
    }
}
