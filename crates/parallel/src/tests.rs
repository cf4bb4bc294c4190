//! Tests of the loop's order, limits and failures.

use super::*;
use std::sync::Barrier;
use std::sync::atomic::AtomicU64;
use std::thread;

#[test]
fn jobs_overlap_and_results_keep_their_order() {
    let together = Barrier::new(4);
    let results = Jobs::new(4, 0..40).map(|item| {
        together.wait();
        item
    });
    assert_eq!(results, Vec::from_iter(0..40));
}

#[test]
fn caller_does_the_work_if_no_thread_starts() {
    let jobs = Jobs { new_thread: || Builder::new().stack_size(usize::MAX / 4), ..Jobs::new(4, 0..10) };
    assert_eq!(jobs.map(|_| thread::current().id()), [thread::current().id(); 10]);
}

#[test]
fn bytes_are_held_until_their_result_is_taken() {
    let held = AtomicU64::new(0);
    let items = (0..300).map(|number| number % 13).map(|bytes| (bytes, bytes));
    let work = |bytes| {
        let others = held.fetch_add(bytes, SeqCst);
        if others == 0 || bytes == 0 || others + bytes <= 10 { Ok(bytes) } else { Err((others, bytes)) }
    };
    let outcome = Jobs::sized(8, 10, items).run(work, |_, bytes| {
        thread::yield_now();
        held.fetch_sub(bytes, SeqCst);
        Ok(())
    });
    assert_eq!(outcome, Ok(()));
}

#[test]
fn no_job_starts_after_a_failure() {
    for (threads, result) in [(1, Err("failed")), (4, Err("failed")), (1, Ok(())), (4, Ok(()))] {
        let started = AtomicU64::new(0);
        let work = |_| {
            started.fetch_add(1, SeqCst);
            result
        };
        assert_eq!(Jobs::new(threads, 0..100).run(work, |_, ()| Err("failed")), Err("failed"));
        assert!(started.into_inner() <= threads as u64 + 1);
    }
}

#[test]
fn panic_reaches_the_caller_and_blocks_no_job() {
    let run = || Jobs::sized(4, 10, [(10, true), (1, false), (10, false)]).map(|is_bug| assert!(!is_bug));
    assert!(std::panic::catch_unwind(run).is_err());
}
