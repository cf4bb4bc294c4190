//! Runs the shell snippets of the README and the docs, page by page, as a reader would.

use crate::fixture::{ProcessOutput, free_port, program};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is two levels below the root").to_owned()
}

/// Ends a line that shows a rejection. Every other line must succeed.
const FAILS: &str = "# fails";

/// The page's `sh` blocks, in order. Blocks that run cargo are left out, since they build and test the work tree.
fn script(page: &str) -> String {
    let text = fs::read_to_string(root().join(page)).expect("the page is there");
    let blocks = text.split("```sh\n").skip(1).filter_map(|rest| Some(rest.split_once("```")?.0));
    blocks.filter(|block| !block.starts_with("cargo ")).collect()
}

/// Whether `line` is the `expected` one, in which `…` stands for any text.
fn line_matches(expected: &str, line: &str) -> bool {
    let Some((start, rest)) = expected.split_once('…') else { return expected == line };
    let Some(line) = line.strip_prefix(start) else { return false };
    (0..=line.len()).filter_map(|skipped| line.get(skipped..)).any(|end| line_matches(rest, end))
}

/// Checks that the script printed each line that it shows after `#>`, in that order.
fn assert_prints(page: &str, script: &str, output: &str) {
    let shown = Vec::from_iter(script.lines().filter_map(|line| line.strip_prefix("#> ")));
    assert!(!shown.is_empty() || !page.ends_with("quickstart.md"), "{page} shows no output");
    let mut printed = output.lines();
    for expected in shown {
        assert!(printed.any(|line| line_matches(expected, line)), "{page}: `{expected}` is not in:\n{output}");
    }
}

/// Nothing but the port is changed, and the server starts late, as it does on a slow machine.
fn run_page(page: &str) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let binary = Path::new(env!("CARGO_BIN_EXE_highwater"));
    let programs = tempfile::tempdir().expect("a temporary folder");
    let slow = format!("#!/bin/sh\n[ \"$1\" = serve ] && sleep 0.3\nexec '{}' \"$@\"\n", binary.display());
    // If this process wrote the script, another test's fork could keep it open for writing, and it would not run.
    ProcessOutput::of(program("sh").args(["-c", "cat > highwater"]).current_dir(programs.path()), slow.as_bytes()).ok();
    fs::set_permissions(programs.path().join("highwater"), fs::Permissions::from_mode(0o755)).expect("permitted");
    std::os::unix::fs::symlink(crate::session::PYTHON, programs.path().join("python3")).expect("linked");
    let path = format!("{}:{}", programs.path().display(), std::env::var("PATH").unwrap_or_default());
    let address = format!("127.0.0.1:{}", free_port());
    let script = script(page).replace("127.0.0.1:4437", &address);
    // The last command keeps the shell from reporting the page itself as a failure.
    fs::write(programs.path().join("page.sh"), format!("{script}true\n")).expect("written");
    // Like a terminal, the shell goes on after a failure. It notes the line.
    let failures = programs.path().join("failures");
    let shell = format!(
        "trap 'echo $LINENO >> {}' ERR; set -u; . {}/page.sh; true",
        failures.display(),
        programs.path().display()
    );
    let log = folder.path().join("page.log");
    // Apart from the log, so that the server cannot interrupt a line.
    let output = folder.path().join("page.out");
    let mut child = program("bash")
        .args(["-c", &shell])
        .env("HIGHWATER_LISTEN", &address)
        .env("HIGHWATER_URL", format!("http://{address}"))
        .current_dir(folder.path())
        .env("PATH", path)
        .env("PYTHONPATH", root().join("clients/python"))
        .env("HIGHWATER_EXTENSION", crate::fixture::extension().with_extension(""))
        .stdin(Stdio::null())
        .stdout(fs::File::create(&output).expect("the output can be written"))
        .stderr(fs::File::create(&log).expect("the log can be written"))
        .process_group(0)
        .spawn()
        .expect("bash runs");
    let status = child.wait().expect("bash ends");
    end_group(child.id());
    let [output, log] = [output, log].map(|path| fs::read_to_string(path).unwrap_or_default());
    let lines = Vec::from_iter(script.lines());
    let failures = fs::read_to_string(failures).unwrap_or_default();
    let failed = Vec::from_iter(failures.lines().map(|number| lines[number.parse::<usize>().expect("a line") - 1]));
    let expected = Vec::from_iter(lines.iter().copied().filter(|line| line.contains(FAILS)));
    assert!(
        status.success() && failed == expected,
        "{page}: these lines failed: {failed:#?}\n-- it said:\n{output}{log}"
    );
    assert_prints(page, &script, &output);
}

/// Runs a page's `bash` blocks in one shell, with free ports. At each comment line, the shell waits for `on_comment`.
pub fn run_runbook(page: &str, folder: &Path, environment: &[(&str, &str)], mut on_comment: impl FnMut(&str)) {
    use std::io::{BufRead as _, BufReader, Write as _};
    let text = fs::read_to_string(root().join(page)).expect("the page is there");
    let blocks: String = text.split("```bash\n").skip(1).filter_map(|rest| Some(rest.split_once("```")?.0)).collect();
    let ports = ["8080", "3000", "9100"].map(|port| (port, free_port().to_string()));
    // In two passes, because a free port may contain one of those.
    let marked = ports.iter().fold(blocks, |text, (port, _)| text.replace(port, &format!("<{port}>")));
    let blocks = ports.iter().fold(marked, |text, (port, free)| text.replace(&format!("<{port}>"), free));
    let pause =
        |line: &str| if line.starts_with("# ") { format!("echo '{line}'; read\n") } else { format!("{line}\n") };
    let script = format!("trap 'kill 0' EXIT\n{}echo finished", String::from_iter(blocks.lines().map(pause)));
    let binaries = Path::new(env!("CARGO_BIN_EXE_highwater")).with_file_name("");
    let log = folder.join("page.log");
    let mut shell = program("timeout")
        .args(["180", "bash", "-euc", &script])
        .envs(environment.iter().copied())
        .env("PATH", format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap_or_default()))
        .env("no_proxy", "*")
        .current_dir(folder)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(fs::File::create(&log).expect("the log can be written"))
        .process_group(0)
        .spawn()
        .expect("bash runs");
    let mut output = String::new();
    for line in BufReader::new(shell.stdout.take().expect("it is piped")).lines().map_while(Result::ok) {
        if let Some(comment) = line.strip_prefix("# ") {
            on_comment(comment);
            writeln!(shell.stdin.as_mut().expect("it is piped")).expect("the shell reads");
        }
        output += &(line + "\n");
    }
    shell.wait().expect("bash ends");
    assert!(output.ends_with("finished\n"), "{page}:\n{output}{}", fs::read_to_string(log).unwrap_or_default());
    assert_prints(page, &blocks, &output);
}

/// Ends the server that the page started.
fn end_group(leader: u32) {
    let ended = Command::new("kill").args(["--", &format!("-{leader}")]).stderr(Stdio::null()).status();
    assert!(ended.is_ok(), "kill can be run");
}

/// The pages that the manual's contents and those of the internals list, as paths from the root.
fn pages() -> Vec<String> {
    let mut pages = Vec::new();
    for (folder, contents) in [("docs", "SUMMARY.md"), ("docs/internals", "README.md")] {
        let text = fs::read_to_string(root().join(folder).join(contents)).expect("the contents page is there");
        let entries = text.lines().filter_map(|line| line.trim_start_matches("- ").strip_prefix('['));
        for link in entries.filter_map(|entry| entry.split_once("](")?.1.strip_suffix(')')) {
            pages.push(
                link.strip_prefix("../").map_or_else(|| format!("{folder}/{link}"), |path| format!("docs/{path}")),
            );
        }
    }
    pages
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs Python and curl; `cargo xtask test` runs it")]
fn every_snippet_of_the_readme_and_the_docs_runs() {
    let mut run = 0;
    for page in std::iter::once("README.md".to_owned()).chain(pages()) {
        let text = fs::read_to_string(root().join(&page)).expect("the page is there");
        if text.lines().any(|line| line == "```sh") {
            run_page(&page);
            run += 1;
        }
    }
    assert!(run >= 5, "only {run} pages have snippets");
}

#[test]
fn summary_lists_exactly_the_existing_pages() {
    let docs = root().join("docs");
    let named = pages();
    for page in &named {
        assert!(root().join(page).is_file(), "a contents page names {page}, which is not there");
    }
    let entries = fs::read_dir(&docs).expect("docs is readable").map(|entry| entry.expect("readable").path());
    for path in entries.filter(|path| path.is_dir()) {
        let folder = path.file_name().and_then(|name| name.to_str()).expect("a UTF-8 name");
        for entry in fs::read_dir(docs.join(folder)).expect("the folder is there") {
            let name = format!("docs/{folder}/{}", entry.expect("readable").file_name().to_string_lossy());
            assert!(!name.ends_with(".md") || named.contains(&name), "no contents page names {name}");
        }
    }
}

fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.replace(|letter: char| !letter.is_alphanumeric() && !"-_".contains(letter), "")
}

#[test]
#[first_tier(StatusAndManualMatch)]
fn every_relative_link_points_to_an_existing_file_and_heading() {
    let read = |path: &Path| fs::read_to_string(path).expect("the page is readable");
    let top = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md"].map(|page| root().join(page));
    for page in pages().into_iter().map(|page| root().join(page)).chain(top) {
        let prose: String = read(&page).split("```").step_by(2).collect();
        let links = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let has_heading = || read(&target).lines().any(|line| line.starts_with('#') && anchor(line) == heading);
            assert!(target.exists() && (heading.is_empty() || has_heading()), "{}: broken link {link}", page.display());
        }
    }
}

/// A link such as ``[`flush`](crates/wal/src/log/mod.rs)`` names a function of that file.
#[test]
fn architecture_names_existing_functions() {
    let page = fs::read_to_string(root().join("ARCHITECTURE.md")).expect("the page is there");
    let links = page.split("[`").filter_map(|rest| rest.split_once(')')?.0.split_once("`]("));
    let functions =
        Vec::from_iter(links.filter(|(_, file)| Path::new(file).extension().is_some_and(|kind| kind == "rs")));
    assert!(functions.len() > 20, "the page follows no writes through the code");
    for (name, file) in functions {
        let source = fs::read_to_string(root().join(file)).expect("the file is there");
        assert!(["(", "<"].iter().any(|next| source.contains(&format!("fn {name}{next}"))), "{file} has no {name}");
    }
}

/// The cells of each table row in the section of `page` that has this anchor.
fn table_rows<'a>(page: &'a str, section: &str) -> Vec<Vec<&'a str>> {
    let text = page.split("\n## ").find(|text| text.lines().next().is_some_and(|title| anchor(title) == section));
    let rows = text.unwrap_or_default().lines().filter(|line| line.starts_with('|'));
    rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

/// A headline links to its section, and names its row in the link's text. Its figure is that row's first, or the one
/// in the column `Highwater`.
#[test]
fn readme_headlines_match_the_performance_page() {
    let [readme, page] =
        ["README.md", "docs/performance.md"].map(|name| fs::read_to_string(root().join(name)).expect("readable"));
    let headlines = table_rows(&readme, "performance");
    assert!(headlines.len() > 2, "the README has no headlines");
    for headline in &headlines[2..] {
        let (_, link) = headline[0].split_once('[').expect("a headline has a link");
        let (label, target) = link.split_once("](docs/performance.md#").expect("it links to a section");
        let rows = table_rows(&page, target.split(')').next().unwrap_or_default());
        let row = rows.iter().position(|row| row[0] == label);
        let row = row.unwrap_or_else(|| panic!("docs/performance.md has no row `{label}`"));
        let rule = rows[..row].iter().rposition(|row| row[0] == "---").expect("a table has a header");
        let column = rows[rule - 1].iter().position(|title| *title == "Highwater").unwrap_or(1);
        assert_eq!(headline[1], rows[row][column], "the README's figure for `{label}`");
    }
}
