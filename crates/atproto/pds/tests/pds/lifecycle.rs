//! Tests every account status change, from every combination of stored status and *announced* status (the last one sent
//! on the firehose). A change's *fallback* is the version without events that is logged when the WAL is full.

use crate::server::{BEGIN, CLOCK_ID, key, row};
use highwater_pds::account::{Account, Head};
use highwater_pds::boot;
use highwater_pds::frame::Kind;
use highwater_pds::lifecycle::{Announce, Change, Transition, decide};
use highwater_pds::{AccountId, Draft, Fact, Micros, Part, Position, Refused, Signer, Status, StatusFlags};
use highwater_repo::commit::fresh;
use highwater_repo::key::SigningKey;
use highwater_repo::{Tid, Tree};

const CHANGES: [Change; 10] = [
    Change::Activate(Announce::OnActivation),
    Change::Activate(Announce::OnFirstWrite),
    Change::Lock,
    Change::Lift,
    Change::TakeDown,
    Change::Restore,
    Change::Deactivate,
    Change::Reactivate,
    Change::Erase,
    Change::Decommission,
];

const ANNOUNCED: [Option<Position>; 6] = [
    None,
    Some(Position::Active),
    Some(Position::Inactive(Status::TakenDown)),
    Some(Position::Inactive(Status::Suspended)),
    Some(Position::Inactive(Status::Deleted)),
    Some(Position::Inactive(Status::Deactivated)),
];

fn all_flags() -> impl Iterator<Item = StatusFlags> {
    (0..1u8 << 7).map(|bits| {
        let flag = |bit: u8| bits >> bit & 1 == 1;
        StatusFlags {
            activated: flag(0),
            until_first_write: flag(0) && flag(1),
            suspended: flag(2),
            taken_down: flag(3),
            deactivated: flag(4),
            decommissioned: flag(5),
            erased: flag(6),
        }
    })
}

fn kinds(draft: &Draft) -> Vec<Kind> {
    let frames = draft.parts.iter().filter_map(|part| match part {
        Part::Frame(_, frame) => Some(frame.kind),
        _ => None,
    });
    frames.collect()
}

/// An account with these flags and one commit at [`BEGIN`].
fn account(
    flags: StatusFlags,
    announced: Option<Position>,
    sent: bool,
    signing: &SigningKey,
) -> (Account, bytes::Bytes) {
    let mut account = row(AccountId(1), "bot");
    let (data, _) = Tree::new().seal();
    let commit = fresh(account.did.clone(), Tid::new(BEGIN.0, CLOCK_ID), data, signing);
    account.standing = flags;
    account.announced = announced;
    let head = Head { commit: commit.cid, rev: commit.commit.rev, data, sent };
    account.head = flags.activated.then_some(head);
    (account, commit.block)
}

fn after(account: &Account, draft: &Draft) -> Account {
    let mut account = account.clone();
    account.advance(draft);
    account
}

#[test]
fn every_change_is_announced_now_or_at_startup() {
    let (signing, at) = (key(AccountId(1)), Micros(BEGIN.0 + 1));
    let signer = Signer { key: &signing, clock_id: CLOCK_ID, rev_min: None };
    let (mut transitions, mut no_ops, mut rejections) = (0, 0, 0);
    for flags in all_flags() {
        for announced in ANNOUNCED {
            for sent in [true, false] {
                let (account, block) = account(flags, announced, sent, &signing);
                // Skip impossible cases: an account that must stay unannounced has no announced status.
                if account.position().is_none() && announced.is_some() {
                    continue;
                }
                for change in CHANGES {
                    let context = format!("{change:?} of {flags:?}, announced {announced:?}, head sent {sent}");
                    match decide(&account, change, &signer, at) {
                        Err(refused) => {
                            assert!(
                                matches!(refused, Refused::Erased | Refused::Decommissioned | Refused::NotActivated),
                                "{context}"
                            );
                            rejections += 1;
                        }
                        Ok(None) => {
                            assert!(account.position().is_none_or(|position| Some(position) == announced), "{context}");
                            assert!(account.unannounced_head().is_none() || account.position().is_none(), "{context}");
                            no_ops += 1;
                        }
                        Ok(Some(transition)) => {
                            check(&account, &block, change, transition, &context);
                            transitions += 1;
                        }
                    }
                }
            }
        }
    }
    // Guard against a vacuous test.
    assert!(transitions > 1_000 && no_ops > 100 && rejections > 1_000, "{transitions} {no_ops} {rejections}");
}

fn check(before: &Account, head_block: &bytes::Bytes, change: Change, transition: Transition, context: &str) {
    let Transition { draft, fallback } = transition;
    let row = after(before, &draft);
    let (position, kinds) = (row.position(), kinds(&draft));
    // After the change, the announced status is current and no event is outstanding.
    assert!(position.is_none_or(|position| row.announced == Some(position)), "{context}");
    assert_eq!(boot::draft(&row, None, draft.at), Ok(None), "{context}");
    if position.is_none() {
        assert_eq!(kinds, [], "{context}");
    }
    if position != Some(Position::Active) {
        assert!(!kinds.contains(&Kind::Commit) && !kinds.contains(&Kind::Sync), "{context}: {kinds:?}");
    } else {
        // A change that leaves the account active sends #account, then a newer commit.
        let head = row.head.expect("it is active");
        assert!(head.sent && before.head.is_none_or(|before| before.rev < head.rev), "{context}");
        let begins = matches!(change, Change::Activate(_)) && !before.standing.activated;
        let expected: &[Kind] =
            if begins { &[Kind::Identity, Kind::Account, Kind::Commit] } else { &[Kind::Account, Kind::Sync] };
        assert_eq!(kinds, expected, "{context}");
        assert!(
            begins || before.head.is_some_and(|before| before.data == head.data),
            "{context}: the data is the same"
        );
    }
    if row.standing.erased {
        assert_eq!((row.blocks.front, &row.credentials), (row.blocks.end, &Default::default()), "{context}");
    }
    let signing = key(before.id);
    let signer = Signer { key: &signing, clock_id: CLOCK_ID, rev_min: None };
    let again = decide(&row, change, &signer, draft.at);
    assert!(matches!(again, Ok(None)), "{context}: a repeated change should do nothing");
    // The fallback changes the status without recording an announcement, and the next startup sends it.
    assert_eq!(fallback.is_some(), draft.has_frames() && row.standing != before.standing, "{context}");
    let Some(fallback) = fallback else { return };
    let alone = after(before, &fallback);
    assert!(!fallback.has_frames(), "{context}");
    assert_eq!((alone.standing, alone.announced), (row.standing, before.announced), "{context}");
    assert!(!fallback.parts.iter().any(|part| matches!(part, Part::Fact(Fact::Announced(..) | Fact::HeadSent(..)))));
    let block = fallback.parts.iter().find_map(|part| match part {
        Part::Alone { sections, .. } => {
            let (_, range) = highwater_repo::car::Sections::new(sections).next()?.expect("intact");
            Some(sections.slice(range))
        }
        _ => None,
    });
    let block = block.unwrap_or_else(|| head_block.clone());
    if let Some(startup) = boot::draft(&alone, Some(&block), draft.at).expect("the head's block was supplied") {
        let signs = startup.parts.iter().any(|part| matches!(part, Part::Sent { .. } | Part::Alone { .. }));
        assert!(!signs, "{context}: a start signs nothing");
        let announced_row = after(&alone, &startup);
        assert_eq!(announced_row.announced, announced_row.position(), "{context}");
        assert_eq!(announced_row.unannounced_head(), None, "{context}");
    }
}

/// Regression: an account that was erased or decommissioned just after a restore stayed active at the relays.
#[test]
fn end_of_an_account_that_waits_for_the_plc_directory_is_announced_if_relays_know_it() {
    let (signing, at) = (key(AccountId(1)), Micros(BEGIN.0 + 1));
    let signer = Signer { key: &signing, clock_id: CLOCK_ID, rev_min: None };
    let waiting = StatusFlags { activated: true, until_first_write: true, deactivated: true, ..StatusFlags::default() };
    for (change, status) in [(Change::Erase, Status::Deleted), (Change::Decommission, Status::Deactivated)] {
        for is_known in [true, false] {
            let (account, _) = account(waiting, is_known.then_some(Position::Active), true, &signing);
            let draft = decide(&account, change, &signer, at).unwrap().unwrap().draft;
            assert_eq!(kinds(&draft), Vec::from_iter(is_known.then_some(Kind::Account)), "{change:?}");
            assert_eq!(after(&account, &draft).announced, is_known.then_some(Position::Inactive(status)));
        }
    }
}
