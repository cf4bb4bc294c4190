//! Stores the verdict on a relay, so that it outlasts a restart or a change of leader.

use super::{Cause, Cursor, Doubt, Health, LAG_MS, Phase, STALL_MS, Startup, Verdict, Wait};
use crate::relay::SETTLE_MS;
use crate::relay::audit::Audit;
use crate::relay::cursors::{cursor_name, is_unchecked_since_restore, stored_cursor};
use crate::relay::introduction::Introduction;
use crate::relay::stored::{self, Entry};
use crate::state::State;
use crate::values::{SINGLE_USE, ServerValue};

/// A restore deletes the value, and is the remedy: it announces every account above the relay's cursor.
fn ahead_name(url: &str) -> String {
    format!("{SINGLE_USE}relay.{url}")
}

/// Holds the evidence of a rollback that is not yet a fault. A relay that got `FutureCursor` does not dial again.
fn future_name(url: &str) -> String {
    format!("{SINGLE_USE}relay-future.{url}")
}

fn exempt_name(url: &str) -> String {
    format!("{SINGLE_USE}relay-exempt.{url}")
}

fn stored_ahead(state: &State, url: &str) -> Option<u64> {
    std::str::from_utf8(state.values.get(&ahead_name(url), state.newest)?).ok()?.parse().ok()
}

impl Health {
    /// What a startup or a new leader knows of the relay at `url`.
    #[must_use]
    pub fn load(state: &State, url: &str) -> Self {
        let newest = state.sequence.durable;
        // A new relay, an upgrade and a restore all begin with no event confirmed.
        let Entry { word, number } = stored_cursor(state, url).unwrap_or(Entry { word: "assumed", number: 0 });
        let confirmed = if word == "inherited" { 0 } else { number };
        let verdict = match word {
            "banned" => Verdict::Banned,
            "unread" if confirmed > 0 => Verdict::Stalled,
            "unread" | "unanswered" => Verdict::Unanswered,
            "inherited" if number == newest => Verdict::Unknown(Doubt::Inherited),
            "silent" if confirmed < newest => Verdict::Unknown(Doubt::Unreported),
            _ if confirmed < newest => Verdict::Behind,
            "unreported" if newest > 0 => Verdict::Unknown(Doubt::Unreported),
            _ => Verdict::Current,
        };
        let cursor = if matches!(word, "assumed" | "unreported") || confirmed == 0 {
            Cursor::Unreported
        } else {
            // Lookups may have confirmed the events, so the relay's cursor can still come to rest here.
            Cursor::MayRest(confirmed)
        };
        let future = stored::read(state, &future_name(url));
        let ahead = stored_ahead(state, url);
        let withheld = future.filter(|entry| entry.word == "ahead").map(|entry| entry.number);
        let cause = if ahead.is_none() && withheld.is_some() { Cause::Subscriber } else { Cause::None };
        let exempt = stored::read(state, &exempt_name(url)).or_else(|| stored_cursor(state, url));
        let needs_check = confirmed < newest || verdict == Verdict::Banned;
        let audit_start = if is_unchecked_since_restore(state, url) {
            state.sequence.floor
        } else {
            exempt.map_or(newest, |entry| entry.number)
        };
        Self {
            audit: Audit::load(state, url, audit_start),
            verdict,
            cursor,
            newest,
            needed: newest,
            ahead_at: ahead.or(withheld),
            cause,
            startup: cursor
                .seq()
                .map_or(Startup::Settled, |_| Startup::Unreported { ceiling: state.sequence.ceiling() }),
            exempt_through: exempt.map_or(newest, |entry| entry.number.max(number)),
            phase: if needs_check { Phase::Unchecked } else { Phase::Quiet },
            introduction: Introduction::load(state, url),
            ..Self::default()
        }
    }

    /// After [`Self::load`], continues the wait for an unconfirmed write from its stored time. It schedules no call.
    /// `age_ms_after` gives the age of the first event after a cursor.
    pub fn resume(&mut self, now: u64, age_ms_after: impl FnOnce(u64) -> u64) {
        if self.exempt_through >= self.newest {
            return;
        }
        // The relay needs a moment to reconnect, and two checks show whether its cursor moves.
        let due = now + STALL_MS.saturating_sub(age_ms_after(self.exempt_through)).max(SETTLE_MS);
        self.wait = Some(Wait { move_due: due + SETTLE_MS, event: self.needed, event_due: now + LAG_MS });
        self.cause = Cause::EarlierWrite;
        if matches!(self.verdict, Verdict::Unknown(_)) {
            self.verdict = Verdict::Behind;
        }
    }

    /// Whether to check the relay before a clean stop. A startup dials no relay, so it cannot confirm these writes.
    #[must_use]
    pub fn needs_final_check(&self, newest: u64) -> bool {
        let is_waiting = newest > self.newest || !self.is_idle() && self.verdict == Verdict::Behind;
        is_waiting && self.cursor.seq() > Some(0) && self.fault().is_none()
    }

    /// Call it after that check. There is no time to wait for the cursor to move, so this returns it as
    /// [`Self::cursor_to_look_up`] does. Events that lookups cannot show become a notice, as they do after a startup.
    pub fn begin_stop(&mut self) -> Option<u64> {
        self.phase = Phase::Stopping;
        self.cursor.seq().filter(|cursor| *cursor > 0 && self.verdict == Verdict::Behind)
    }

    /// Whether the fault is only that events from before the startup are unconfirmed. The relay may have them.
    #[must_use]
    pub fn is_absent_since_startup(&self) -> bool {
        self.phase == Phase::Unchecked && self.verdict == Verdict::Unanswered
    }

    /// A cursor that was ahead, if it must still be stored. Once the sequence has passed it, no check finds it ahead.
    #[must_use]
    pub fn unstored(&self, state: &State, url: &str) -> Option<ServerValue> {
        let cursor = self.ahead().filter(|cursor| Some(*cursor) > stored_ahead(state, url))?;
        Some(ServerValue { name: ahead_name(url), bytes: cursor.to_string().into(), expires: None })
    }

    fn unstored_future(&self, state: &State, url: &str) -> Option<ServerValue> {
        let name = future_name(url);
        match self.ahead_at {
            Some(number) if self.is_prompted() => stored::change(state, name, Entry { word: "ahead", number }),
            _ => stored::delete(state, name),
        }
    }

    /// The last event that needs no check, if it must still be stored. Store it at startup, before any write.
    #[must_use]
    pub fn unstored_exemption(&self, state: &State, url: &str) -> Option<ServerValue> {
        let is_undecidable = self.phase == Phase::Stopping && self.verdict == Verdict::Unknown(Doubt::Unverifiable);
        let is_exempt = is_undecidable || self.is_prompted() || self.verdict == Verdict::Unknown(Doubt::Unreported);
        let number = if is_exempt { self.newest } else { self.exempt_through };
        let name = exempt_name(url);
        let is_stored = stored::read(state, &name).is_some_and(|entry| !is_exempt || entry.number >= number);
        stored::change(state, name, Entry { word: "through", number }).filter(|_| !is_stored)
    }

    /// Everything that must still be stored for [`Self::load`].
    #[must_use]
    pub fn unstored_values(&self, state: &State, url: &str) -> Vec<ServerValue> {
        let known = self.cursor.seq().unwrap_or(0);
        let reading = if known == 0 { "assumed" } else { "read" };
        let (word, number) = match self.verdict {
            Verdict::Banned => ("banned", known),
            Verdict::Stalled | Verdict::Lagging => ("unread", known),
            Verdict::Unanswered => ("unanswered", known),
            Verdict::Unknown(Doubt::Inherited) => ("inherited", self.newest),
            Verdict::Unknown(Doubt::Unreported) if self.cursor.seq().is_some() || self.phase == Phase::Unchecked => {
                ("silent", known)
            }
            Verdict::Unknown(Doubt::Unreported) => ("unreported", self.newest),
            Verdict::Current => (reading, self.newest),
            Verdict::Behind | Verdict::Asking { .. } | Verdict::Unknown(Doubt::Unverifiable | Doubt::Unconfirmed) => {
                (reading, known)
            }
        };
        let cursor = stored::change(state, cursor_name(url), Entry { word, number });
        let future = self.unstored_future(state, url);
        [
            self.unstored(state, url),
            future,
            cursor,
            self.introduction.unstored(state, url),
            self.unstored_exemption(state, url),
        ]
        .into_iter()
        .flatten()
        .chain(self.audit.unstored(state, url))
        .collect()
    }
}
