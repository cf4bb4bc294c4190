//! No import cycle spans more than one module and its own children.

use super::imports::{Graph, ItemPath, graph};
use crate::process::root;
use crate::sizes::source_files;
use std::collections::{BTreeMap, BTreeSet};

/// Each crate's modules with their text, by the crate's directory. Test files and `compat.rs` are left out.
fn crates() -> BTreeMap<String, BTreeMap<ItemPath, String>> {
    let mut crates = BTreeMap::<_, BTreeMap<_, _>>::new();
    for path in source_files().expect("readable sources") {
        let relative = path.strip_prefix(root()).expect("a path in the tree").with_extension("");
        let Some((directory, file)) = relative.to_str().and_then(|text| text.split_once("/src/")) else { continue };
        let names = file.split('/').filter(|name| *name != "mod" && !["lib", "main"].contains(&file));
        let module: ItemPath = names.map(str::to_owned).collect();
        if !module.iter().any(|name| name == "tests" || name == "compat") {
            let text = std::fs::read_to_string(&path).expect("a readable file");
            crates.entry(directory.to_owned()).or_default().insert(module, text);
        }
    }
    crates
}

/// For each module that `start` imports, directly or not, the previous module on a shortest path to it.
fn reachable<'a>(graph: &'a Graph, start: &'a ItemPath) -> BTreeMap<&'a ItemPath, &'a ItemPath> {
    let mut previous = BTreeMap::new();
    let mut queue = std::collections::VecDeque::from([start]);
    while let Some(module) = queue.pop_front() {
        for next in graph[module].keys() {
            if !previous.contains_key(next) {
                previous.insert(next, module);
                queue.push_back(next);
            }
        }
    }
    previous
}

/// Whether two modules may be in one cycle: parent and child, or siblings. The crate root does not count as a parent.
fn are_family(a: &ItemPath, b: &ItemPath) -> bool {
    let parent = |module: &ItemPath| module.split_last().map(|(_, parent)| parent.to_vec()).filter(|p| !p.is_empty());
    a == b || parent(a).is_some_and(|p| p == *b || Some(p) == parent(b)) || parent(b).is_some_and(|p| p == *a)
}

/// Describes each forbidden cycle by a shortest round trip between two of its modules, one import per line.
fn forbidden_cycles(graph: &Graph) -> BTreeSet<String> {
    let paths: BTreeMap<_, _> = graph.keys().map(|module| (module, reachable(graph, module))).collect();
    let imports = |from: &ItemPath, to: &ItemPath| {
        let mut lines = Vec::new();
        let mut module = to;
        while module != from {
            let importer = paths[from][module];
            let name = |module: &ItemPath| if module.is_empty() { "crate".to_owned() } else { module.join("::") };
            lines.insert(0, format!("  {} imports {} ({})\n", name(importer), name(module), graph[importer][module]));
            module = importer;
        }
        lines
    };
    let mut cycles = BTreeSet::new();
    for a in graph.keys() {
        let in_cycle = |b: &&ItemPath| paths[a].contains_key(b) && paths[b].contains_key(a);
        let outsiders = graph.keys().filter(in_cycle).filter(|b| !are_family(a, b));
        let round_trips = outsiders.map(|b| [imports(a, b), imports(b, a)].concat());
        if let Some(mut lines) = round_trips.min_by_key(Vec::len) {
            // Start at the same import, whichever module the cycle was found from.
            let first = (0..lines.len()).min_by_key(|index| &lines[*index]).unwrap_or_default();
            lines.rotate_left(first);
            cycles.insert(lines.concat());
        }
    }
    cycles
}

#[test]
fn import_cycles_stay_within_a_module_and_its_children() {
    let crates = crates();
    assert!(crates.contains_key("crates/node"), "no sources were found");
    let mut report = String::new();
    for (directory, sources) in crates {
        let graph = graph(&sources);
        let mut cycles = Vec::from_iter(forbidden_cycles(&graph));
        // One import usually closes many cycles, and the shortest show it best.
        cycles.sort_by_key(|cycle| cycle.lines().count());
        for cycle in cycles.iter().take(3) {
            report += &format!("in {directory}:\n{cycle}");
        }
    }
    assert!(report.is_empty(), "import cycles; move what both sides need into a lower module\n{report}");
}

#[test]
fn these_folders_have_no_cycle_at_all() {
    let crates = crates();
    for (directory, folder) in [
        ("crates/cli", "pds"),
        ("crates/node", "offsite"),
        ("crates/node", "services/streams"),
        ("crates/sim", ""),
        ("crates/sqlite", "frontend/capture"),
    ] {
        let graph = graph(&crates[directory]);
        let modules = Vec::from_iter(graph.keys().filter(|module| module.join("/").starts_with(folder)));
        assert!(!modules.is_empty(), "{directory} has no {folder}");
        for module in modules {
            assert_eq!(reachable(&graph, module).get(module), None, "{module:?} is in a cycle");
        }
    }
}

#[test]
fn sqlite_layers_import_downwards_and_their_modules_form_no_cycle() {
    const LAYERS: [&str; 7] = ["sys", "formats", "local", "remote", "frontend", "commands", "db"];
    let rank = |module: &ItemPath| LAYERS.iter().position(|layer| module.first().is_some_and(|first| first == layer));
    let graph = graph(&crates()["crates/sqlite"]);
    let paths: BTreeMap<_, _> = graph.keys().map(|module| (module, reachable(&graph, module))).collect();
    for (module, imports) in graph.iter().filter(|(module, _)| !module.is_empty()) {
        for other in imports.keys() {
            assert!(rank(other).is_some() && rank(other) <= rank(module), "{module:?} imports {other:?}");
            assert!(module.get(1) == other.get(1) || !paths[other].contains_key(module), "{module:?}, {other:?}");
        }
    }
}

#[test]
fn sqlite_engine_and_log_are_in_no_cycle() {
    let graph = graph(&crates()["crates/sqlite"]);
    let is_in = |module: &ItemPath, name: &str| module.get(1).is_some_and(|found| found == name);
    assert!(graph.keys().any(|module| is_in(module, "engine")), "the engine has moved");
    for module in graph.keys().filter(|module| is_in(module, "engine") || is_in(module, "log")) {
        let imported = reachable(&graph, module);
        assert!(!imported.contains_key(module), "{module:?} is in a cycle with {:?}", imported[module]);
        let imports_engine = imported.keys().any(|other| is_in(other, "engine"));
        assert!(is_in(module, "engine") || !imports_engine, "{module:?} must not import the engine");
    }
}

#[test]
fn cycle_through_a_reexport_is_reported_with_its_imports() {
    let cycles = |files: &[(&str, &str)]| {
        let path = |module: &str| module.split_terminator("::").map(str::to_owned).collect();
        let sources = files.iter().map(|(module, text)| (path(module), (*text).to_owned())).collect();
        Vec::from_iter(forbidden_cycles(&graph(&sources)))
    };
    let mut files = vec![
        ("", "pub use a::{inner::Inner as Renamed, A};"),
        ("a", "fn f() { inner::g() }"),
        ("a::inner", "use super::A; use crate::{b::B}; // crate::c::C"),
        ("b", "const S: &str = \"crate::a::A\";"),
    ];
    assert_eq!(cycles(&files), [""; 0]);
    files[3].1 = "fn f() { crate::Renamed::new() }";
    let expected = "  a::inner imports b (crate::b::B)\n  b imports a::inner (crate::Renamed::new)\n";
    assert!(cycles(&files).contains(&expected.to_owned()), "{:?}", cycles(&files));
}
