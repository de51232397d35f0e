//! Selects what a deploy uploads of the files beside a Compose file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_apps::program::artifact::is_placeholder;
use quorate_apps::stack::delivery::COMPANIONS;
use quorate_apps::stack::plan::{Question, Topic};

use crate::checkout::Checkout;
use crate::databases;
use crate::draft::Draft;
use crate::error::{Error, failed};
use crate::previous_version::Earlier;
use crate::project::{Place, describe_place};
pub use crate::rules::MANIFEST;
use crate::rules::{Ignored, Manifest, Rules, owner_of, permissions_of, usual_permissions};
use crate::settings::Options;

/// The files that a deploy uploads.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Shipment {
    /// The path on this machine of each place that has any, and that place.
    pub parts: Vec<(PathBuf, String)>,
    /// The entries below those places, by their paths in the volume.
    pub entries: BTreeSet<String>,
    /// The contents of [`MANIFEST`].
    pub manifest: Vec<u8>,
}

/// What a selection depends on, besides the draft.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The project's directory.
    pub checkout: &'a Checkout,
    /// The contents of its `.quorateignore`.
    pub ignored: &'a str,
    /// The command's options.
    pub given: &'a Options,
    /// What the cluster has.
    pub earlier: &'a Earlier,
}

struct Walk<'a> {
    request: Request<'a>,
    rules: Rules,
    ignored: Ignored,
    places: &'a BTreeMap<String, Place>,
    /// When a take-over has copied this directory, in milliseconds since the Unix epoch.
    copied_ms: Option<u64>,
    shipment: Shipment,
    manifest: Manifest,
    /// A hash of each database that the stack has from an upload.
    databases: BTreeMap<String, String>,
    questions: Vec<Question>,
}

impl Draft {
    /// Selects the files to upload, and completes the project's rules for them.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read, or if only the user knows whether one is data.
    pub fn select_files(&mut self, request: Request<'_>) -> Result<Shipment, Error> {
        let Request { checkout, earlier, .. } = request;
        let places_of = |list: &[String]| -> BTreeSet<String> {
            let places =
                list.iter().filter_map(|it| checkout.place(&checkout.absolute(it), usize::MAX));
            places.map(|(place, _)| place).collect()
        };
        let stack = self.definition.stack.as_mut().expect("a draft has a stack");
        let plan = stack.plan.as_mut().expect("a draft has a plan");
        let copied = plan.take_over.as_ref().filter(|it| it.checkout == checkout.id());
        // A take-over copies the writable places once their services have stopped.
        let copied_ms =
            if self.project.is_taken_over { Some(u64::MAX) } else { copied.map(|it| it.at_ms) };
        let rules = Rules {
            checkout: checkout.id(),
            owner: owner_of(&checkout.directory)?,
            is_repository: checkout.is_repository(),
            ignored: request.ignored.to_owned(),
            kept: places_of(&self.keep),
            overwritten: places_of(&self.overwrite),
            ..Rules::default()
        };
        let mut walk = Walk {
            request,
            ignored: Ignored::of(&rules)?,
            rules,
            places: &self.project.places,
            copied_ms,
            shipment: Shipment::default(),
            manifest: Manifest::default(),
            databases: earlier
                .plan()
                .filter(|_| earlier.has_worked)
                .map_or_default(|it| it.databases.clone()),
            questions: Vec::new(),
        };

        for (place, kind) in &self.project.places {
            let Place::Beside { path, is_writable } = kind else { continue };
            walk.add_place(place, &checkout.absolute(path), *is_writable)?;
        }
        if !walk.questions.is_empty() {
            return Err(Error::Questions(walk.questions));
        }

        let Walk { mut shipment, manifest, rules, databases, .. } = walk;
        // An answer that names a database uploads it once.
        if let Some(remembered) = stack.options.get_mut("overwrite") {
            remembered.retain(|it| {
                places_of(std::slice::from_ref(it)).iter().all(|it| !databases.contains_key(it))
            });
        }
        stack.options.retain(|_, values| !values.is_empty());
        // An empty directory needs no artifact.
        if shipment.entries.is_empty() && manifest.permissions.is_empty() {
            shipment.parts.retain(|(path, _)| {
                !path.is_dir() || earlier.definition.iter().any(|it| it.artifact.is_some())
            });
        }
        shipment.manifest = serde_json::to_vec(&manifest).expect("it has only JSON's types");
        plan.databases = databases;
        self.project.rules = rules;
        Ok(shipment)
    }
}

impl Walk<'_> {
    fn add_place(&mut self, place: &str, path: &Path, is_writable: bool) -> Result<(), Error> {
        let metadata = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            found => found.map_err(failed("read", path))?,
        };
        if self.visit(place, path, &metadata, is_writable)? {
            self.shipment.parts.push((path.to_owned(), place.to_owned()));
        }
        Ok(())
    }

    /// Selects an entry and those below it. Returns whether it is uploaded.
    fn visit(
        &mut self,
        inside: &str,
        path: &Path,
        metadata: &Metadata,
        may_be_data: bool,
    ) -> Result<bool, Error> {
        let is_plain = metadata.is_dir() || metadata.is_file() || metadata.is_symlink();
        if !is_plain || self.ignored.has(inside, metadata.is_dir()) {
            return Ok(false);
        }

        // What a take-over has copied is the services'. Only committed files are delivered all the same, so that
        // a later deploy notices their deletion.
        let checkout = self.request.checkout;
        let is_committed = checkout.has_committed(path);
        let is_copied = may_be_data
            && !is_committed
            && self.copied_ms.is_some_and(|it| changed_ms(metadata) <= it);
        if is_copied && checkout.tracks(path) {
            self.rules.kept.insert(inside.to_owned());
        }
        if is_copied && self.copied_ms == Some(u64::MAX) {
            return Ok(false);
        }

        let selected = match may_be_data && !(is_copied && metadata.is_file()) {
            true => self.select_data(inside, path, metadata)?,
            false => Selected::Merged,
        };
        if selected == Selected::Nothing {
            return Ok(false);
        }

        let may_be_data = may_be_data && selected == Selected::Merged;
        let has_entries = metadata.is_dir() && self.visit_entries(inside, path, may_be_data)?;
        if is_copied && !has_entries && selected == Selected::Merged {
            return Ok(false);
        }

        let permissions = permissions_of(metadata, self.rules.owner);
        if !metadata.is_symlink() && permissions != usual_permissions(metadata) {
            self.manifest.permissions.insert(inside.to_owned(), permissions);
        }
        if self.rules.is_repository && !is_committed {
            self.manifest.untracked.insert(inside.to_owned());
        }
        Ok(true)
    }

    fn visit_entries(
        &mut self,
        inside: &str,
        directory: &Path,
        may_be_data: bool,
    ) -> Result<bool, Error> {
        let names =
            fs::read_dir(directory).and_then(|all| all.map(|it| Ok(it?.file_name())).collect());
        // A database comes before its log.
        let names: BTreeSet<_> = names.map_err(failed("read", directory))?;
        let mut has_entries = false;
        for name in names {
            let path = directory.join(&name);
            let name = name.to_str().ok_or_else(|| {
                Error::Setting(format!(
                    "the name of {} is not valid UTF-8: rename it",
                    path.display()
                ))
            })?;
            let inside = format!("{inside}/{name}");
            // A database may refuse a directory that is not empty.
            let is_skipped = name == ".git" || may_be_data && is_placeholder(name);
            if is_skipped || self.places.contains_key(&inside) {
                continue;
            }
            let metadata = fs::symlink_metadata(&path).map_err(failed("read", &path))?;
            if self.visit(&inside, &path, &metadata, may_be_data)? {
                self.shipment.entries.insert(inside);
                has_entries = true;
            }
        }
        Ok(has_entries)
    }

    /// Decides about an entry in a directory that a service can write to. Files can be merged, but a database
    /// cannot, and a developer's is not production's.
    fn select_data(
        &mut self,
        inside: &str,
        path: &Path,
        metadata: &Metadata,
    ) -> Result<Selected, Error> {
        let main = COMPANIONS.iter().find_map(|it| inside.strip_suffix(it));
        if main.is_some_and(|it| self.rules.databases.contains(it)) {
            return Ok(Selected::Whole);
        }
        let hash = match examine(path, metadata, self.copied_ms) {
            Ok(Examined::Plain) => return Ok(Selected::Merged),
            Ok(Examined::Copied) => None,
            Ok(Examined::Database(hash)) => Some(hash),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                Question::add(&mut self.questions, Topic::Unreadable, "", describe_place(inside));
                return Ok(Selected::Nothing);
            }
            Err(error) => return Err(failed("read", path)(error)),
        };

        let Request { checkout, given, .. } = self.request;
        let is_named =
            given.get("overwrite").into_iter().flatten().any(|it| checkout.absolute(it) == path);
        match hash.filter(|it| self.databases.get(inside) != Some(it)) {
            Some(hash) if is_named => {
                self.databases.insert(inside.to_owned(), hash);
                self.rules.databases.insert(inside.to_owned());
                return Ok(Selected::Whole);
            }
            Some(_) => {
                Question::add(&mut self.questions, Topic::Database, "", describe_place(inside));
            }
            None => {}
        }
        self.rules.kept.insert(inside.to_owned());
        self.ignored.kept.insert(inside.to_owned());
        Ok(Selected::Nothing)
    }
}

/// How much of an entry is uploaded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Selected {
    Nothing,
    /// Whatever of it is not ignored.
    Merged,
    /// All of it, as a database.
    Whole,
}

/// What an entry is.
enum Examined {
    Plain,
    /// A database that has not changed since a take-over copied it.
    Copied,
    /// Any other database, with a hash of its files.
    Database(String),
}

fn examine(path: &Path, metadata: &Metadata, copied_ms: Option<u64>) -> io::Result<Examined> {
    if !databases::is_database(path, metadata)? {
        return Ok(Examined::Plain);
    }
    let files = databases::files(path)?;
    match files.values().all(|it| Some(changed_ms(it)) <= copied_ms) {
        true => Ok(Examined::Copied),
        false => databases::hash(files.keys()).map(Examined::Database),
    }
}

/// Unlike the time of its contents, this one cannot be set, and a rename changes it too.
fn changed_ms(metadata: &Metadata) -> u64 {
    u64::try_from(metadata.ctime() * 1_000 + metadata.ctime_nsec() / 1_000_000).unwrap_or(0)
}
