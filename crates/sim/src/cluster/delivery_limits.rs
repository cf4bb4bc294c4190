//! Checks a queue's delivery limits against what the simulated workers receive.

use crate::invariants::{Checked, Invariant, hold};
use crate::trace::Trace;
use highwater_queue::Rate;
use highwater_queue::settings::DeliveryLimits;

const IN_FLIGHT_MAX: usize = 3;
const IN_FLIGHT_PER_GROUP_MAX: usize = 1;
const PER_SECOND_MAX: usize = 5;

pub(super) fn settings() -> DeliveryLimits {
    DeliveryLimits {
        max_in_flight: Some(IN_FLIGHT_MAX as u64),
        max_in_flight_per_group: Some(IN_FLIGHT_PER_GROUP_MAX as u64),
        max_deliveries_per_second: Some(Rate::new(PER_SECOND_MAX as f64)),
    }
}

/// Checks the groups of the messages that are certainly leased, after a delivery from `group`.
pub(super) fn check_in_flight(leased: &[Option<usize>], group: Option<usize>, trace: &mut Trace) -> Checked {
    let in_group = leased.iter().filter(|other| group.is_some() && **other == group).count();
    if leased.len() == IN_FLIGHT_MAX {
        trace.count("maxInFlight reached");
    }
    if in_group == IN_FLIGHT_PER_GROUP_MAX {
        trace.count("maxInFlightPerGroup reached");
    }
    hold(Invariant::DeliveryLimitsHold, leased.len() <= IN_FLIGHT_MAX && in_group <= IN_FLIGHT_PER_GROUP_MAX, || {
        format!("messages of these groups are in flight: {leased:?}")
    })
}

/// Checks the times of one primary's deliveries over the last three seconds.
pub(super) fn check_rate(times: &[u64], now: u64, trace: &mut Trace) -> Checked {
    let recent = times.iter().rev().take_while(|time| now - **time < 3_000).count();
    if recent >= 3 * PER_SECOND_MAX {
        trace.count("rate reached");
    }
    // A burst adds one second's allowance.
    hold(Invariant::DeliveryLimitsHold, recent <= 4 * PER_SECOND_MAX, || format!("{recent} deliveries in 3 s"))
}
