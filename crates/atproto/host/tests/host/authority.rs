//! Tests that a request is rejected if its credential is revoked after authentication but before its transaction runs.

use crate::support::{Server, batch, put};
use highwater_host::{AccessError, Authority, Caller, Change as Lifecycle, Pending, Refused, WriteRefused};
use highwater_pds::credentials::{AppPassword, Change, Grant, SessionId};
use highwater_pds::{AccountId, Fact, Micros};

fn submit_change(server: &Server, caller: impl Into<Caller>, change: Change) -> Pending<Result<(), Refused>> {
    let caller = caller.into();
    let account = caller.account;
    server.host.fact(caller, Fact::Credentials(account, change))
}

/// Commits a change to the account's credentials.
fn commit_change(server: &mut Server, account: AccountId, change: Change) {
    let pending = submit_change(server, account, change);
    server.settle(pending).expect("kept");
}

fn opened(server: &Server, id: SessionId) -> Change {
    Change::SessionOpened { id, grant: Grant::Full, at: server.host.now() }
}

fn sessions(server: &Server, account: AccountId) -> usize {
    server.host.state(|state| state.accounts[&account].credentials.sessions.len())
}

/// Regression: a login that was verifying the old password created a session that outlived the password change.
#[test]
fn login_fails_if_password_changes_during_verification() {
    let mut server = Server::new(31);
    let account = server.account();
    let bot = AppPassword { salt: [1; 16], digest: [2; 32], privileged: false, created: Micros(0) };
    commit_change(&mut server, account, Change::Password("old".to_owned()));
    commit_change(&mut server, account, Change::AppPasswordCreated("bot".to_owned(), bot.clone()));
    for (authority, change) in [
        (Authority::Password("old".to_owned()), Change::Password("new".to_owned())),
        (Authority::AppPassword("bot".to_owned(), bot), Change::AppPasswordRevoked("bot".to_owned())),
    ] {
        let caller = Caller { account, authority };
        let before = submit_change(&server, caller.clone(), opened(&server, SessionId([1; 16])));
        assert_eq!(server.settle(before), Ok(()), "accepted");
        // The revocation is queued but not yet durable.
        let changing = submit_change(&server, account, change);
        let late = submit_change(&server, caller.clone(), opened(&server, SessionId([2; 16])));
        assert_eq!(server.settle(changing), Ok(()));
        assert_eq!(server.settle(late), Err(Refused::Withdrawn(AccessError::Password)));
        let later = submit_change(&server, caller, opened(&server, SessionId([3; 16])));
        assert_eq!(server.settle(later), Err(Refused::Withdrawn(AccessError::Password)));
        assert!(sessions(&server, account) <= 1, "at most the earlier session, if its password is still valid");
    }
    let caller = Caller { account, authority: Authority::Password("new".to_owned()) };
    let login = submit_change(&server, caller, opened(&server, SessionId([4; 16])));
    assert_eq!(server.settle(login), Ok(()));
}

/// Regression: a slowly sent request took effect after a logout, a lock or a password change.
#[test]
fn request_fails_if_session_ends_before_its_transaction() {
    let id = SessionId([5; 16]);
    for (seed, end, why) in [
        (32, Change::SessionClosed(id), AccessError::Ended),
        (33, Change::Password("another".to_owned()), AccessError::Ended),
    ] {
        let mut server = Server::new(seed);
        let account = server.account();
        let session = opened(&server, id);
        commit_change(&mut server, account, session);
        let caller = Caller { account, authority: Authority::Session(id) };
        let good = server.host.write(caller.clone(), batch(vec![put("a", "one")]));
        assert!(server.settle(good).is_ok(), "accepted");
        let frames = server.frames().len();
        let ending = submit_change(&server, account, end);
        let late = server.host.write(caller.clone(), batch(vec![put("b", "two")]));
        let password = AppPassword { salt: [1; 16], digest: [2; 32], privileged: true, created: Micros(0) };
        let thief = submit_change(&server, caller, Change::AppPasswordCreated("thief".to_owned(), password));
        assert_eq!(server.settle(ending), Ok(()));
        assert_eq!(server.settle(late).map(|_| ()), Err(WriteRefused::Withdrawn(why)));
        assert_eq!(server.settle(thief), Err(Refused::Withdrawn(why)));
        assert_eq!((server.frames().len(), server.text(account, "b")), (frames, None));
        let left = server.host.state(|state| state.accounts[&account].credentials.app_passwords.len());
        assert_eq!(left, 0);
    }
    let mut server = Server::new(34);
    let account = server.account();
    let session = opened(&server, id);
    commit_change(&mut server, account, session);
    let locking = server.host.change(account, Lifecycle::Lock);
    let caller = Caller { account, authority: Authority::Session(id) };
    let late = server.host.write(caller, batch(vec![put("b", "two")]));
    assert_eq!(server.settle(locking), Ok(true));
    assert_eq!(server.settle(late).map(|_| ()), Err(WriteRefused::Withdrawn(AccessError::Locked)));
}
