//! Simulates clusters that an orchestrator runs, without an operator.

use crate::cluster::explore;
use crate::scenarios::*;

#[test]
fn readiness_lets_the_next_node_stop() {
    explore(STREAM_READINESS, &["disk wiped"]);
    explore(QUEUE_READINESS, &["disk wiped"]);
}
