//! Reads what a service mounts: its `volumes`, `secrets` and `configs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::error::Located;
use crate::note::{NoteKind, Notes};
use crate::source::{Source, normalize};
use crate::yaml::Node;

/// Mount options that tune Docker Desktop's file sharing, and have no effect on Linux.
const DESKTOP_OPTIONS: [&str; 3] = ["cached", "delegated", "consistent"];

/// What is mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// An absolute path on the host.
    Path(PathBuf),
    /// A named volume, by its key in the Compose file.
    Volume(String),
}

#[derive(Debug)]
pub(crate) struct Mount {
    pub(crate) node: Node,
    pub(crate) origin: Origin,
    pub(crate) target: String,
    options: Vec<String>,
}

impl Mount {
    pub(crate) fn is_writable(&self) -> bool {
        !self.options.iter().any(|option| option == "ro")
    }

    /// Returns the entry of `mounts` that takes the data from `source`.
    pub(crate) fn entry(&self, source: &str) -> String {
        match &self.options[..] {
            [] => format!("{source}:{}", self.target),
            options => format!("{source}:{}:{}", self.target, options.join(",")),
        }
    }
}

/// A named volume.
#[derive(Debug)]
pub(crate) struct Volume {
    /// The name under which Compose has it in the engine.
    pub(crate) engine_name: String,
    /// Whether it is `external` or has a driver's settings, so that the user must create it.
    pub(crate) is_external: bool,
}

/// The top-level `volumes`, `secrets` and `configs`.
pub(crate) struct Declarations<'a> {
    pub(crate) source: &'a Source<'a>,
    volumes: BTreeMap<String, Node>,
    secrets: Node,
    configs: Node,
}

impl<'a> Declarations<'a> {
    pub(crate) fn take(
        root: &mut Node,
        source: &'a Source<'a>,
        notes: &mut Notes,
    ) -> Result<Declarations<'a>, Located> {
        let volumes = root.take_map("volumes")?.into_entries()?;
        for (_, volume) in &volumes {
            let mut rest = volume.clone();
            for key in ["name", "external", "driver", "driver_opts"] {
                rest.take(key);
            }
            notes.leftovers(rest);
        }
        let volumes = volumes.into_iter().collect();
        let secrets = root.take_map("secrets")?;
        Ok(Declarations { source, volumes, secrets, configs: root.take_map("configs")? })
    }

    pub(crate) fn volume(&self, key: &str) -> Volume {
        let get = |name: &str| self.volumes.get(key)?.get(name);
        let has_driver = get("driver").is_some_and(|driver| driver.as_text() != Some("local"));
        let declared = self.volumes.get(key);
        Volume {
            engine_name: self.source.engine_name(key, declared),
            is_external: declared.is_some_and(Node::is_external)
                || has_driver
                || get("driver_opts").is_some(),
        }
    }

    /// Returns the mounts of `service`, and reports those that a definition cannot have.
    pub(crate) fn mounts(
        &self,
        service: &mut Node,
        notes: &mut Notes,
    ) -> Result<Vec<Mount>, Located> {
        let mut mounts = Vec::new();
        for node in last_of_each_target(service.take_list("volumes"), "/", notes) {
            let mount =
                if node.is_map() { self.long(node, notes) } else { self.short(node, notes) };
            mounts.extend(mount?);
        }
        for (key, declared, directory) in
            [("secrets", &self.secrets, "/run/secrets"), ("configs", &self.configs, "/")]
        {
            for node in last_of_each_target(service.take_list(key), directory, notes) {
                mounts.extend(self.file(node, declared, directory, notes)?);
            }
        }
        if let Some(node) = service.take("volumes_from") {
            let why = "is left out, so the container does not have those volumes: list them";
            notes
                .add(NoteKind::NotReplicated, format!("`volumes_from` (line {}) {why}", node.line));
        }
        for mount in &mut mounts {
            mount.options.retain(|it| it != "rw" && !DESKTOP_OPTIONS.contains(&it.as_str()));
        }
        Ok(mounts)
    }

    fn short(&self, node: Node, notes: &mut Notes) -> Result<Option<Mount>, Located> {
        let text = node.text()?;
        let is_drive = |part: &str| matches!(part.as_bytes(), [it] if it.is_ascii_alphabetic());
        let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
            [drive, _, target, ..] if is_drive(drive) && target.starts_with('/') => {
                return Ok(lost(text, "has a Windows path", notes));
            }
            [target] => return Ok(lost(target, "is an anonymous volume", notes)),
            ["", target, ..] => return Ok(lost(target, "has an empty source", notes)),
            [source, target] => (source, target, ""),
            [source, target, options] => (source, target, options),
            _ => return Err(node.expected("a list of SOURCE:TARGET or SOURCE:TARGET:OPTIONS")),
        };
        let origin = match source.starts_with(['.', '/', '~']) {
            true => Origin::Path(self.source.resolve(source)),
            false => Origin::Volume(source.to_owned()),
        };
        let options = options.split_terminator(',').map(str::to_owned).collect();
        Ok(Some(Mount { origin, target: target.to_owned(), options, node }))
    }

    fn long(&self, mut node: Node, notes: &mut Notes) -> Result<Option<Mount>, Located> {
        let target = node.take_text("target")?;
        let target = target.ok_or_else(|| node.expected("a list of mounts with a `target`"))?;
        let mut bind = node.take_map("bind")?;
        let mut volume = node.take_map("volume")?;
        let origin = match (node.take_text("type")?.as_deref(), node.take_text("source")?) {
            (Some("bind"), Some(path)) => Origin::Path(self.source.resolve(&path)),
            (Some("volume") | None, _) if volume.get("subpath").is_some() => {
                return Ok(lost(&target, "has a `subpath`", notes));
            }
            (Some("volume") | None, Some(name)) => Origin::Volume(name),
            (Some("volume" | "bind") | None, None) => {
                return Ok(lost(&target, "is an anonymous volume", notes));
            }
            (Some(kind), _) => {
                notes.left_out(&node, &format!("the {kind} mount at {target} is not supported"));
                return Ok(None);
            }
        };
        let mut options = Vec::new();
        options.extend((node.take_flag("read_only")? == Some(true)).then(|| "ro".to_owned()));
        options.extend(bind.take_text("selinux")?);
        options.extend(bind.take_text("propagation")?);
        options.extend((volume.take_flag("nocopy")? == Some(true)).then(|| "nocopy".to_owned()));
        options.extend(node.take_text("consistency")?);
        // Whether a missing directory is created depends on the engine.
        bind.take("create_host_path");
        for rest in [bind, volume, node.clone()] {
            notes.leftovers(rest);
        }
        Ok(Some(Mount { node, origin, target, options }))
    }

    /// Converts an entry of a service's `secrets` or `configs`, which Compose mounts read-only.
    fn file(
        &self,
        mut node: Node,
        declared: &Node,
        directory: &str,
        notes: &mut Notes,
    ) -> Result<Option<Mount>, Located> {
        let name = node.take_text("source")?.or(node.as_text().map(str::to_owned));
        let name = name.ok_or_else(|| node.expected("a list of names, or have a `source`"))?;
        let target = node.take_text("target")?.unwrap_or(name.clone());
        let target = Path::new(directory).join(target).display().to_string();
        let Some(file) = declared.get(&name).and_then(|it| it.get("file")?.as_text()) else {
            let why =
                format!("`{name}` has no `file`: write it to one, and mount that at {target}");
            notes.left_out(&node, &why);
            return Ok(None);
        };
        if node.is_map() {
            notes.leftovers(node.clone());
        }
        self.source.budget.spend(file.len(), node.line)?;
        let origin = Origin::Path(self.source.resolve(file));
        Ok(Some(Mount { node, origin, target, options: vec!["ro".to_owned()] }))
    }
}

/// Of the entries with one target, Compose keeps the last. A relative target is below `directory`.
fn last_of_each_target(mut entries: Vec<Node>, directory: &str, notes: &mut Notes) -> Vec<Node> {
    let mut targets = BTreeSet::new();
    entries.reverse();
    entries.retain(|node| {
        let Some(target) = target_of(node) else { return true };
        let is_last = targets.insert(normalize(&Path::new(directory).join(target)));
        if !is_last {
            notes.left_out(
                node,
                "a later entry has the same target, and Compose too keeps that one",
            );
        }
        is_last
    });
    entries.reverse();
    entries
}

/// Returns the target of a mount in its short or its long form. By default it is the name.
fn target_of(node: &Node) -> Option<&str> {
    match node.as_text() {
        Some(text) => Some(text.split(':').skip(1).find(|it| it.starts_with('/')).unwrap_or(text)),
        None => node.get("target").or(node.get("source"))?.as_text(),
    }
}

fn lost(mount: &str, why: &str, notes: &mut Notes) -> Option<Mount> {
    let message = format!(
        "{mount} {why} and is not mounted, so its data is lost at every restart: give it a named volume of its own"
    );
    notes.add(NoteKind::NotReplicated, message);
    None
}
