//! Finds out whether the dynamic loader would find a program's shared libraries.
//!
//! Every standby asks every few seconds, and starting the loader from a large node takes
//! milliseconds. So a success is cached until one of the files behind it changes.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use quorate_platform::fs;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use crate::executable::system_loader;

pub const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";
/// The loader's index of the installed libraries.
const LOADER_CACHE: &str = "/etc/ld.so.cache";
/// Time after which the loader is killed. A library may be on a network disk that hangs.
const LOADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which a success is forgotten. A new library may have come to hide a listed one.
const MAX_AGE: Duration = Duration::from_secs(600);

/// A program, with everything else that decides which libraries it gets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Loadable {
    pub path: PathBuf,
    /// Its working directory.
    pub directory: PathBuf,
    /// The value of `LD_LIBRARY_PATH`.
    pub search: String,
    /// The user and group ids, if the definition has a `user`.
    pub user: Option<(u32, u32)>,
}

/// A file's inode and the time of its last change, or `None` if it cannot be read.
type Stamp = Option<(u64, i64, i64)>;

#[derive(Debug)]
struct Success {
    at: Instant,
    files: Arc<[(PathBuf, Stamp)]>,
}

/// The programs of a node that were loadable. Clones share them, and run one loader at a time.
#[derive(Clone, Debug, Default)]
pub struct Libraries(Arc<Mutex<BTreeMap<Loadable, Success>>>);

impl Libraries {
    /// Returns the loader's error about a missing library of `program`.
    pub async fn missing(&self, program: Loadable) -> io::Result<Option<String>> {
        let mut successes = self.0.lock().await;
        successes.retain(|_, success| success.at.elapsed() < MAX_AGE);
        if let Some(files) = successes.get(&program).map(|success| Arc::clone(&success.files)) {
            // A disk that hangs must not hold up the other programs.
            drop(successes);
            let compare = move || files.iter().all(|(path, before)| stamp(path) == *before);
            if spawn_blocking(compare).await? {
                return Ok(None);
            }
            successes = self.0.lock().await;
            successes.remove(&program);
        }
        let Ok(listed) = timeout(LOADER_TIMEOUT, list(&program)).await else {
            return Ok(Some("a library cannot be read in time".to_owned()));
        };
        match listed? {
            Listing::Missing(complaint) => Ok(Some(complaint)),
            Listing::Found(files) => {
                successes.insert(program, Success { at: Instant::now(), files });
                Ok(None)
            }
        }
    }
}

enum Listing {
    Found(Arc<[(PathBuf, Stamp)]>),
    Missing(String),
}

fn stamp(path: &Path) -> Stamp {
    fs::metadata(path).ok().map(|it| (it.ino(), it.ctime(), it.ctime_nsec()))
}

/// Runs the system's dynamic loader, as `ldd` does.
async fn list(program: &Loadable) -> io::Result<Listing> {
    let path = program.path.clone();
    let read = move || io::Result::Ok((system_loader(&path)?, fs::canonicalize(&path)?));
    let (loader, path) = spawn_blocking(read).await??;
    let mut files = vec![program.path.clone(), LOADER_CACHE.into()];
    if let Some(loader) = loader {
        let mut command = Command::new(loader);
        command.arg("--list").arg(&path).env_clear().kill_on_drop(true);
        command.env(LIBRARY_PATH, &program.search).current_dir(&program.directory);
        if let Some((uid, gid)) = program.user {
            command.uid(uid).gid(gid);
        }
        let output = command.output().await?;
        if let Some(complaint) = complaint(&path, &output) {
            return Ok(Listing::Missing(complaint));
        }
        // Each line is `NAME => PATH (ADDRESS)`.
        let listed = String::from_utf8_lossy(&output.stdout);
        let paths = listed.lines().filter_map(|it| it.split_once(" => ")?.1.rsplit_once(" ("));
        files.extend(paths.map(|(path, _)| program.directory.join(path)));
    }
    let stamp_all = move || files.iter().map(|path| (path.clone(), stamp(path))).collect();
    Ok(Listing::Found(spawn_blocking(stamp_all).await?))
}

fn complaint(program: &Path, output: &Output) -> Option<String> {
    let prefix = format!("{}: ", program.display());
    let complaints = String::from_utf8_lossy(&output.stderr);
    let complaints = complaints.lines().map(|it| it.trim_start_matches(&prefix));
    // The user gets access to the application's directory only when the program starts.
    let mut complaints = complaints.filter(|it| !it.contains("Permission denied"));
    // glibc exits with 0 if only a library's version is too old.
    complaints.find(|it| !output.status.success() || it.contains("not found")).map(str::to_owned)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_library_that_is_removed_after_a_success_is_missed() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("program");
        let mut binary = fs::read("/bin/sh").unwrap();
        let at = binary.windows(8).position(|it| it == b"libc.so.").unwrap();
        binary[at + 3] = b'x';
        fs::write(&path, binary).unwrap();
        let program =
            Loadable { path, directory: home.path().into(), search: ".".into(), user: None };
        let libraries = Libraries::default();
        let missing = async || libraries.missing(program.clone()).await.unwrap();
        assert!(missing().await.unwrap().contains("libx.so."));

        let maps = fs::read_to_string("/proc/self/maps").unwrap();
        let libc = maps.split_whitespace().find(|it| it.ends_with("/libc.so.6")).unwrap();
        let link = home.path().join("libx.so.6");
        std::os::unix::fs::symlink(libc, &link).unwrap();
        assert_eq!([missing().await, missing().await], [None, None]);
        fs::remove_file(link).unwrap();
        assert!(missing().await.unwrap().contains("libx.so."));
    }
}
