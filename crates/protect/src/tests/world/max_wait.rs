//! `--gate-max-wait` in the simulation. Whenever the verdict is "protected", no response so far may be lost.

use super::{Checked, GATE_TIMEOUT_MS, Shown, Violation, Waiter, World};
use crate::gate::max_wait::{Action, MaxWait, Standing};
use crate::machine::Input;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;

pub(super) struct Bypass {
    machine: MaxWait,
    limit_ms: u64,
    /// The responses that have passed since the verdict was last "protected".
    passed: Vec<Shown>,
    /// Those whose round has failed.
    retrying: Vec<Waiter>,
}

impl Bypass {
    /// Half of the runs have the flag, on either side of the gate's timeout.
    pub fn draw(seed: u64) -> Option<Self> {
        let mut random = SplitMix::new(!seed);
        let longest_ms = [GATE_TIMEOUT_MS / 3, 2 * GATE_TIMEOUT_MS].get(random.below(4) as usize).copied()?;
        let limit_ms = 1 + random.below(longest_ms);
        Some(Self { machine: MaxWait::new(limit_ms), limit_ms, passed: Vec::new(), retrying: Vec::new() })
    }
}

impl World {
    pub(super) fn is_protected(&self) -> bool {
        self.bypass.as_ref().is_none_or(|bypass| bypass.machine.is_protected())
    }

    fn bypass(&mut self) -> &mut Bypass {
        self.bypass.as_mut().expect("the run has the flag")
    }

    pub(super) fn round_succeeded(&mut self, waiter: Waiter) -> Checked {
        let now_ms = self.now_ms;
        match waiter {
            Waiter::Response { shown, .. } => return self.release(&shown),
            Waiter::Probe(probe) => self.bypass().machine.probe_succeeded(now_ms, probe),
        }
        self.check_verdict()
    }

    pub(super) fn round_failed(&mut self, waiter: Waiter) {
        match (&mut self.bypass, waiter) {
            (None, _) => self.driver.host.trace.push("reset"),
            (Some(_), Waiter::Probe(_)) => {}
            (Some(bypass), response) => bypass.retrying.push(response),
        }
    }

    fn check_verdict(&mut self) -> Checked {
        if !self.is_protected() {
            return Ok(());
        }
        self.driver.host.trace.push("protected again");
        std::mem::take(&mut self.bypass().passed).iter().try_for_each(|shown| self.require_replicated(shown))
    }

    pub(super) fn apply_max_wait(&mut self) -> Checked {
        let Some(bypass) = &mut self.bypass else { return Ok(()) };
        for waiter in std::mem::take(&mut bypass.retrying) {
            if let Some(waiter) = self.decide(waiter)? {
                self.step_round(waiter, Input::Responses)?;
            }
        }
        for (waiter, wait) in std::mem::take(&mut self.held) {
            if let Some(waiter) = self.decide(waiter)? {
                self.held.push((waiter, wait));
            }
        }
        if self.is_protected() || self.held.iter().any(|(waiter, _)| matches!(waiter, Waiter::Probe(_))) {
            return Ok(());
        }
        let now_ms = self.now_ms;
        let probe = self.bypass().machine.begin_probe(now_ms);
        self.step_round(Waiter::Probe(probe), Input::Responses)
    }

    /// Returns the waiter if it goes on waiting.
    fn decide(&mut self, waiter: Waiter) -> Result<Option<Waiter>, Violation> {
        let Waiter::Response { shown, since_ms } = &waiter else { return Ok(Some(waiter)) };
        let machine = &self.driver.machine;
        let standing = if machine.failure().is_some() {
            Standing::Ended
        } else if machine.members().values().any(|member| member.handle.borrow().stop.is_some()) {
            Standing::InDoubt
        } else {
            Standing::Running
        };
        let waited_ms = self.now_ms - since_ms;
        let must_pass = standing == Standing::Running && waited_ms >= self.bypass().limit_ms;
        let is_stopped = self.driver.host.is_stopped;
        match self.bypass().machine.decide(waited_ms, standing) {
            Action::Hold if !must_pass => return Ok(Some(waiter)),
            Action::Reset if is_stopped => self.driver.host.trace.push("refuse to pass"),
            Action::Hold | Action::Reset => return Err(Violation::Unavailable),
            Action::Pass if is_stopped => return Err(Violation::PassedAfterStop),
            Action::Pass => {
                self.driver.host.trace.push("pass unprotected");
                self.bypass().passed.push(shown.clone());
                self.check_verdict()?;
            }
        }
        Ok(None)
    }
}
