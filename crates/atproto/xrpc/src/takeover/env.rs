//! Reads an `env_file` as Docker Compose does, with its quotes, escapes and variables.
//!
//! Compose also takes variables from the shell that started it, which cannot be known afterwards. So each value says
//! whether it depends on one.

use std::collections::BTreeMap;
use thiserror::Error;

/// Variables that repeat each other grow exponentially.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The limit on defaults within defaults, which are expanded recursively.
const DEPTH_MAX: usize = 16;

/// Why a value may differ from the one that the installation had, from least to most doubtful.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Doubt {
    /// It uses this variable from the environment of the current process.
    Environment(String),
    /// It uses the default for this variable, which is not set.
    Default(String),
    /// It needs this variable, which is not set.
    Unset(String),
}

/// A variable's value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Variable {
    /// The text after expansion.
    pub value: String,
    /// The greatest doubt about any part of it.
    pub doubt: Option<Doubt>,
}

/// Text that Compose rejects. The message quotes no value, because it may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {line}: {problem}")]
pub struct SyntaxError {
    line: usize,
    problem: String,
}

type Lookup<'a> = &'a dyn Fn(&str) -> Option<Variable>;

/// Reads every variable. `outer` has those that take precedence in an expansion: the shell's, and those of `.env`.
/// # Errors
/// [`SyntaxError`].
pub fn read(text: &str, outer: Lookup<'_>) -> Result<BTreeMap<String, Variable>, SyntaxError> {
    let mut variables = BTreeMap::<String, Variable>::new();
    let mut rest = text.trim_start_matches('\u{feff}').trim_start();
    while !rest.is_empty() {
        let start = text.len() - rest.len();
        let error = |problem: String| SyntaxError { line: text[..start].matches('\n').count() + 1, problem };
        if rest.starts_with('#') {
            rest = split_line(rest).1.trim_start();
            continue;
        }
        let statement = rest.strip_prefix("export").filter(|after| after.starts_with([' ', '\t'])).unwrap_or(rest);
        let (name, after) = statement.split_at(statement.find(['=', ':', '\n']).unwrap_or(statement.len()));
        let name = name.trim();
        if !name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
            return Err(error("expected NAME=VALUE".to_owned()));
        }
        let variable = if let Some(value) = after.strip_prefix(['=', ':']) {
            let lookup = |name: &str| outer(name).or_else(|| variables.get(name).cloned());
            let (variable, after) = value_of(value, &lookup).map_err(|problem| error(format!("{name} {problem}")))?;
            rest = after.trim_start();
            variable
        } else {
            rest = after.trim_start();
            outer(name).unwrap_or_else(|| unset(name))
        };
        variables.insert(name.to_owned(), variable);
    }
    Ok(variables)
}

fn unset(name: &str) -> Variable {
    Variable { value: String::new(), doubt: Some(Doubt::Unset(name.to_owned())) }
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// The value at the start of `text`, and the text after it.
fn value_of<'a>(text: &'a str, lookup: Lookup<'_>) -> Result<(Variable, &'a str), &'static str> {
    let text = text.trim_start_matches(|c: char| c.is_whitespace() && c != '\n');
    let Some(quote) = text.chars().next().filter(|c| ['"', '\''].contains(c)) else {
        let (line, rest) = split_line(text);
        let value = line.split_once(" #").map_or(line, |(value, _)| value);
        return Ok((expand(value.trim_end(), lookup, 0)?, rest));
    };
    let (mut value, mut rest) = (String::new(), text[1..].chars());
    loop {
        match rest.next().ok_or("has no closing quote")? {
            c if c == quote => break,
            '\\' => match rest.next().ok_or("has no closing quote")? {
                c if c == quote => value.push(c),
                c if quote == '"' => unescape(c, &mut rest, &mut value),
                c => value.extend(['\\', c]),
            },
            c => value.push(c),
        }
    }
    let variable = if quote == '"' { expand(&value, lookup, 0)? } else { Variable { value, doubt: None } };
    Ok((variable, rest.as_str()))
}

/// Appends what a backslash and `c` mean in double quotes.
fn unescape(c: char, rest: &mut std::str::Chars<'_>, value: &mut String) {
    let digits = rest.as_str().get(..3).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    match (c, digits.and_then(|digits| u8::from_str_radix(digits, 8).ok())) {
        ('a', _) => value.push('\x07'),
        ('b', _) => value.push('\x08'),
        ('f', _) => value.push('\x0c'),
        ('n', _) => value.push('\n'),
        ('r', _) => value.push('\r'),
        ('t', _) => value.push('\t'),
        ('v', _) => value.push('\x0b'),
        ('\\', _) => value.push('\\'),
        ('$', _) => value.push_str("$$"),
        ('0', Some(byte)) => {
            value.push(byte.into());
            *rest = rest.as_str()[3..].chars();
        }
        _ => value.extend(['\\', c]),
    }
}

/// Splits off the variable name at the start of `text`, which may be empty.
fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return ("", text);
    }
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}

/// Splits `text` at the brace that closes an open one.
fn split_braced(text: &str) -> Option<(&str, &str)> {
    let mut open = 1_usize;
    for (at, c) in text.char_indices() {
        match c {
            '{' => open += 1,
            '}' if open == 1 => return Some((&text[..at], &text[at + 1..])),
            '}' => open -= 1,
            _ => {}
        }
    }
    None
}

fn expand(mut text: &str, lookup: Lookup<'_>, depth: usize) -> Result<Variable, &'static str> {
    let mut expanded = Variable::default();
    while let Some((before, after)) = text.split_once('$') {
        let (part, rest) = match (after.strip_prefix('{'), split_name(after)) {
            (Some(after), _) => {
                let (inside, rest) = split_braced(after).ok_or("has a ${ without its }")?;
                (substitute(inside, lookup, depth)?, rest)
            }
            (None, ("", _)) => (Variable { value: "$".into(), doubt: None }, after.strip_prefix('$').unwrap_or(after)),
            (None, (name, rest)) => (lookup(name).unwrap_or_else(|| unset(name)), rest),
        };
        expanded.value.extend([before, part.value.as_str()]);
        expanded.doubt = expanded.doubt.max(part.doubt);
        if expanded.value.len() > VALUE_BYTES_MAX {
            return Err("is too long");
        }
        text = rest;
    }
    expanded.value.push_str(text);
    Ok(expanded)
}

/// The value of `${inside}`.
fn substitute(inside: &str, lookup: Lookup<'_>, depth: usize) -> Result<Variable, &'static str> {
    const INVALID: &str = "has an invalid ${…}";
    let (name, modifier) = split_name(inside);
    if name.is_empty() || depth == DEPTH_MAX {
        return Err(INVALID);
    }
    let found = lookup(name);
    if modifier.is_empty() {
        return Ok(found.unwrap_or_else(|| unset(name)));
    }
    let doubt = found.as_ref().map_or_else(|| Some(Doubt::Default(name.to_owned())), |found| found.doubt.clone());
    // With a colon, an empty variable counts as unset.
    let found = found.filter(|found| !modifier.starts_with(':') || !found.value.is_empty());
    let (operator, word) = modifier.strip_prefix(':').unwrap_or(modifier).split_at_checked(1).ok_or(INVALID)?;
    let chosen = match (operator, found) {
        ("-" | "?", Some(found)) => found,
        ("-", None) | ("+", Some(_)) => expand(word, lookup, depth + 1)?,
        ("?", None) => unset(name),
        ("+", None) => Variable::default(),
        _ => return Err(INVALID),
    };
    Ok(Variable { value: chosen.value, doubt: chosen.doubt.max(doubt) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value_of_a(text: &str) -> Result<Variable, SyntaxError> {
        let outer = |name: &str| (name == "OUTER").then(|| Variable { value: "outer".into(), doubt: None });
        Ok(read(text, &outer)?.remove("A").expect("the variable A"))
    }

    /// The values are those that `docker compose config` shows.
    #[test]
    fn values_are_read_as_compose_reads_them() {
        for (text, value) in [
            ("\u{feff}# A=1\n\nA=a#b #c", "a#b"),
            ("A= #c", "#c"),
            ("A=a\t#c", "a\t#c"),
            ("A: b", "b"),
            ("export  A = b \r\n", "b"),
            (r#"A="a\nb\$X\\ \q\"" # c"#, "a\nb$X\\ \\q\""),
            (r"A='a\'b\n$X'", r"a'b\n$X"),
            ("A=\"a\nB=b\"", "a\nB=b"),
            (r#"A="\0101\t\\""#, "A\t\\"),
            (r#"B="b" A=c"#, "c"),
            ("A=a$$b$1$-c$", "a$b$1$-c$"),
            (r"A=a\nb\$OUTER", r"a\nb\outer"),
            ("OUTER=file\nB=b\nA=$OUTER-${B}", "outer-b"),
            ("E=\nA=${E-a}${E:-b}${E+c}${E:+d}${OUTER:?e}", "bcouter"),
            ("E=\nA=${E:-${OUTER}x}y}", "outerxy}"),
            ("A=1\nA=", ""),
        ] {
            assert_eq!(value_of_a(text), Ok(Variable { value: value.into(), doubt: None }), "{text}");
        }
    }

    #[test]
    fn unset_variable_casts_doubt_on_every_value_that_uses_it() {
        let (unset, default) = (Doubt::Unset("U".into()), Doubt::Default("U".into()));
        for (text, value, doubt) in [
            ("A=a$U", "a", &unset),
            ("A=${U}\nU=1", "", &unset),
            ("B=${U}\nA=${B:-b}${V:-v}", "bv", &unset),
            ("A=${U:?needed}", "", &unset),
            ("U\nA=$U", "", &unset),
            ("A=${U:-{a}}b", "{a}b", &default),
            ("A=${U+a}", "", &default),
        ] {
            assert_eq!(value_of_a(text), Ok(Variable { value: value.into(), doubt: Some(doubt.clone()) }), "{text}");
        }
    }

    #[test]
    fn syntax_error_names_its_line_and_no_value() {
        let (nested, doubling) = (format!("A={}{}", "${U:-".repeat(99), "}".repeat(99)), "A=\"$A$A.\" ".repeat(99));
        for text in
            ["A=${", "A=${}", "A=${1}", "A=${U secret}", "A=${U:=x}", "A=\"secret", "A secret=b", &nested, &doubling]
        {
            let error = value_of_a(&format!("B=1\n{text}")).expect_err(text).to_string();
            assert!(error.starts_with("line 2: ") && !error.contains("secret"), "{error}");
        }
    }
}
