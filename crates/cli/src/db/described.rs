//! Reads the last commit, the window and the copies of each database that a URL names.

use super::holder;
use super::list::{below, with_retries};
use super::subject::{Member, Subject};
use crate::exit::{self, Status};
use crate::manage::text;
use anyhow::Result;
use highwater_api::databases::{Contents, Database};
use highwater_client::Nodes;
use highwater_client::code::Code;
use std::collections::BTreeMap;

/// What the streams of a URL's members hold, by the members' names.
pub(super) struct Described(BTreeMap<String, Database>);

impl Described {
    pub fn of(subject: &Subject, nodes: Option<&Nodes>) -> Result<Self> {
        let holder = holder::of(&subject.url, nodes);
        if !subject.is_directory {
            let own = with_retries(|| holder.database())?;
            return Ok(Self(BTreeMap::from_iter(own.map(|database| (String::new(), database)))));
        }
        let mut databases = below(&subject.url, nodes.cloned())?.databases;
        holder.describe(&mut databases);
        Ok(Self(BTreeMap::from_iter(databases)))
    }

    pub fn get(&self, Member { name, url, .. }: &Member) -> Result<(&Database, &Contents)> {
        match self.0.get(name) {
            Some(database @ Database { contents: Some(contents), .. }) => Ok((database, contents)),
            Some(database) => Err(exit::with(Status::Failed, format!("cannot read {url}: {}", text(&database.error)))),
            None => Err(exit::coded(Code::NotFound, format!("there is no database at {url}"))),
        }
    }
}
