//! Finds which source files of a crate import which others.
//!
//! It reads `use` declarations, and paths that start with `crate`, `super` or a child module. Re-exports are followed
//! to the file that defines the item. Tests and comments are ignored.

use std::collections::{BTreeMap, BTreeSet};

/// A path below the crate root, such as `["shard", "recover"]`.
pub type ItemPath = Vec<String>;

/// For each module, the modules that it imports from, each with one imported item as an example.
pub type Graph = BTreeMap<ItemPath, BTreeMap<ItemPath, String>>;

/// The paths that one file names, as written.
#[derive(Default)]
struct File {
    /// The paths that the code uses. A public re-export alone is not a use.
    used: Vec<ItemPath>,
    /// The names that `use` declarations bring into scope.
    aliases: BTreeMap<String, ItemPath>,
    /// The modules whose items are all imported, with `*`.
    globs: Vec<ItemPath>,
    /// The items that the file defines.
    defined: BTreeSet<String>,
}

/// Builds the graph from each module's source text.
pub fn graph(sources: &BTreeMap<ItemPath, String>) -> Graph {
    let files: BTreeMap<_, _> = sources.iter().map(|(module, text)| (module.clone(), parse(text))).collect();
    let mut graph = Graph::new();
    for (module, file) in &files {
        let edges = graph.entry(module.clone()).or_default();
        for path in &file.used {
            let Some(target) = resolve(&files, module, path) else { continue };
            if target != *module {
                edges.entry(target).or_insert_with(|| path.join("::"));
            }
        }
    }
    graph
}

/// The module that defines what `path` names when it is written in `from`. `None` for other crates' and local names.
fn resolve(files: &BTreeMap<ItemPath, File>, from: &[String], path: &[String]) -> Option<ItemPath> {
    let mut module = from.to_vec();
    for (index, name) in path.iter().enumerate() {
        let child = [&module[..], std::slice::from_ref(name)].concat();
        match name.as_str() {
            "crate" => module.clear(),
            "self" => {}
            "super" => drop(module.pop()),
            _ if files.contains_key(&child) => module = child,
            _ => {
                let file = files.get(&module)?;
                if index > 0 && file.defined.contains(name) && !file.aliases.contains_key(name) {
                    return Some(module);
                }
                if let Some(alias) = file.aliases.get(name).filter(|alias| alias[0] != *name) {
                    return resolve(files, &module, &[alias, &path[index + 1..]].concat());
                }
                let mut globs = file.globs.iter().filter_map(|glob| resolve_module(files, &module, glob));
                let source = globs.find(|glob| files[glob].defined.contains(name));
                return source.or((index > 0).then_some(module));
            }
        }
    }
    Some(module)
}

/// The module that `path` names directly, without aliases.
fn resolve_module(files: &BTreeMap<ItemPath, File>, from: &[String], path: &[String]) -> Option<ItemPath> {
    let mut module = from.to_vec();
    for name in path {
        match name.as_str() {
            "crate" => module.clear(),
            "super" => drop(module.pop()),
            _ => module.push(name.clone()),
        }
    }
    files.contains_key(&module).then_some(module)
}

/// The text before the first inline module that only tests use.
fn without_tests(text: &str) -> &str {
    const MARK: &str = "\n#[cfg(test)]\n";
    let opens_module = |line: &str| line.split(' ').any(|word| word == "mod") && line.ends_with('{');
    let mut marks = text.match_indices(MARK).map(|(at, _)| at);
    let end = marks.find(|at| text[at + MARK.len()..].lines().next().is_some_and(opens_module));
    &text[..end.unwrap_or(text.len())]
}

fn parse(text: &str) -> File {
    let tokens = tokenize(without_tests(text));
    let mut file = File::default();
    let mut rest = &tokens[..];
    while let [first, tail @ ..] = rest {
        let is_reexport = matches!(rest, ["pub", "use", ..] | ["pub", "(", _, ")", "use", ..]);
        if is_reexport || (*first == "use" && tail.first() != Some(&"<")) {
            let start = rest.iter().position(|token| *token == "use").unwrap_or_default();
            rest = &rest[start + 1..];
            for (name, path) in use_tree(&mut rest, Vec::new()) {
                if !is_reexport {
                    file.used.push(path.clone());
                }
                if name == "*" {
                    file.globs.push(path[..path.len() - 1].to_vec());
                } else {
                    file.aliases.insert(name, path);
                }
            }
        } else if is_word(first) && tail.first() == Some(&"::") {
            let mut path = vec![(*first).to_owned()];
            rest = tail;
            while let ["::", name, tail @ ..] = rest {
                path.push((*name).to_owned());
                rest = tail;
            }
            file.used.push(path);
        } else {
            if let ["struct" | "enum" | "trait" | "type" | "fn" | "const" | "static", name, ..] = rest {
                file.defined.insert((*name).to_owned());
            }
            rest = tail;
        }
    }
    file
}

/// Consumes a tree such as `a::{b, c::d as e}`, and returns each name that it binds with its path.
fn use_tree(tokens: &mut &[&str], mut path: ItemPath) -> Vec<(String, ItemPath)> {
    let mut bindings = Vec::new();
    let mut name = None;
    while let [token, tail @ ..] = *tokens
        && !matches!(*token, "," | "}" | ";")
    {
        *tokens = tail;
        match (*token, tail) {
            ("::" | "self", _) => {}
            ("as", [alias, tail @ ..]) => {
                name = Some((*alias).to_owned());
                *tokens = tail;
            }
            ("{", _) => {
                while !matches!(tokens, [] | ["}" | ";", ..]) {
                    bindings.extend(use_tree(tokens, path.clone()));
                    *tokens = tokens.strip_prefix(&[","]).unwrap_or(tokens);
                }
                *tokens = tokens.get(1..).unwrap_or_default();
                return bindings;
            }
            _ => path.push((*token).to_owned()),
        }
    }
    if let Some(name) = name.or_else(|| path.last().cloned()) {
        bindings.push((name, path));
    }
    bindings
}

fn is_word(token: &str) -> bool {
    token.starts_with(|letter: char| letter.is_alphanumeric() || letter == '_')
}

/// Splits code into words, `::` and single characters, without line comments and string literals.
fn tokenize(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        let through = |end: &str| text.find(end).map_or(text.len(), |index| index + end.len());
        let (length, keep) = match first {
            '/' if text.starts_with("//") => (through("\n"), false),
            'r' if text.starts_with("r#\"") => (through("\"#"), false),
            'b' if text.starts_with("br#\"") => (through("\"#"), false),
            '\'' if text.starts_with("'\"'") => (3, false),
            '"' => (string_length(text), false),
            ':' if text.starts_with("::") => (2, true),
            _ if is_word(text) => (text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()), true),
            _ => (first.len_utf8(), !first.is_whitespace()),
        };
        if keep {
            tokens.push(&text[..length]);
        }
        text = &text[length..];
    }
    tokens
}

/// The length of the string literal that `text` starts with, quotes included.
fn string_length(text: &str) -> usize {
    let mut escaped = false;
    for (index, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !escaped {
            return index + 1;
        }
        escaped = byte == b'\\' && !escaped;
    }
    text.len()
}
