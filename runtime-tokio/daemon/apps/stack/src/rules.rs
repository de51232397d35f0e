//! What a node needs to merge a version's files, besides their contents.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use quorate_apps::stack::delivery::{COMPANIONS, Permissions};
use quorate_apps::stack::path::{ancestors, is_within};
use serde::{Deserialize, Serialize};

use crate::error::{Error, failed};

/// The path in an artifact of the list of its files' owners and modes.
pub const MANIFEST: &str = ".quorate/manifest";
/// The file with the patterns of the paths that deploys leave alone.
const IGNORE_FILE: &str = ".quorateignore";

/// How a version's files are merged into the volume. Paths are those in the volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rules {
    /// Identifies the directory from which it was deployed.
    pub(crate) checkout: String,
    /// The owner of that directory.
    pub owner: (u32, u32),
    pub(crate) is_repository: bool,
    /// The contents of `.quorateignore`.
    pub(crate) ignored: String,
    pub(crate) kept: BTreeSet<String>,
    pub(crate) overwritten: BTreeSet<String>,
    /// The databases that it uploads.
    pub(crate) databases: BTreeSet<String>,
    /// The owners and modes of a version without a manifest.
    pub(crate) permissions: BTreeMap<String, Permissions>,
}

/// What an artifact does not record of its files. It may be too large for the project's secret.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// Those that differ from the usual ones.
    pub(crate) permissions: BTreeMap<String, Permissions>,
    /// The entries that are not committed to the repository.
    pub(crate) untracked: BTreeSet<String>,
}

/// The paths that deploys leave alone.
#[derive(Debug)]
pub(crate) struct Ignored {
    patterns: Gitignore,
    pub(crate) kept: BTreeSet<String>,
}

impl Ignored {
    pub(crate) fn of(rules: &Rules) -> Result<Ignored, Error> {
        let wrong = |line: usize, why| Error::Setting(format!("{IGNORE_FILE}:{line}: {why}"));
        let mut builder = GitignoreBuilder::new(".");
        for (index, line) in rules.ignored.lines().chain([IGNORE_FILE]).enumerate() {
            builder.add_line(None, line).map_err(|why| wrong(index + 1, why))?;
        }
        Ok(Ignored {
            patterns: builder.build().map_err(|why| wrong(1, why))?,
            kept: rules.kept.clone(),
        })
    }

    pub(crate) fn has(&self, path: &str, is_directory: bool) -> bool {
        // A database's log is worthless without it, and harmful beside another.
        let main = COMPANIONS.iter().find_map(|it| path.strip_suffix(it)).unwrap_or(path);
        let matches = |inside: &str| {
            let mut all = ancestors(inside).map(|it| (it, true)).chain([(inside, is_directory)]);
            all.any(|(it, is_directory)| self.patterns.matched(it, is_directory).is_ignore())
        };
        self.kept.iter().any(|it| is_within(path, it) || main == it)
            || [path, main].iter().filter_map(|it| it.strip_prefix("project/")).any(matches)
    }
}

pub(crate) fn owner_of(path: &Path) -> Result<(u32, u32), Error> {
    path.metadata().map(|it| (it.uid(), it.gid())).map_err(failed("read", path))
}

/// `usual` is the owner of the checkout, who differs from one machine to the next.
pub(crate) fn permissions_of(metadata: &Metadata, usual: (u32, u32)) -> Permissions {
    let owner = Some((metadata.uid(), metadata.gid())).filter(|it| *it != usual);
    // A program that runs as its owner would do so on the node too.
    let kept = if metadata.is_dir() { 0o3777 } else { 0o777 };
    Permissions { owner, mode: metadata.mode() & kept }
}

/// Returns the permissions of an entry that the manifest does not list.
pub(crate) fn usual_permissions(metadata: &Metadata) -> Permissions {
    Permissions { owner: None, mode: if metadata.mode() & 0o111 == 0 { 0o644 } else { 0o755 } }
}
