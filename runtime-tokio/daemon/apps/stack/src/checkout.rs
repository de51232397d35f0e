//! The directory from which a project is deployed, and its repository.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_apps::stack::{DIRECTORIES, Stack};

/// A project's directory.
#[derive(Clone, Debug)]
pub struct Checkout {
    /// Its absolute path, without links.
    pub directory: PathBuf,
    /// The files that git tracks, if any is in that directory.
    tracked: Option<BTreeSet<PathBuf>>,
    /// Those of them whose contents differ from the last commit.
    modified: BTreeSet<PathBuf>,
}

impl Checkout {
    /// Asks git about a directory.
    #[must_use]
    pub fn new(directory: PathBuf) -> Checkout {
        let top = line(&directory, &["rev-parse", "--show-toplevel"]).map(PathBuf::from);
        let list = |words: &[&str]| {
            let top = top.as_ref()?;
            let names = git(top, words)?;
            let names = names.split(|byte| *byte == 0).filter(|it| !it.is_empty());
            Some(names.map(|it| top.join(OsStr::from_bytes(it))).collect())
        };
        let tracked = list(&["ls-files", "-z", "--recurse-submodules"]);
        let modified =
            list(&["-c", "core.fileMode=false", "diff", "--name-only", "-z", "HEAD", "--"]);
        let this = Checkout { directory, tracked, modified: modified.unwrap_or_default() };
        if this.tracks(&this.directory) { this } else { Checkout { tracked: None, ..this } }
    }

    #[cfg(test)]
    pub(crate) fn without_repository(directory: PathBuf) -> Checkout {
        Checkout { directory, tracked: None, modified: BTreeSet::new() }
    }

    pub(crate) fn is_repository(&self) -> bool {
        self.tracked.is_some()
    }

    /// Returns whether every clone has a file, or a directory.
    pub(crate) fn tracks(&self, path: &Path) -> bool {
        let next = self.tracked.as_ref().and_then(|all| all.range(path.to_owned()..).next());
        next.is_some_and(|it| it.starts_with(path))
    }

    /// Returns whether every clone of its last commit has the same file.
    pub(crate) fn has_committed(&self, path: &Path) -> bool {
        self.tracks(path) && !self.modified.contains(path)
    }

    /// Returns what identifies the directory's path, which may be long, and has a user's name.
    #[must_use]
    pub fn path_id(&self) -> String {
        fingerprint(self.directory.as_os_str().as_bytes())
    }

    /// Returns what identifies this very directory. A fresh clone at the same path, or on another machine, has
    /// none of its uncommitted files.
    #[must_use]
    pub fn id(&self) -> String {
        let origin = self.directory.metadata().ok().map(|it| (it.ino(), it.created().ok()));
        let since_epoch =
            |it: SystemTime| it.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let (inode, created_ns) =
            origin.map_or_default(|(inode, at)| (inode, at.map_or(0, since_epoch)));
        fingerprint(format!("{} {inode} {created_ns}", self.path_id()).as_bytes())
    }

    /// Returns the IDs that identify the repository across clones. There are several, because a shallow
    /// clone has no root commit, and the original repository has no `origin` remote.
    #[must_use]
    pub fn repository_ids(&self) -> Vec<String> {
        self.root_and_origin().into_iter().flatten().collect()
    }

    /// Returns the IDs of the repository's root commit and of its `origin` remote.
    fn root_and_origin(&self) -> [Option<String>; 2] {
        let ask = |words: &[&str]| line(&self.directory, words).filter(|_| self.is_repository());
        let inside = ask(&["rev-parse", "--show-prefix"]).unwrap_or_default();
        // The host, the user and the protocol depend on who has cloned it.
        let origin = ask(&["config", "remote.origin.url"]).map(|url| {
            let url = url.trim_end_matches('/').trim_end_matches(".git");
            url.rsplit(['/', ':']).take(2).collect::<Vec<_>>().join("/")
        });
        let ids = [ask(&["rev-list", "--max-parents=0", "HEAD"]), origin];
        ids.map(|id| id.map(|it| fingerprint(format!("{it}\n{inside}").as_bytes())))
    }

    /// Returns whether a stack was deployed from this directory, or from another clone of its repository.
    #[must_use]
    pub fn has_deployed(&self, stack: &Stack) -> bool {
        stack.options.get(DIRECTORIES).is_some_and(|known| {
            known.contains(&self.path_id())
                || self.repository_ids().iter().any(|it| known.contains(it))
        })
    }

    /// Like [`has_deployed`](Self::has_deployed), for a command that has no project's name to compare. Projects from
    /// one template share their root commit, and a path may be reused, so neither is enough by itself.
    #[must_use]
    pub fn identifies(&self, stack: &Stack) -> bool {
        let known = stack.options.get(DIRECTORIES).map_or_default(Vec::as_slice);
        let [root, origin] = self.root_and_origin();
        is_identified(known, &self.path_id(), root.as_ref(), origin.as_ref())
    }

    /// Returns the absolute form of a path as a Compose file would give it.
    pub(crate) fn absolute(&self, path: impl AsRef<Path>) -> PathBuf {
        let mut result = PathBuf::new();
        for part in self.directory.join(path).components() {
            match part {
                Component::ParentDir => drop(result.pop()),
                part => result.push(part),
            }
        }
        result
    }

    /// Returns the place of an absolute path that is at most `levels` above the directory, and that path
    /// relative to the Compose file.
    pub(crate) fn place(&self, path: &Path, levels: usize) -> Option<(String, String)> {
        let mut ancestors = self.directory.ancestors().enumerate().filter(|(up, _)| *up <= levels);
        let (up, below) = ancestors.find_map(|(up, it)| Some((up, path.strip_prefix(it).ok()?)))?;
        let top = if up == 0 { "project".to_owned() } else { format!("parent-{up}") };
        let start = if up == 0 { "./".to_owned() } else { "../".repeat(up) };
        let below = below.to_string_lossy();
        let place = format!("{top}/{below}").trim_end_matches('/').to_owned();
        Some((place, start + &below))
    }

    /// Returns the name by which every checkout knows a file.
    pub(crate) fn name_of(&self, path: impl AsRef<Path>) -> String {
        let path = self.absolute(path);
        path.strip_prefix(&self.directory).unwrap_or(&path).to_string_lossy().into_owned()
    }
}

fn is_identified(
    known: &[String],
    path: &str,
    root: Option<&String>,
    origin: Option<&String>,
) -> bool {
    match origin {
        Some(origin) => known.contains(origin),
        None => known.iter().any(|it| it == path) && root.is_none_or(|root| known.contains(root)),
    }
}

fn fingerprint(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..12].to_owned()
}

/// Returns `None` without git or a repository, neither of which a deploy needs.
fn git(directory: &Path, words: &[&str]) -> Option<Vec<u8>> {
    let mut command = Command::new("git");
    command.arg("--no-optional-locks").args(words).current_dir(directory).stdin(Stdio::null());
    command.output().ok().filter(|it| it.status.success()).map(|it| it.stdout)
}

fn line(directory: &Path, words: &[&str]) -> Option<String> {
    Some(String::from_utf8(git(directory, words)?).ok()?.trim_end_matches('\n').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_project_from_the_same_template_or_path_is_not_identified() {
        let known = ["path", "root", "origin"].map(str::to_owned);
        for (path, root, origin, expected) in [
            ("other", "root", Some("origin"), true),
            ("path", "root", None, true),
            ("other", "root", Some("other"), false),
            ("other", "root", None, false),
            ("path", "root", Some("other"), false),
            ("path", "other", None, false),
        ] {
            let (root, origin) = (root.to_owned(), origin.map(str::to_owned));
            let found = is_identified(&known, path, Some(&root), origin.as_ref());
            assert_eq!(found, expected, "{path} {root} {origin:?}");
        }
    }
}
