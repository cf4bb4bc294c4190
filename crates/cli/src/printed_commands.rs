//! Parses each `highwater …` command in the strings of every crate with the real command line.

use crate::{arguments, values};
use clap::Command;
use clap::error::ErrorKind;
use proc_macro2::{TokenStream, TokenTree};
use std::path::{Path, PathBuf};

const PROGRAM: &str = "highwater ";

/// These begin the contexts of keys and the names of formats.
const NO_COMMANDS: [&str; 9] = [
    "app password",
    "bucket names",
    "cluster secret file",
    "index 1",
    "key file,",
    "offsite key",
    "peer certificate",
    "subscription token v1",
    "token 1",
];

/// What the placeholders stand for that are more than one value. `help` tests the examples.
const EXPANSIONS: [(&str, &[&str]); 8] = [
    ("{example}", &[]),
    ("{line}", &[]),
    ("{group} delete {}{}", &["db delete {}{}", "stream delete {}"]),
    ("{command} {}{arguments}", &["push {}", "rejoin {}", "adopt {} --force"]),
    ("{flags}{}", &["{}", "--adopt {}"]),
    ("{flags}", &["--at {}"]),
    ("{change}", &["{}", "--clear"]),
    ("protect{files}", &["protect", "protect --files"]),
];

/// What the placeholders stand for that may be appended to a word.
const SUFFIXES: [(&str, &str); 6] = [
    ("{}", " --key-file FILE"),
    ("{key}", " --key-file FILE"),
    ("{key_flag}", " --offsite-key-file FILE"),
    ("{deployment}", " --deployment NAME"),
    ("{min_rev}", " --min-rev REV"),
    ("{min_seq}", " --min-seq SEQ"),
];

fn sources(path: &Path) -> Vec<PathBuf> {
    match path.read_dir() {
        _ if ["tests", "tests.rs", file!()].iter().any(|name| path.ends_with(name)) => Vec::new(),
        Ok(entries) => entries.flatten().flat_map(|entry| sources(&entry.path())).collect(),
        Err(_) if path.extension().is_some_and(|it| it == "rs") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

/// Doc comments count, because they are the text of `--help`.
fn strings(tokens: TokenStream) -> Vec<String> {
    let of_token = |token| match token {
        TokenTree::Group(group) => strings(group.stream()),
        TokenTree::Literal(literal) => {
            Vec::from_iter(litrs::StringLit::parse(literal.to_string()).map(|it| it.value().to_owned()))
        }
        _ => Vec::new(),
    };
    tokens.into_iter().flat_map(of_token).collect()
}

/// The commands in a text, and for each whether it is quoted within a sentence.
fn commands(text: &str) -> Vec<(&str, bool)> {
    let mut found = Vec::new();
    for (at, _) in text.match_indices(PROGRAM) {
        let (before, rest) = (&text[..at], &text[at + PROGRAM.len()..]);
        let begins = before.is_empty() || ["`", "\n", "  ", ": ", "; ", "run "].iter().any(|it| before.ends_with(it));
        let end = ["`", "\n", " && ", " | ", " > "].iter().filter_map(|it| rest.find(it)).min().unwrap_or(rest.len());
        if begins && end > 0 && !NO_COMMANDS.iter().any(|it| rest.starts_with(it)) && !rest[..end].contains('…') {
            found.push((&rest[..end], before.ends_with('`')));
        }
    }
    found
}

fn expand(line: &str) -> Vec<String> {
    if let Some((placeholder, texts)) = EXPANSIONS.iter().find(|(placeholder, _)| line.contains(placeholder)) {
        return texts.iter().flat_map(|text| expand(&line.replace(placeholder, text))).collect();
    }
    let with_suffixes = |word: &str| {
        let (first, rest) = word.split_at(word.chars().next().map_or(0, char::len_utf8));
        let rest = SUFFIXES.iter().fold(rest.to_owned(), |rest, (placeholder, flag)| rest.replace(placeholder, flag));
        format!("{first}{rest}")
    };
    vec![Vec::from_iter(line.split(' ').map(with_suffixes)).join(" ")]
}

/// The real command line, and one that accepts a placeholder for any value.
struct Parsers {
    exact: Command,
    lenient: Command,
}

impl Parsers {
    fn new() -> Self {
        let any_value = |arg: clap::Arg| {
            if arg.get_action().takes_values() { arg.value_parser(clap::value_parser!(String)) } else { arg }
        };
        let lenient = values::map_commands(arguments::command(), &|_, command| command.mut_args(any_value));
        Self { exact: arguments::command(), lenient }
    }

    fn check(&mut self, line: &str, is_quoted: bool) -> Result<(), String> {
        let has_placeholder = line.contains(|letter: char| letter == '{' || letter.is_ascii_uppercase());
        let words = shlex::split(&format!("{PROGRAM}{line}")).ok_or("its quotes are not closed")?;
        let parser = if has_placeholder { &mut self.lenient } else { &mut self.exact };
        let Err(error) = parser.try_get_matches_from_mut(words) else { return Ok(()) };
        // A sentence may name a command or a flag. Once it gives any value, the line must be complete.
        let is_name = is_quoted && line.chars().all(|letter| letter.is_ascii_lowercase() || " -".contains(letter));
        let lacks_last_value = line.rsplit(' ').next().is_some_and(|word| word.starts_with("--"));
        match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => Ok(()),
            ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
                if is_name =>
            {
                Ok(())
            }
            ErrorKind::InvalidValue if is_name && lacks_last_value => Ok(()),
            _ => Err(error.to_string().split("\n\n").next().unwrap_or_default().to_owned()),
        }
    }
}

#[test]
fn every_command_in_a_message_parses() {
    let mut parsers = Parsers::new();
    let (mut checked, mut faults) = (0, Vec::new());
    for file in sources(Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()) {
        let source = std::fs::read_to_string(&file).unwrap();
        let source = source.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
        if !source.contains(PROGRAM) {
            continue;
        }
        for (command, is_quoted) in strings(source.parse().unwrap()).iter().flat_map(|text| commands(text)) {
            for line in expand(command) {
                checked += 1;
                faults.extend(
                    parsers.check(&line, is_quoted).err().map(|why| format!("{}: {line}: {why}", file.display())),
                );
            }
        }
    }
    assert!(faults.is_empty() && checked > 300, "of {checked} commands:\n{}", faults.join("\n"));
}

#[test]
fn wrong_commands_are_found() {
    let mut parsers = Parsers::new();
    for line in [
        "db restor",
        "db restore --commit {last}",
        "db status {path} --chek",
        "db history x --limit many",
        "backup list {}{}",
    ] {
        assert!(parsers.check(&expand(line)[0], true).is_err(), "{line}");
    }
    assert!(parsers.check("db restore", false).is_err());
}
