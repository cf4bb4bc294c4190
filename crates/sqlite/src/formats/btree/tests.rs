use super::*;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use rusqlite::Connection;
use std::fs;

const SCHEMA: &str = "
    CREATE TABLE t (id INTEGER PRIMARY KEY, value UNIQUE);
    CREATE INDEX partial ON t (value) WHERE id % 2;
    CREATE TABLE keyed (name PRIMARY KEY, value) WITHOUT ROWID;
    CREATE INDEX by_value ON KEYED (value);
    CREATE VIEW v AS SELECT * FROM t;
    CREATE VIRTUAL TABLE words USING fts5 (text);";

fn verdict(bytes: &[u8], page_bytes: usize) -> Checked<Uses> {
    check(page_bytes as u32, (bytes.len() / page_bytes) as u32, &mut |number, page| {
        page.copy_from_slice(&bytes[(number as usize - 1) * page_bytes..][..page_bytes]);
        Ok(())
    })
}

fn change(database: &Connection, random: &mut SplitMix) {
    let mut sql = "BEGIN;".to_owned();
    for _ in 0..30 {
        let id = random.below(400) as i64 - 200;
        let width = [1, 40, 3_000][random.below(3) as usize];
        sql += &format!("REPLACE INTO t VALUES ({id}, printf('%{width}d', {id}));");
        sql += &format!("REPLACE INTO keyed VALUES ({id}, printf('%{width}d', {id}));");
    }
    let from = random.below(400) as i64 - 200;
    sql += &format!("DELETE FROM t WHERE id BETWEEN {from} AND {from} + 60; INSERT INTO words VALUES ('a b'); COMMIT");
    database.execute_batch(&sql).unwrap();
}

/// Each state of a database passes. A mix of two states passes only if SQLite finds its structure intact too.
#[test]
fn verdict_agrees_with_sqlite() {
    let mut broken = 0;
    for seed in 0..6 {
        let mut random = SplitMix::new(seed);
        let page_bytes = [512, 65_536, 4_096][seed as usize / 2];
        let encoding = ["UTF-8", "UTF-16le", "UTF-16be"][seed as usize % 3];
        let folder = tempfile::tempdir().unwrap();
        let [path, mixed_path] = ["app.db", "mixed.db"].map(|name| folder.path().join(name));
        let database = Connection::open(&path).unwrap();
        let settings =
            format!("PRAGMA page_size = {page_bytes}; PRAGMA encoding = '{encoding}'; PRAGMA synchronous = 0");
        let wide = format!("CREATE TABLE {} (a)", "long_name_".repeat(100));
        database.execute_batch(&format!("{settings}; PRAGMA auto_vacuum = {}; {SCHEMA} {wide}", seed % 3)).unwrap();
        for _ in 0..8 {
            let before = fs::read(&path).unwrap();
            change(&database, &mut random);
            let mut bytes = fs::read(&path).unwrap();
            let uses = verdict(&bytes, page_bytes).unwrap();
            let free: usize = database.query_row("PRAGMA freelist_count", [], |row| row.get(0)).unwrap();
            assert_eq!((1..=bytes.len() / page_bytes).filter(|page| uses.is_free(*page as u32)).count(), free);

            let pages = bytes.chunks_mut(page_bytes).zip(before.chunks(page_bytes));
            let mut changed = Vec::from_iter(pages.filter(|(new, old)| new != old));
            let (page, old) = changed.swap_remove(random.below(changed.len() as u64) as usize);
            page.copy_from_slice(old);
            fs::write(&mixed_path, &bytes).unwrap();
            let sqlite = |pragma| {
                let found = Connection::open(&mixed_path).unwrap().query_row(pragma, [], |row| row.get::<_, String>(0));
                found.unwrap_or_else(|error| error.to_string())
            };
            if verdict(&bytes, page_bytes).is_ok() {
                let found = sqlite("PRAGMA quick_check");
                assert!(found == "ok" || found.to_lowercase().contains("fts5"), "seed {seed}: {found}");
            } else {
                broken += 1;
                assert_ne!(sqlite("PRAGMA integrity_check"), "ok", "seed {seed}");
            }
        }
    }
    assert!(broken > 20, "only {broken} mixes were broken");
}

/// Wherever a download into a file of the final size has paused, zeros explain the defect.
#[test]
fn unwritten_parts_are_told_from_other_damage() {
    const PAGE_BYTES: usize = 512;
    let find = |bytes: &[u8]| {
        let mut read = |number: u32, page: &mut [u8]| {
            page.copy_from_slice(&bytes[(number as usize - 1) * PAGE_BYTES..][..PAGE_BYTES]);
            Ok(())
        };
        unwritten::find(PAGE_BYTES as u32, (bytes.len() / PAGE_BYTES) as u32, &mut read).unwrap()
    };
    for seed in 0..3 {
        let mut random = SplitMix::new(seed);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.db");
        let database = Connection::open(&path).unwrap();
        let settings = format!("PRAGMA page_size = {PAGE_BYTES}; PRAGMA auto_vacuum = {seed}; PRAGMA synchronous = 0");
        database.execute_batch(&format!("{settings}; {SCHEMA}")).unwrap();
        for _ in 0..4 {
            change(&database, &mut random);
        }
        let whole = fs::read(&path).unwrap();
        assert_eq!(find(&whole), None);
        for _ in 0..200 {
            let written_bytes = 100 + random.below(whole.len() as u64 - 100) as usize;
            let mut bytes = whole.clone();
            bytes[written_bytes..].fill(0);
            let found = find(&bytes);
            assert_eq!(found.is_some(), verdict(&bytes, PAGE_BYTES).is_err(), "seed {seed}, {written_bytes} bytes");
            if let Some(unwritten::Unwritten::Page(page)) = found {
                let is_written_later = whole.chunks(PAGE_BYTES).nth(page as usize - 1).unwrap() != [0; PAGE_BYTES];
                assert!(is_written_later, "seed {seed}: the download would never count as finished");
            }
            bytes[100..].fill(0xff);
            assert_eq!(find(&bytes), None);
        }
    }
}
