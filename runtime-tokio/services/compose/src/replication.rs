//! Writes a service's `mounts`, and decides which of them are replicated.
//!
//! Data is replicated if it belongs to one service: a named volume that no other service uses, or
//! a directory below the Compose file's that no other service writes to. Other host paths may be
//! huge, on a network file system or part of the machine, so that choice is left to the user.

use std::path::Path;

use crate::draft::{Draft, Refusal};
use crate::note::NoteKind;
use crate::volumes::{Declarations, Mount, Origin};

/// Paths that are part of every machine, and have no application data.
const MACHINE_PATHS: [&str; 8] = [
    "/dev",
    "/proc",
    "/sys",
    "/run",
    "/var/run",
    "/lib/modules",
    "/etc/localtime",
    "/etc/timezone",
];

/// Maximum length of the name that a volume is given, in bytes.
const MAX_NAME_BYTES: usize = 32;

/// The mounts of the other services, with their applications' names.
pub(crate) type Others<'a> = &'a [(&'a str, &'a Mount)];

/// Parts of the image names of database servers, and of caches.
const DATABASES: [&str; 6] = ["postgres", "postgis", "pgvector", "mysql", "mariadb", "mongo"];
const CACHES: [&str; 3] = ["redis", "valkey", "memcached"];

/// Ranks a service by how much its data is likely to matter. Lower is more.
pub(crate) fn rank(draft: &Draft<'_>) -> u8 {
    let image = draft.get("image").and_then(toml::Value::as_str).unwrap_or_default();
    let is_one_of = |names: &[&str]| names.iter().any(|name| image.contains(name));
    if is_one_of(&DATABASES) { 0 } else { 1 + u8::from(is_one_of(&CACHES)) }
}

/// `leader` is the application that this one must run beside, if that has replicated data.
pub(crate) fn convert(
    mounts: &[Mount],
    others: Others<'_>,
    leader: Option<&str>,
    declarations: &Declarations<'_>,
    draft: &mut Draft<'_>,
) {
    let mut files = Vec::new();
    let uses_files = declarations.source.options.uses_files;
    // A directory comes before those inside it, which are replicated with it.
    let mut mounts: Vec<&Mount> = mounts.iter().collect();
    mounts.sort_by_key(|mount| match &mount.origin {
        Origin::Path(path) => (!mount.is_writable(), path.components().count()),
        Origin::Volume(_) => (!mount.is_writable(), 0),
    });
    for mount in mounts {
        let mut step = Step { mount, others, leader, uses_files, files: &mut files, draft };
        match &mount.origin {
            Origin::Volume(key) => step.volume(key, declarations),
            Origin::Path(path) => step.path(path, &declarations.source.directory),
        }
    }
    if uses_files && !files.is_empty() {
        let message = format!(
            "`files` replicates {}: declare any SQLite file in there as a `database`",
            files.join(", ")
        );
        draft.note(NoteKind::ToDo, message);
    }
}

/// The conversion of one mount.
struct Step<'a, 'd> {
    mount: &'a Mount,
    others: Others<'a>,
    leader: Option<&'a str>,
    uses_files: bool,
    /// The replicated paths so far.
    files: &'a mut Vec<String>,
    draft: &'a mut Draft<'d>,
}

impl Step<'_, '_> {
    fn volume(&mut self, key: &str, declarations: &Declarations<'_>) {
        let volume = declarations.volume(key);
        let name = &volume.engine_name;
        let sharer = self.others.iter().find(|(_, other)| other.origin == self.mount.origin);
        // A volume's name needs two letters, and this one is not in the engine.
        let own = if key.len() > 1 { key.to_owned() } else { format!("{key}-data") };
        let replicated = match sharer {
            _ if self.files.contains(&own) => Ok(()),
            _ if volume.is_external => {
                Err("it is `external` or has a driver, so create it on each node".to_owned())
            }
            Some((other, _)) => {
                Err(format!("`{other}` uses it too, and replicated data has one owner"))
            }
            None if !self.mount.is_writable() => Err("no service writes to it".to_owned()),
            None => self.replicate(&own).map_err(|error| error.to_string()),
        };
        if !self.add(if replicated.is_ok() { &own } else { name }) {
            return;
        }
        let (kind, message) = match replicated {
            Ok(()) if !self.uses_files => {
                let advice = format!(
                    "copy any data from `{name}` with `quorate app volume import {} --from DIR`",
                    self.draft.name
                );
                (NoteKind::ToDo, format!("the volume `{own}` starts empty: {advice}"))
            }
            Ok(()) => {
                let directory = format!("DATA/apps/{}/files/{own}", self.draft.name);
                let advice = format!("copy any data from `{name}` to {directory} on one node");
                (NoteKind::ToDo, format!("the volume `{own}` starts empty: {advice}"))
            }
            Err(why) => {
                (NoteKind::NotReplicated, format!("each node has its own volume `{name}`: {why}"))
            }
        };
        self.draft.note(kind, message);
    }

    fn path(&mut self, path: &Path, project: &Path) {
        let text = path.display().to_string();
        if !self.add(&text)
            || MACHINE_PATHS.iter().any(|it| path.starts_with(it))
            || self.files.iter().any(|it| path.starts_with(it))
        {
            return;
        }
        let overlaps = |other: &Mount| match &other.origin {
            Origin::Path(other) => path.starts_with(other) || other.starts_with(path),
            Origin::Volume(_) => false,
        };
        let writer = self.others.iter().find(|(_, other)| other.is_writable() && overlaps(other));
        let why = match writer {
            _ if !self.mount.is_writable() => {
                let message =
                    format!("{text} is mounted read-only: make sure that each node has it");
                return self.draft.note(NoteKind::ToDo, message);
            }
            _ if is_file(path, &self.mount.target) => {
                "only directories are replicated, so copy this file to each node".to_owned()
            }
            Some((other, _)) => {
                format!("`{other}` writes there too, and replicated data has one owner")
            }
            None if path == project || !path.starts_with(project) => {
                "it is not below the Compose file's directory; make it a `volume` if only this \
                 program's data is there"
                    .to_owned()
            }
            None => match self.replicate(&text) {
                Ok(()) if self.uses_files => return,
                Ok(()) => {
                    let command = format!("quorate app volume import {}", self.draft.name);
                    let message =
                        format!("if {text} has data, the program starts after `{command}`");
                    return self.draft.note(NoteKind::ToDo, message);
                }
                Err(why) => why.to_string(),
            },
        };
        self.draft.note(NoteKind::NotReplicated, format!("each node has its own {text}: {why}"));
    }

    fn replicate(&mut self, entry: &str) -> Result<(), Refusal> {
        if self.draft.has("count") {
            return Err(Refusal::SeveralInstances);
        }
        if let Some(leader) = self.leader {
            return Err(Refusal::NotLeader(leader.to_owned()));
        }
        if self.uses_files {
            self.draft.try_extend("files", vec![entry.to_owned()])?;
        } else {
            self.draft.try_set(&self.volume_key(entry), entry)?;
        }
        self.files.push(entry.to_owned());
        Ok(())
    }

    /// Returns the key for the path of a new volume, which is named after that path if it can be.
    fn volume_key(&self, path: &str) -> String {
        let key = |name: &str| format!("volume.{name}.path");
        let last = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
        let name = last.replace(|it: char| !it.is_ascii_alphanumeric(), "-");
        let name = &name[..name.len().min(MAX_NAME_BYTES)];
        let numbered = (1..).map(|number| key(&format!("data-{number}")));
        let own = Some(name.trim_matches('-')).filter(|it| !it.is_empty()).map(key);
        own.into_iter().chain(numbered).find(|it| !self.draft.has(it)).expect("a number is free")
    }

    /// Adds the entry of `mounts`, and returns whether it is valid.
    fn add(&mut self, source: &str) -> bool {
        let Err(why) = self.draft.try_extend("mounts", vec![self.mount.entry(source)]) else {
            return true;
        };
        let Mount { target, node, .. } = self.mount;
        let message = format!("{target} (line {}) is not mounted: {why}", node.line);
        self.draft.note(NoteKind::NotReplicated, message);
        false
    }
}

/// Guesses from the names if `path` does not exist.
fn is_file(path: &Path, target: &str) -> bool {
    let has_extension = |path: &Path| {
        let extension = path.extension().and_then(|it| it.to_str());
        extension.is_some_and(|it| it != "d" && it.parse::<u32>().is_err())
    };
    let guess = || has_extension(path) && has_extension(Path::new(target));
    path.metadata().map_or_else(|_| guess(), |metadata| !metadata.is_dir())
}
