//! Scrubs the small files of a data directory.
//!
//! Those that no other node has get a spare copy with a checksum, in `DATA/spare`. Their own formats
//! stay as earlier versions read them. Every writer replaces such a file with a new one, so contents
//! that change within the same file have no recorded cause, and are damage.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

use quorate_machine::NodeId;
use quorate_mirror::tokens::Tokens;
use quorate_store::keys::KnownKey;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::step::{Owner, Step, blocking};
use crate::disk::damage::{self, Finding, Repair};
use crate::disk::files;
use crate::keys::spare;
use crate::mirror::Maintenance;
use crate::node::data_dir::sources::{self, Sources};
use crate::node::data_dir::{self, secondary};

const SPARES: &str = "spare";

/// A small file that has a spare copy.
struct Guarded {
    path: &'static str,
    is_valid: fn(&[u8]) -> bool,
    /// Whether an operator may have a reason to delete it.
    is_optional: bool,
}

const GUARDED: [Guarded; 5] = [
    Guarded { path: "backup.json", is_valid: is_json, is_optional: false },
    Guarded { path: "services.json", is_valid: is_json, is_optional: false },
    Guarded {
        path: "etcd-revision",
        is_valid: |bytes| str::from_utf8(bytes).is_ok_and(|it| it.trim().parse::<u64>().is_ok()),
        is_optional: true,
    },
    Guarded {
        path: "peer-keys",
        is_valid: |bytes| {
            matches!(postcard::take_from_bytes::<BTreeMap<NodeId, KnownKey>>(bytes), Ok((_, [])))
        },
        is_optional: false,
    },
    Guarded {
        path: "reception/tokens",
        is_valid: |bytes| matches!(postcard::take_from_bytes::<Tokens>(bytes), Ok((_, []))),
        is_optional: false,
    },
];

fn is_json(bytes: &[u8]) -> bool {
    matches!(bytes.trim_ascii(), [b'{', .., b'}'] | [b'[', .., b']'])
}

/// A file's contents, and what tells it from a later file at the same path.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Version {
    identity: (u64, u128),
    bytes: Vec<u8>,
}

impl Version {
    fn read(path: &Path) -> io::Result<Version> {
        let (mut file, mut bytes) = (File::open(path)?, Vec::new());
        let found = file.metadata()?;
        // Inode numbers are reused.
        let born = found.created().or_else(|_| found.modified())?;
        let born = born.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        file.read_to_end(&mut bytes)?;
        Ok(Version { identity: (found.ino(), born), bytes })
    }
}

/// Restores the small files in the data directory `home` that are damaged, and updates the spare
/// copies of the others. The caller must have the directory open.
pub fn guard_state_files(home: &Path) {
    for file in &GUARDED {
        if let Err(error) = guard(home, file) {
            warn!(file = file.path, %error, "cannot compare a file with its spare copy");
        }
    }
}

/// Does the same for the key file of the node that runs on `home`.
pub fn guard_key(home: &Path) {
    if let Err(error) = spare::reconcile(home, true, true) {
        warn!(%error, "cannot compare the key file with its spare copy");
    }
}

fn guard(home: &Path, file: &Guarded) -> io::Result<()> {
    let (path, spares) = (home.join(file.path), home.join(SPARES));
    let spare_path = spares.join(file.path.replace('/', "_"));
    let spare = fs::read(&spare_path).ok().and_then(|bytes| files::checked::<Version>(&bytes));
    let save = |version: &Version| {
        DirBuilder::new().recursive(true).mode(0o700).create(&spares)?;
        damage::clear_obstacle(&spare_path)?;
        files::replace(&spare_path, |_| Ok(files::with_checksum(version)))
    };
    let is_new = |found: &Version| spare.as_ref().is_none_or(|it| it.identity != found.identity);
    let problem = match Version::read(&path) {
        Ok(found) if spare.as_ref() == Some(&found) => return Ok(()),
        Ok(found) if is_new(&found) && (file.is_valid)(&found.bytes) => return save(&found),
        Ok(_) => "it differs from what the node has written".to_owned(),
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            match damage::is_unreadable(&error) {
                true => format!("it is unreadable: {error}"),
                false => return Err(error),
            }
        }
        Err(_) if file.is_optional || !path.parent().is_some_and(Path::is_dir) => {
            return files::remove(&spare_path);
        }
        Err(_) => "it was deleted".to_owned(),
    };
    let Some(spare) = spare else { return Ok(()) };
    damage::preserve(&path)?;
    files::replace(&path, |_| Ok(spare.bytes))?;
    Finding::new(&path, &problem, Repair::Done, "restored from its spare copy").report();
    save(&Version::read(&path)?)
}

/// Verifies the small files of the store in `dir`.
pub(super) async fn step(dir: &Path, owner: &Owner) -> io::Result<Step> {
    let node = match owner {
        Owner::Main(node) | Owner::Secondary(node, _) => node,
        Owner::Mirrored { mirror, store, .. } => {
            mirror.maintain(*store, Maintenance::VerifyFiles).await;
            return Ok(Step::default());
        }
        _ => return Ok(Step::default()),
    };
    let mut findings = Vec::new();
    let mut rewritten = |name: &str| {
        let problem = "it is missing, or is not what the node has written";
        findings.push(Finding::new(&dir.join(name), problem, Repair::Done, "written again"));
    };
    if renew_instance(dir, owner).await? {
        rewritten(data_dir::INSTANCE_FILE);
    }
    let now = node.query(Sources::of).await.map_err(io::Error::other)?;
    let (folder, is_main) = (dir.to_owned(), matches!(owner, Owner::Main(_)));
    let verify = move || {
        if is_main {
            guard_key(&folder);
            guard_state_files(&folder);
        } else {
            secondary::link_key(&folder).map_err(io::Error::other)?;
        }
        if now.is_none() || Sources::read(&folder).is_some() {
            return Ok(false);
        }
        // One that is missing may only be about to be written.
        let existed = folder.join(sources::FILE).symlink_metadata().is_ok();
        Sources::save(now.as_ref(), &folder).map(|()| existed)
    };
    if blocking(verify).await? {
        rewritten(sources::FILE);
    }
    Ok(Step { findings, ..Step::default() })
}

/// Writes the `instance` file of an open store again if it would make the store look like a copy.
/// Returns whether it did.
pub(super) async fn renew_instance(dir: &Path, owner: &Owner) -> io::Result<bool> {
    let Some(node) = owner.node() else { return Ok(false) };
    let is_whole = !node.is_recovering().await.map_err(io::Error::other)?;
    let (dir, probe) = (dir.to_owned(), node.probe().cloned());
    blocking(move || match probe.is_some_and(|probe| probe.is_in_place()) {
        true => data_dir::renew_instance(&dir, is_whole).map_err(io::Error::other),
        false => Ok(false),
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_is_accepted_and_a_changed_one_is_restored() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("services.json");
        let guarded = || {
            guard_state_files(home.path());
            fs::read_to_string(&path).unwrap()
        };
        for text in ["[1]", "[2]"] {
            files::replace(&path, |_| Ok(text.into())).unwrap();
            assert_eq!(guarded(), text);
        }
        assert_eq!(damage::take_reports(home.path()), []);
        fs::write(&path, "[3]").unwrap();
        assert_eq!(guarded(), "[2]");
        fs::remove_file(&path).unwrap();
        assert_eq!(guarded(), "[2]");
        files::replace(&path, |_| Ok(b"[4".to_vec())).unwrap();
        assert_eq!(guarded(), "[2]");
        assert_eq!(damage::take_reports(home.path()).len(), 3);
    }
}
