//! The empty directories that an artifact has inside a replicated one, such as `storage/app/public`.
//! Programs expect them, so each start creates those that are missing.

use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use quorate_files::Config;
use quorate_platform::fs::{self, File};

/// Returns where an artifact's directories are kept once links have replaced them.
pub fn directory(artifact: &Path) -> PathBuf {
    artifact.with_extension("placeholders")
}

/// Creates the subdirectories of `kept` in the replicated directories, with their parents' owners.
pub(crate) fn create(kept: &Path, files: &Config) -> io::Result<()> {
    let relative = files.directories.iter().filter(|(name, _)| !name.starts_with('/'));
    let mut left: Vec<_> = relative.map(|(name, path)| (kept.join(name), path.clone())).collect();
    left.retain(|(from, _)| from.is_dir());
    while let Some((from, to)) = left.pop() {
        let parent = to.symlink_metadata()?;
        for entry in from.read_dir()?.take_while(|_| parent.is_dir()) {
            let entry = entry?;
            if !entry.file_type()?.is_dir() {
                continue;
            }
            let path = to.join(entry.file_name());
            if path.symlink_metadata().is_err() {
                fs::create_dir_all(&path)?;
                let created = fs::open_no_follow(File::options().read(true), &path)?;
                if created.metadata()?.is_dir() && created.metadata()?.uid() == 0 {
                    fchown(created, Some(parent.uid()), Some(parent.gid()))?;
                }
            }
            left.push((entry.path(), path));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_directories_are_created_but_not_behind_a_link() {
        let home = tempfile::tempdir().unwrap();
        let at = |path| home.path().join(path);
        for path in ["kept/data/a/b", "kept/data/link/c", "data", "outside"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        std::os::unix::fs::symlink(at("outside"), at("data/link")).unwrap();
        let files = Config { directories: vec![("data".into(), at("data"))], ..Config::default() };
        create(&at("kept"), &files).unwrap();
        assert!(at("data/a/b").is_dir() && !at("outside/c").exists());
    }
}
