//! Tests, for each account status, what the firehose reports and whether the account's repository is served.

use highwater_pds::{Position, Status, StatusFlags, Unserved};

/// The cases follow the table in `docs/pds/accounts.md`.
#[test]
fn only_active_accounts_are_served() {
    let active = StatusFlags { activated: true, ..StatusFlags::default() };
    let inactive = |status| (Some(Position::Inactive(status)), Err(Unserved::Inactive(status)));
    let (none, deleted) = ((None, Err(Unserved::NotFound)), Some(Position::Inactive(Status::Deleted)));
    let cases = [
        ("provisioned", StatusFlags::default(), none),
        ("active", active, (Some(Position::Active), Ok(()))),
        ("active, and unannounced until its first write", StatusFlags { until_first_write: true, ..active }, none),
        ("locked", StatusFlags { suspended: true, ..active }, inactive(Status::Suspended)),
        ("taken down", StatusFlags { taken_down: true, ..active }, inactive(Status::TakenDown)),
        ("deactivated", StatusFlags { deactivated: true, ..active }, inactive(Status::Deactivated)),
        ("erased", StatusFlags { erased: true, ..active }, (deleted, Err(Unserved::NotFound))),
        ("decommissioned", StatusFlags { decommissioned: true, ..active }, inactive(Status::Deactivated)),
        (
            "locked and taken down",
            StatusFlags { suspended: true, taken_down: true, ..active },
            inactive(Status::TakenDown),
        ),
        ("locked before it was active", StatusFlags { suspended: true, ..StatusFlags::default() }, none),
    ];
    for (name, flags, expected) in cases {
        let mut account = crate::server::row(highwater_pds::AccountId(1), "otter");
        account.standing = flags;
        assert_eq!((account.position(), account.served()), expected, "{name}");
    }
}
