//! Tests that a standby's closed database catches up from commit records that hold only the changed byte ranges of
//! pages.

use super::host::*;
use crate::formats::batch::{Claim, StreamFault, StreamReader, encode_claim, encode_data_header};
use crate::local::bind::{BoundStream, Restoring};
use crate::local::engine::LogPosition;
use crate::remote::handover::CatchUp;
use highwater_base::{Offset, Random};
use highwater_disk::SimDisk;
use std::io::ErrorKind;
use std::path::Path;

/// Several times what the engine keeps in memory with the tests' segment size.
const PAGES: u32 = 40;

fn batch_from(host: &Host, from: LogPosition) -> Vec<u8> {
    let mut records = Vec::new();
    host.engine.read_log(from, host.engine.confirmed_end().since(from) as usize, &mut records).expect("in the log");
    let lsn = host.engine.lsn_below(from).expect("in the log") + 1;
    [&encode_data_header(1, lsn, 0, &records)[..], &records].concat()
}

/// A restored database, the batch that it lacks, and the owner's database after that batch.
fn lagging_standby() -> (SimDisk, Vec<u8>, Vec<u8>) {
    let owner = disk(1);
    bind_new(&owner);
    let mut host = Host::fresh(&owner, 1);
    host.commit(PAGES, &Vec::from_iter(1..=PAGES), false).expect("commit");
    let claim = encode_claim(&Claim { epoch: 1, nonce: [1; 16], lineage: [2; 16], base_lsn: 0 });
    let start = [claim, batch_from(&host, LogPosition(0))].concat();
    let standby = disk(2);
    let mut restoring = Restoring::begin(&dyn_disk(&standby), Path::new(PATH)).expect("a free path");
    StreamReader::new().push(&start, &mut restoring).expect("a valid stream");
    restoring.finish(&BoundStream { end: Offset(start.len() as u64), ..stream() }).expect("a database");

    let from = host.engine.confirmed_end();
    host.edits = true;
    for _ in 0..100 {
        let page = 3 + host.random.below(u64::from(PAGES) - 2) as u32;
        host.commit(PAGES, &[2, page], false).expect("commit");
    }
    (standby, batch_from(&host, from), bytes_of(host.guarantees.latest()))
}

fn catch_up(disk: &SimDisk, batch: &[u8]) -> Result<(), String> {
    let engine = open(disk).map_err(|error| error.to_string())?;
    let mut round = CatchUp::begin(&engine).map_err(|error| error.to_string())?;
    if round.lsn() < 102 {
        round.push(batch).map_err(|error| error.to_string())?;
    }
    round.finish().map_err(|error| error.to_string())
}

#[test]
fn catching_up_checkpoints_for_pages_that_left_memory_and_survives_power_loss() {
    let (standby, batch, expected) = lagging_standby();
    let baseline = standby.fork(0);
    catch_up(&baseline, &batch).expect("no faults");
    assert!(read_file(&baseline, Path::new(PATH)) != read_file(&standby, Path::new(PATH)), "it checkpointed");
    for stop in (1..baseline.operations() - standby.operations()).step_by(37) {
        let disk = standby.fork(stop);
        disk.stop_at(disk.operations() + stop);
        drop(catch_up(&disk, &batch));
        disk.power_loss();
        catch_up(&disk, &batch).unwrap_or_else(|error| panic!("stop {stop}: {error}"));
        disk.crash_process();
        open(&disk).expect("recovers").close();
        assert!(read_file(&disk, Path::new(PATH)) == expected, "stop {stop}");
    }
}

#[test]
fn ranges_are_not_committed_onto_a_corrupt_page() {
    let (standby, batch, _) = lagging_standby();
    let engine = open(&standby).expect("opens");
    standby.flip_bit(Path::new(PATH), PAGE as u64 + 5).expect("flipped");
    let result = CatchUp::begin(&engine).expect("a decoder").push(&batch);
    assert!(matches!(&result, Err(StreamFault::Sink(error)) if error.kind() == ErrorKind::InvalidData), "{result:?}");
    assert_eq!(engine.progress().last_lsn, 2);
}
