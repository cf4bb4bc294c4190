//! Tests that a seed gives the same trace in two processes. They differ in their IDs, addresses and hash keys, and in
//! what they ran before.

use crate::scenarios::{ALL, PDS, STREAMS, Scenario};
use highwater_sim::Report;
use std::collections::BTreeSet;
use std::process::Command;

/// Makes the test below print the report of one run. Its value is a scenario's name, a space and a seed.
const CHILD_VARIABLE: &str = "HIGHWATER_SIM_CHILD";

/// Repeats a run in a new process, which must report the same.
pub fn assert_reproduced(scenario: &Scenario, report: &Report) {
    let run = format!("{} {}", scenario.name, report.seed);
    let mut child = Command::new(std::env::current_exe().expect("the test's executable"));
    child.args(["--exact", "determinism::a_second_process_gives_the_same_trace", "--nocapture"]);
    let output = child.env(CHILD_VARIABLE, &run).output().expect("the second process starts");
    let is_same = String::from_utf8_lossy(&output.stdout).contains(&format!("{report:?}"));
    assert!(is_same, "{run} gave {report:?}, and in a second process {output:?}");
}

/// `cluster::explore` checks the cluster scenarios, whose runs are longer.
#[test]
fn a_second_process_gives_the_same_trace() {
    if let Ok(run) = std::env::var(CHILD_VARIABLE) {
        let (name, seed) = run.split_once(' ').expect("a name and a seed");
        let scenario = ALL.iter().find(|scenario| scenario.name == name).expect("a scenario's name");
        return println!("{:?}", scenario.run_checked(seed.parse().expect("a seed"), false));
    }
    for (scenario, count) in [(STREAMS, 12), (PDS, 3)] {
        let mut hashes = BTreeSet::new();
        for seed in scenario.seeds().take(count) {
            let report = scenario.run_checked(seed, false);
            assert_reproduced(scenario, &report);
            assert!(hashes.insert(report.hash), "two seeds of {} gave one run", scenario.name);
        }
    }
}
