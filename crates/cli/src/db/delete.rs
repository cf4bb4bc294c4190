//! `highwater db delete`: deletes a database's stream, after naming the branches that depend on it.

use super::each::{self, Page};
use super::holder::{self, Holder};
use super::subject::{Prefer, resolve};
use crate::addresses::Operand;
use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, segment, text};
use crate::{confirm, nodes, output, response, stream};
use anyhow::Result;
use highwater_api::databases::{Database, DatabasePage};
use highwater_base::Incarnation;
use highwater_client::code::Code;
use highwater_client::{Nodes, Verb};
use highwater_protect::counted;
use highwater_protect::record;
use highwater_sqlite::capture::{DirectoryStream, Options, forget_access, key_flag, quoted};
use percent_encoding::percent_decode_str;
use serde_json::json;

/// Branches that a message names. `--json` has all of them.
const NAMES_MAX: usize = 20;

pub fn run(operand: &Operand, recursive: bool, yes: bool, nodes: Option<&Nodes>, json: bool) -> Result<()> {
    let mut subject = resolve(operand, Prefer::Url, nodes)?.require_url()?;
    // An interrupted run may have deleted its last database.
    let options = Options { nodes: nodes.cloned(), ..Options::default() };
    if recursive && !subject.is_directory && DirectoryStream::exists(&subject.url, &options).unwrap_or(false) {
        subject.is_directory = true;
        subject.members.clear();
    }
    if !subject.is_directory {
        let deleted = each::run(&subject, json, &|member, page| database(&member.url, nodes.cloned(), yes, page));
        // An interrupted run may have deleted only the stream.
        let is_gone = deleted.as_ref().err().is_none_or(|error| exit::is(error, Status::NotFound));
        if is_gone {
            forget_members(&subject.url, &options);
        }
        return deleted;
    }
    let (url, count) = (&subject.url, subject.members.len());
    if !recursive {
        let command = format!("`highwater db delete --recursive {}{}`", quoted(url), key_flag(url));
        let contents = match (count, subject.has_files) {
            (0, true) => "stored files".to_owned(),
            (_, true) => format!("{} and other files", counted(count, "database")),
            (_, false) => counted(count, "database"),
        };
        let text = format!("{url} is no database, but has {contents} below it. {command} deletes them");
        return Err(exit::coded(Code::NotFound, text));
    }
    if !yes {
        eprintln!(
            "This deletes {} with all history, and cannot be undone. A program that still writes there is stopped.",
            counted(count, "database")
        );
        for member in &subject.members {
            eprintln!("  {}", member.url);
        }
        if subject.has_files {
            eprintln!("  and all the other files of {url}");
        }
        subject.confirm("delete them")?;
    }
    let delete = |url: &str, page: &mut Page| database(url, nodes.cloned(), true, page);
    each::run_with_files(&subject, json, &|member, page| delete(&member.url, page), Some(&|page| delete(url, page)))?;
    holder::of(url, nodes).finish_deletions()?;
    forget_members(url, &options);
    // Last, because they keep other applications away from the databases.
    forget_records(url, options);
    let starts =
        stream::open(&format!("{url}{}", DirectoryStream::SUFFIX), &nodes::or_from_environment(nodes.cloned())?)?;
    match stream::fetch_head(&starts) {
        Err(error) if exit::is(&error, Status::NotFound) => Ok(()),
        head => stream::into_result(&starts, starts.delete(Some(head?.incarnation)).1).map(drop),
    }
}

fn database(url: &str, nodes: Option<Nodes>, yes: bool, page: &mut Page) -> Result<()> {
    let holder = holder::of(url, None);
    if !holder.has_server() {
        return from_bucket(&*holder, url, yes, page);
    }
    let nodes = nodes::or_from_environment(nodes)?;
    let stream = stream::open(url, &nodes)?;
    let url = stream.url().as_str();
    let (server, path) = stream::fork::split(url)?;
    let path = percent_decode_str(path).decode_utf8()?;
    let server = Server::new(&Target { url: server.to_owned(), key: None, json: page.is_json })?.with_nodes(&nodes);
    // The server lists only the branches that the key may read.
    let describe = || -> Result<Option<Database>> {
        let page: DatabasePage = response::parse(&server.get(&format!("/v1/databases?path={}", segment(&path)))?)?;
        Ok(page.databases.into_iter().next())
    };

    let database = describe()?;
    if let Some(database) = database.as_ref().filter(|database| database.deleted) {
        return Err(exit::with(Status::NotFound, format!("{url} is already deleted. {}", kept_for(database))));
    }
    let head = stream::fetch_head(&stream);
    let Some(database) = database else {
        if head.as_ref().is_err_and(|error| exit::is(error, Status::NotFound))
            && server.request(Verb::Delete, &format!("/v1/databases?expired={}", segment(&path)), None, None).is_ok()
        {
            if page.is_json {
                return page.set(&json!({ "url": url, "branches": [], "data_kept": false }));
            }
            println!("{url} was a branch that has expired; its path is free again");
            return Ok(());
        }
        let advice = if head.is_ok() { "; `highwater stream delete` deletes other streams" } else { "" };
        return Err(exit::coded(Code::NotFound, format!("there is no database at {url}{advice}")));
    };
    // A database that is replaced while the question waits is not deleted.
    let incarnation = head?.incarnation;
    if !yes {
        ask(url, &database)?;
    }
    stream::into_result(&stream, stream.delete(Some(incarnation)).1)?;
    forget_records(url, Options { nodes: Some(nodes.clone()), ..Options::default() });

    // If the server has gone since, the deletion still succeeded.
    let remaining = describe().unwrap_or(Some(database));
    let kept = remaining.filter(|database| database.deleted || !database.branches.is_empty());
    if page.is_json {
        let branches = Vec::from_iter(kept.iter().flat_map(|database| &database.branches));
        return page.set(&json!({ "url": url, "branches": branches, "data_kept": kept.is_some() }));
    }
    println!("{url} is deleted");
    if let Some(remaining) = kept {
        println!("{}", kept_for(&remaining));
    }
    Ok(())
}

fn from_bucket(holder: &dyn Holder, url: &str, yes: bool, page: &mut Page) -> Result<()> {
    let stream = stream::open(url, &Nodes::default())?;
    let url = stream.url().as_str();
    let head = stream::fetch_head(&stream);
    if head.as_ref().is_err_and(|error| exit::is(error, Status::NotFound)) {
        // This removes what an interrupted deletion left. No stream has that incarnation.
        drop(stream.delete(Some(Incarnation::MIN)));
        return Err(exit::coded(Code::NotFound, format!("there is no database at {url}")));
    }
    let incarnation = head?.incarnation;
    if !yes && let Some(database) = super::list::with_retries(|| holder.database())? {
        ask(url, &database)?;
    }
    stream::into_result(&stream, stream.delete(Some(incarnation)).1)?;
    forget_records(url, Options::default());
    if page.is_json {
        return page.set(&json!({ "url": url, "branches": [], "data_kept": false }));
    }
    println!("{url} is deleted");
    Ok(())
}

fn forget_members(url: &str, options: &Options) {
    if let Err(error) = record::remove_members(url.trim_end_matches('/'), options) {
        eprintln!("highwater: warning: a directory above may report this as a loss: {error}");
    }
}

/// A record that stays loses nothing. The next start at this URL corrects it, or says how to.
fn forget_records(url: &str, options: Options) {
    if let Ok(record) = highwater_protect::ownership::record_at(url, &options) {
        drop(record.delete());
    }
    drop(forget_access(url, options));
}

fn ask(url: &str, database: &Database) -> Result<()> {
    let size = output::bytes(database.stored_bytes);
    let last = text(&database.contents.as_ref().and_then(|contents| Some(contents.last.as_ref()?.commit)));
    eprintln!("This deletes {url} ({size} stored) with its history, up to commit {last}. It cannot be undone.");
    eprintln!(
        "Local files stay, but stop replicating. Its jobs stay in their queues: purge those before you create it again."
    );
    if !database.branches.is_empty() {
        eprintln!("Its branches keep working. {}", kept_for(database));
    }
    let name = url.rsplit('/').next().unwrap_or(url);
    confirm::by_typing(&format!("Type {name} to delete it:"), name, "nothing was deleted")
}

fn kept_for(database: &Database) -> String {
    let branches = &database.branches;
    if branches.is_empty() {
        return "Its data and path stay for branches that this key may not read".to_owned();
    }
    let mut names = Vec::from_iter(branches.iter().take(NAMES_MAX).map(text)).join(", ");
    if branches.len() > NAMES_MAX {
        names += &format!(" and {} more", branches.len() - NAMES_MAX);
    }
    format!("Its data and path stay until these branches are deleted: {names}")
}
