//! Tests that a request's credential is rejected once it is revoked, or once the account's status forbids the request.

use super::*;
use crate::account::{StatusFlags, StoredKey};
use crate::credentials::Grant;
use crate::time::Micros;
use bytes::Bytes;
use highwater_repo::key::Curve;

type Decision = Result<(), AccessError>;

const SESSION: SessionId = SessionId([1; 16]);

fn active() -> Account {
    let key = StoredKey { curve: Curve::K256, public: "z".into(), sealed: false, secret: Bytes::from_static(&[1; 32]) };
    let did = "did:web:7f3a9c2e11d04b58.pds.example".parse().expect("a DID");
    let handle = "brisk-otter.pds.example".parse().expect("a handle");
    let mut account = Account::new((AccountId(1), did, handle), key, Micros(1));
    account.standing.activated = true;
    account
}

fn app_password(digest: u8) -> AppPassword {
    AppPassword { salt: [0; 16], digest: [digest; 32], privileged: false, created: Micros(1) }
}

fn app_password_grant() -> Grant {
    Grant::AppPassword { name: "bot".into(), privileged: false }
}

/// An account with a password, an app password, and a session of that app password.
fn logged_in() -> Account {
    let mut account = active();
    for change in [
        Change::Password("hash".into()),
        Change::AppPasswordCreated("bot".into(), app_password(7)),
        Change::SessionOpened { id: SESSION, grant: app_password_grant(), at: Micros(2) },
    ] {
        account.credentials.apply(&change);
    }
    account
}

fn authorities() -> [Authority; 5] {
    [
        Authority::Server,
        Authority::Session(SESSION),
        Authority::Key,
        Authority::Password("hash".into()),
        Authority::AppPassword("bot".into(), app_password(7)),
    ]
}

/// Each case changes the credentials during a request, and lists the expected result for each of [`authorities`].
#[test]
fn revocation_invalidates_the_matching_credentials() {
    let (ended, password) = (Err(AccessError::Ended), Err(AccessError::Password));
    let nothing = [Ok(()); 5];
    let cases: [(&str, &[Change], [Decision; 5]); 6] = [
        ("nothing", &[], nothing),
        ("a logout", &[Change::SessionClosed(SESSION)], [Ok(()), ended, Ok(()), Ok(()), Ok(())]),
        ("another password", &[Change::Password("new".into())], [Ok(()), ended, Ok(()), password, Ok(())]),
        (
            "a revoked app password",
            &[Change::AppPasswordRevoked("bot".into())],
            [Ok(()), ended, Ok(()), Ok(()), password],
        ),
        (
            "an app password of the same name",
            &[
                Change::AppPasswordRevoked("bot".into()),
                Change::AppPasswordCreated("bot".into(), app_password(8)),
                Change::SessionOpened { id: SessionId([2; 16]), grant: app_password_grant(), at: Micros(3) },
            ],
            [Ok(()), ended, Ok(()), Ok(()), password],
        ),
        ("a refresh", &[Change::SessionRotated { id: SESSION, from: 1, at: Micros(3) }], nothing),
    ];
    for (name, changes, expected) in cases {
        let mut account = logged_in();
        changes.iter().for_each(|change| account.credentials.apply(change));
        assert_eq!(authorities().map(|authority| authority.check(&account)), expected, "{name}");
    }
}

/// Each status, with whether it may have sessions and whether it may act.
fn flag_cases() -> [(StatusFlags, Decision, Decision); 8] {
    let active = StatusFlags { activated: true, ..StatusFlags::default() };
    let stopped = |flags, why| (flags, Err(why), Err(why));
    [
        (active, Ok(()), Ok(())),
        (StatusFlags { until_first_write: true, ..active }, Ok(()), Ok(())),
        (StatusFlags { deactivated: true, ..active }, Ok(()), Err(AccessError::Deactivated)),
        stopped(StatusFlags::default(), AccessError::NotActivated),
        stopped(StatusFlags { suspended: true, deactivated: true, ..active }, AccessError::Locked),
        stopped(StatusFlags { taken_down: true, suspended: true, ..active }, AccessError::TakenDown),
        stopped(StatusFlags { decommissioned: true, ..active }, AccessError::Decommissioned),
        stopped(StatusFlags { erased: true, taken_down: true, ..active }, AccessError::Erased),
    ]
}

#[test]
fn lock_rejects_everyone_but_the_operator() {
    for (flags, sessions, acts) in flag_cases() {
        let account = Account { standing: flags, ..logged_in() };
        assert_eq!((account.may_have_sessions(), account.may_act()), (sessions, acts), "{flags:?}");
        for authority in authorities() {
            let expected = if authority == Authority::Server { Ok(()) } else { sessions };
            assert_eq!(authority.check(&account), expected, "{authority:?} at {flags:?}");
        }
    }
}

#[test]
fn status_restricts_new_facts_but_not_revocations() {
    let id = AccountId(1);
    let cid = highwater_repo::Cid::of(highwater_repo::Codec::Raw, b"blob");
    let uploaded = blob::Change::Uploaded { cid, bytes: 4, media_type: "text/plain".into(), at: Micros(3) };
    for (flags, sessions, acts) in flag_cases() {
        let account = Account { standing: flags, ..logged_in() };
        for (change, expected) in [
            (Change::SessionOpened { id: SESSION, grant: Grant::Full, at: Micros(3) }, sessions),
            (Change::SessionRotated { id: SESSION, from: 1, at: Micros(3) }, sessions),
            (Change::AppPasswordCreated("new".into(), app_password(1)), acts),
            (Change::AppPasswordRevoked("bot".into()), Ok(())),
            (Change::SessionClosed(SESSION), Ok(())),
            (Change::Password("new".into()), Ok(())),
        ] {
            assert_eq!(Fact::Credentials(id, change.clone()).check(&account), expected, "{change:?} at {flags:?}");
        }
        assert_eq!(Fact::Blob(id, uploaded.clone()).check(&account), acts, "{flags:?}");
        assert_eq!(Fact::Blob(id, blob::Change::Removed(cid)).check(&account), Ok(()), "{flags:?}");
    }
}
