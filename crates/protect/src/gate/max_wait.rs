//! `--gate-max-wait`: decides when responses pass without their commits, and until when the verdict says so. It does no
//! I/O.
//!
//! A *probe* is a round without a response. Its success shows that the streams have every commit that preceded it.

/// What the run knows of its right to respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Running,
    /// A capture has stopped. The run ends soon, unless the program is only deleting that database.
    InDoubt,
    /// It is fenced, or is stopping its program.
    Ended,
}

/// What happens to a response that no round has released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Hold,
    Pass,
    Reset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Closed,
    Open,
    /// It holds again, but the commits of the last responses that passed may not be replicated yet.
    Closing,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Probe {
    began_ms: u64,
    passed: u64,
}

#[derive(Debug)]
pub(crate) struct MaxWait {
    limit_ms: u64,
    state: State,
    /// How many responses have passed without their commits.
    passed: u64,
}

impl MaxWait {
    pub fn new(limit_ms: u64) -> Self {
        Self { limit_ms, state: State::Closed, passed: 0 }
    }

    /// Whether the streams have the commits of every response so far. Otherwise the caller must run probes.
    pub fn is_protected(&self) -> bool {
        self.state == State::Closed
    }

    pub fn is_open(&self) -> bool {
        self.state == State::Open
    }

    pub fn decide(&mut self, waited_ms: u64, standing: Standing) -> Action {
        match standing {
            Standing::Ended => Action::Reset,
            Standing::Running if self.is_open() || waited_ms >= self.limit_ms => {
                self.state = State::Open;
                self.passed += 1;
                Action::Pass
            }
            Standing::Running | Standing::InDoubt => Action::Hold,
        }
    }

    /// Must precede the probe's tickets. `now_ms` is monotonic.
    pub fn begin_probe(&self, now_ms: u64) -> Probe {
        Probe { began_ms: now_ms, passed: self.passed }
    }

    pub fn probe_succeeded(&mut self, now_ms: u64, probe: Probe) {
        if probe.passed == self.passed {
            self.state = State::Closed;
        } else if now_ms - probe.began_ms < self.limit_ms {
            // A busy program always has later commits. Replication has caught up once a response could wait for them.
            self.state = State::Closing;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_program_is_held_again_before_it_counts_as_protected() {
        let mut gate = MaxWait::new(100);
        assert_eq!(gate.decide(99, Standing::Running), Action::Hold);
        assert_eq!(gate.decide(100, Standing::Running), Action::Pass);
        for (probe_ms, next) in [(100, Action::Pass), (99, Action::Hold)] {
            let probe = gate.begin_probe(0);
            assert_eq!(gate.decide(0, Standing::Running), Action::Pass);
            gate.probe_succeeded(probe_ms, probe);
            assert_eq!(gate.decide(0, Standing::Running), next);
            assert!(!gate.is_protected());
        }
        gate.probe_succeeded(500, gate.begin_probe(0));
        assert!(gate.is_protected());
    }
}
