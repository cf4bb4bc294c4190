//! Who holds a session. Limits of an account are divided by holder, so that one cannot use up another's allowance.

use highwater_pds::credentials::{Change, Credentials, Grant, SESSIONS_MAX, SessionId};
use highwater_pds::{Account, Authority, Fact, Micros};
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Holder {
    /// Anyone with the account password.
    Owner,
    /// By its name.
    AppPassword(String),
    /// By its OAuth client ID.
    Client(String),
}

impl Holder {
    pub fn of_grant(grant: &Grant) -> Self {
        #[derive(Deserialize, Default)]
        struct Details {
            client_id: String,
        }
        match grant {
            Grant::Full => Self::Owner,
            Grant::AppPassword { name, .. } => Self::AppPassword(name.clone()),
            Grant::OAuth(details) => {
                Self::Client(serde_json::from_slice::<Details>(details).unwrap_or_default().client_id)
            }
        }
    }

    /// The holder of a credential, or `None` if its session has ended.
    pub fn of(row: &Account, authority: &Authority) -> Option<Self> {
        match authority {
            Authority::Session(id) => Some(Self::of_grant(&row.credentials.sessions.get(id)?.grant)),
            Authority::AppPassword(name, _) => Some(Self::AppPassword(name.clone())),
            Authority::Server | Authority::Key | Authority::Password(_) => Some(Self::Owner),
        }
    }
}

/// The changes that open a session. An eviction is logged as a logout, so replicas of any release agree on it.
pub(crate) fn open_session(row: &Account, id: SessionId, grant: Grant, at: Micros) -> Vec<Fact> {
    let closed = session_to_evict(&row.credentials, &Holder::of_grant(&grant), at).map(Change::SessionClosed);
    let changes = closed.into_iter().chain([Change::SessionOpened { id, grant, at }]);
    changes.map(|change| Fact::Credentials(row.id, change)).collect()
}

/// If the account is full: the least recently refreshed session of the holder that has the most.
pub(crate) fn session_to_evict(credentials: &Credentials, newcomer: &Holder, now: Micros) -> Option<SessionId> {
    let live = || credentials.sessions.iter().filter(|(_, session)| !session.expired(now));
    if live().count() < SESSIONS_MAX {
        return None;
    }
    let mut by_holder = BTreeMap::<Holder, Vec<(Micros, SessionId)>>::new();
    for (id, session) in live() {
        by_holder.entry(Holder::of_grant(&session.grant)).or_default().push((session.newest().at, *id));
    }
    let (_, sessions) = by_holder.iter().max_by_key(|(holder, sessions)| (sessions.len(), *holder == newcomer))?;
    sessions.iter().min().map(|(_, id)| *id)
}
