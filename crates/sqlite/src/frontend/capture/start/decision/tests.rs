//! Compares `decide` with the table in the manual, for every combination of facts.

use super::*;

const MANUAL: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/capture.md"));

type Condition = fn(&Facts) -> bool;

fn condition(words: &str) -> Condition {
    match words {
        "anything else" => |_| true,
        "`--adopt`" => |facts| facts.adopt,
        "no `--adopt`" => |facts| !facts.adopt,
        "stream unreadable" => |facts| facts.stream == Stream::Unreadable,
        "stream empty" => |facts| facts.stream == Stream::Empty,
        "stream holds a database" => |facts| facts.stream == Stream::Database,
        "mirror missing" => |facts| facts.mirror == MirrorState::Missing,
        "mirror repairable" => |facts| facts.mirror == MirrorState::Repairable,
        "mirror damaged" => |facts| facts.mirror == MirrorState::Damaged,
        "mirror orphaned" => |facts| facts.mirror == MirrorState::Orphaned,
        "mirror not usable" => |facts| facts.mirror != MirrorState::Usable,
        "file missing" => |facts| facts.file == File::Missing,
        "file equal" => |facts| facts.file == File::Equal,
        "file behind" => |facts| facts.file == File::Behind,
        "file truncated" => |facts| facts.file == File::Truncated,
        "file without a header" => |facts| facts.file == File::WithoutHeader,
        "other page size" => |facts| facts.file == File::OtherPageSize,
        "older header" => |facts| facts.file == File::OlderHeader,
        "followed" => |facts| facts.origin == Origin::Followed,
        "replaced" => |facts| facts.origin == Origin::Replaced,
        "never captured" => |facts| facts.origin == Origin::NeverCaptured,
        "wrote last" => |facts| facts.writer == Writer::ThisFile,
        "another machine wrote last" => |facts| facts.writer == Writer::Another,
        "last writer unknown" => |facts| facts.writer == Writer::Unknown,
        "open" => |facts| facts.is_open,
        "closed" => |facts| !facts.is_open,
        "has a `-wal`" => |facts| facts.has_wal,
        "may be torn" => |facts| facts.may_be_torn,
        "cannot be torn" => |facts| !facts.may_be_torn,
        "an earlier commit" => |facts| facts.is_earlier,
        "differs only in its `-wal`" => |facts| facts.is_only_in_wal,
        "structure unchecked" => |facts| facts.structure == Structure::Unchecked,
        "structure broken" => |facts| facts.structure == Structure::Broken,
        "structure opaque" => |facts| facts.structure == Structure::Opaque,
        "has an earlier page" => |facts| facts.pages == Pages::SomeEarlier,
        "earlier pages unknown" => |facts| facts.pages == Pages::Unknown,
        "history unread" => |facts| !facts.has_read_history,
        _ => panic!("the table has an unknown fact: {words}"),
    }
}

struct Row {
    /// All of these hold, each through one of its alternatives.
    conditions: Vec<Vec<Condition>>,
    decision: &'static str,
}

fn table() -> Vec<Row> {
    let lines = MANUAL.lines().skip_while(|line| !line.starts_with("| Facts | Decision |")).skip(2);
    let row = |line: &'static str| {
        let cells = Vec::from_iter(line.split('|').map(str::trim));
        let conditions = cells[1].split(", ").map(|any| any.split(" or ").map(condition).collect()).collect();
        Row { conditions, decision: cells[2].trim_matches('`') }
    };
    lines.take_while(|line| line.starts_with('|')).map(row).collect()
}

/// Takes one digit from a number in a mixed radix.
fn pick<T: Copy>(number: &mut usize, choices: &[T]) -> T {
    let choice = choices[*number % choices.len()];
    *number /= choices.len();
    choice
}

/// `None` after the last combination. The stream matters only without a usable mirror, and the details of the file only
/// with one. The facts that should not matter vary along with the others.
fn facts(mut number: usize, has_mirror: bool) -> Option<Facts> {
    use {File::*, MirrorState::*};
    let mut along = number.wrapping_mul(2_654_435_761) >> 7;
    let both = [false, true];
    let adopt = pick(&mut number, &both);
    let files = [File::Missing, WithoutHeader, Truncated, OtherPageSize, Equal, Behind, OlderHeader, Changed];
    let file = pick(&mut number, &files);
    let mirrors = [MirrorState::Missing, Repairable, Damaged, Orphaned];
    let mirror = if has_mirror { Usable } else { pick(&mut number, &mirrors) };
    let (streams, details) = if has_mirror { (&mut along, &mut number) } else { (&mut number, &mut along) };
    let facts = Facts {
        adopt,
        file,
        mirror,
        stream: pick(streams, &[Stream::Unreadable, Stream::Empty, Stream::Database]),
        origin: pick(details, &[Origin::Followed, Origin::Copied, Origin::Replaced, Origin::NeverCaptured]),
        writer: pick(details, &[Writer::ThisFile, Writer::Another, Writer::Unknown]),
        is_open: pick(details, &both),
        has_wal: pick(details, &both),
        may_be_torn: pick(details, &both),
        is_earlier: pick(details, &both),
        is_only_in_wal: pick(details, &both),
        structure: pick(details, &[Structure::Unchecked, Structure::Intact, Structure::Broken, Structure::Opaque]),
        pages: pick(details, &[Pages::AllLater, Pages::SomeEarlier, Pages::Unknown]),
        has_read_history: pick(details, &both),
    };
    (number == 0).then_some(facts)
}

#[test]
fn documented_table_is_the_decision() {
    let table = table();
    let mut is_reached = vec![false; table.len()];
    for facts in [false, true].into_iter().flat_map(|has_mirror| (0..).map_while(move |at| facts(at, has_mirror))) {
        let applies = |row: &Row| row.conditions.iter().all(|any| any.iter().any(|holds| holds(&facts)));
        let row = table.iter().position(applies).expect("the last row always applies");
        assert_eq!(format!("{:?}", decide(&facts)), table[row].decision, "row {}: {facts:?}", row + 1);
        is_reached[row] = true;
    }
    assert_eq!(is_reached.iter().position(|is_reached| !is_reached), None, "a row never applies");
}
