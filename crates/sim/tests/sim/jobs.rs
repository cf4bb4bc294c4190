//! Simulates committed jobs with random options, and tenants that share workers.

use crate::cluster::explore;
use crate::scenarios::{CRASHING_JOBS, FAIRNESS, JOBS};
use highwater_queue::format::Version;
use highwater_sim::{Invariant, jobs};

#[test]
fn random_faults_lose_no_committed_job() {
    explore(
        JOBS,
        &[
            "a primary failed",
            "an outage",
            "a rollback",
            "the application crashed",
            "an ack was lost",
            "a queue moved",
            "a redrive",
            "a message was deleted",
            "a job was merged",
            "a job was retaken",
            "a worker crashed before its commit",
            "a job expired",
            "a dropped job was repeated",
            "a limit withheld a job",
            "the inbox skipped a job",
            "a handler enqueued its next step",
        ],
    );
}

/// Queue format 5 merges a job into any pending one, and lets retention run behind a limit. In format 6, the dedup key
/// of a dropped message still suppresses a job.
#[test]
fn the_losses_of_earlier_formats_are_found() {
    for (version, symptom) in [
        (Version::Five, "was swallowed"),
        (Version::Five, "expired behind a limit"),
        (Version::Six, "was taken for a repeat of the dropped message"),
    ] {
        let mut failures = (1..200).filter_map(|seed| jobs::run_in_version(seed, false, version).err());
        let is_found = failures.any(|failure| {
            failure.violation.invariant == Invariant::JobsAreAccountedFor && failure.violation.seen.contains(symptom)
        });
        assert!(is_found, "no seed found a job that {symptom}");
    }
}

#[test]
fn fairness_starves_no_group_and_favors_no_slow_one() {
    explore(FAIRNESS, &["a lease held no worker", "a slow tenant's share was checked"]);
}

#[test]
fn crashing_job_is_the_only_dead_letter() {
    explore(
        CRASHING_JOBS,
        &[
            "a crash ended other jobs",
            "a job crashed alone",
            "an ended lease was refused",
            "an ended lease was retaken first",
        ],
    );
}

#[test]
fn workers_that_run_no_job_alone_lose_healthy_ones() {
    let failure = (1..200).find_map(|seed| jobs::run_crashes_with(seed, false, false).err());
    assert_eq!(failure.map(|failure| failure.violation.invariant), Some(Invariant::JobsAreAccountedFor));
}
