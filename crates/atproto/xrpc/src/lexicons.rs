//! Loads the lexicons that records are validated against.

use highwater_client::settings_file;
use highwater_repo::lexicon::{Catalog, Document};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use thiserror::Error;

/// The limit on folder nesting. It is deeper than any NSID, so only a loop of symbolic links reaches it.
const DEPTH_MAX: usize = 16;
const LIST_OPT_OUT: &str = "app.bsky.graph.referencelistoptout";

/// A file or folder of lexicons that cannot be used.
#[derive(Debug, Error)]
#[error("{}: {problem}", path.display())]
pub struct LoadError {
    path: PathBuf,
    problem: String,
}

fn at<E: ToString>(path: &Path) -> impl Fn(E) -> LoadError {
    |problem| LoadError { path: path.to_owned(), problem: problem.to_string() }
}

/// The record types of `app.bsky`, `chat.bsky` and `com.atproto`.
#[must_use]
pub fn built_in() -> Arc<Catalog> {
    static CATALOG: LazyLock<Arc<Catalog>> = LazyLock::new(|| Arc::new(embedded(|id| !is_advisory(id))));
    Arc::clone(&CATALOG)
}

/// The catalog for a record type that is enforced only with `validate: true`. Apps may rely on storing such records
/// unchecked.
pub(crate) fn advisory(collection: &str) -> Option<&'static Catalog> {
    static CATALOG: LazyLock<Catalog> = LazyLock::new(|| embedded(|_| true));
    is_advisory(collection).then(|| &*CATALOG)
}

fn is_advisory(id: &str) -> bool {
    id.starts_with("site.standard.") || id.starts_with("com.germnetwork.") || id == LIST_OPT_OUT
}

fn embedded(is_wanted: fn(&str) -> bool) -> Catalog {
    let documents = serde_json::from_str(include_str!(concat!(env!("OUT_DIR"), "/lexicons.json")));
    let mut documents = documents.expect("the built-in lexicons are JSON");
    update(&mut documents);
    let mut catalog = Catalog::default();
    for document in documents.into_iter().filter(|document| document["id"].as_str().is_some_and(is_wanted)) {
        catalog.add(serde_json::from_value(document).expect("the built-in lexicons are valid"));
    }
    catalog
}

/// Applies the rules that were published after the newest package of lexicon files. Review them when it is upgraded.
fn update(documents: &mut Vec<Value>) {
    if let Some(video) = documents.iter_mut().find(|document| document["id"] == "app.bsky.embed.video") {
        let fields = &mut video["defs"]["main"]["properties"];
        fields["alt"] = json!({ "type": "string" });
        fields["video"]["maxSize"] = 300_000_000.into();
    }
    let field = "hideFromAlgorithmicRecommendations";
    let record = json!({ "type": "object", "required": [field], "properties": { field: { "type": "boolean" } } });
    documents.push(json!({
        "lexicon": 1,
        "id": "app.bsky.actor.contentVisibilityDeclaration",
        "defs": { "main": { "type": "record", "key": "literal:self", "record": record } },
    }));
    let text = |format| json!({ "type": "string", "format": format });
    let properties = json!({ "subject": text("at-uri"), "createdAt": text("datetime") });
    let record = json!({ "type": "object", "required": ["subject", "createdAt"], "properties": properties });
    let main = json!({ "type": "record", "key": "tid", "record": record });
    documents.push(json!({ "lexicon": 1, "id": LIST_OPT_OUT, "defs": { "main": main } }));
}

/// The built-in lexicons, overridden by every `.json` file in a folder and its subfolders.
/// # Errors
/// A file that is unreadable or invalid, two files with one ID, or a reference to an unknown lexicon.
pub fn load(folder: &Path) -> Result<Arc<Catalog>, LoadError> {
    let (mut catalog, mut sources) = (Catalog::clone(&built_in()), BTreeMap::new());
    let mut open = vec![(folder.to_owned(), 0)];
    while let Some((folder, depth)) = open.pop() {
        if depth > DEPTH_MAX {
            return Err(at(&folder)("folders are nested too deeply"));
        }
        for entry in std::fs::read_dir(&folder).map_err(at(&folder))? {
            let path = entry.map_err(at(&folder))?.path();
            if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".")) {
                continue;
            } else if path.is_dir() {
                open.push((path, depth + 1));
            } else if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json")) {
                let text = settings_file::read(&path).and_then(highwater_base::text::decode).map_err(at(&path))?;
                let document: Document = serde_json::from_str(&text).map_err(at(&path))?;
                if let Some(other) = sources.insert(document.id().to_owned(), path.clone()) {
                    return Err(at(&path)(format!("{} is also defined in {}", document.id(), other.display())));
                }
                catalog.add(document);
            }
        }
    }
    match catalog.unresolved() {
        Some((target, source)) => {
            Err(at(folder)(format!("{source} refers to {target}; add the lexicon that defines it")))
        }
        None => Ok(Arc::new(catalog)),
    }
}
