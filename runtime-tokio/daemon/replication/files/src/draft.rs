//! Creates a file archive.
//!
//! A new archive can be given the contents of the files before it is replicated. They are then written
//! once, and not through a WAL and each replica's log. It has no entries yet: the first start reads
//! the directories as always, and finds their chunks stored.

use std::path::PathBuf;

use quorate_platform::fs;
use quorate_replication::files::Tree;
use quorate_replication::files::capture::{Scope, Tracker};

use crate::archive::Archive;
use crate::config::{Config, Progress};
use crate::error::{Error, failed};
use crate::source::{Local, Source};

/// Creates an empty archive. If this node has files, no other starts the program without them.
///
/// # Errors
///
/// Fails if the archive cannot be written.
pub fn create_archive(config: &Config) -> Result<(), String> {
    Ok(Draft::empty(config)?.install(config)?)
}

/// An archive under a temporary name. Dropping it deletes the file.
#[derive(Debug)]
pub struct Draft {
    path: PathBuf,
    /// Locked, because a cancelled draft may still be writing.
    file: fs::File,
}

impl Drop for Draft {
    fn drop(&mut self) {
        // It is gone if it was installed.
        let _ = fs::remove_file(&self.path);
    }
}

impl Draft {
    fn empty(config: &Config) -> Result<Draft, Error> {
        let path = config.archive.with_added_extension("restoring-new");
        let create = || -> std::io::Result<fs::File> {
            let file = fs::open_with(fs::File::options().write(true).create(true), &path)?;
            file.try_lock()?;
            file.set_len(0).map(|()| file)
        };
        let file = create().map_err(failed("create", &path))?;
        Ok(Draft { path, file })
    }

    /// Stores the chunks of the files that this node has.
    ///
    /// # Errors
    ///
    /// Fails if `progress` does, if a file cannot be read, or if the archive cannot be written.
    pub fn filled(config: &Config, progress: Progress<'_>) -> Result<Draft, Error> {
        let draft = Draft::empty(config)?;
        let mut existing = config.clone();
        existing.directories.retain(|(_, path)| path.exists());
        let mut local = Local::open(&existing)?;
        let mut tracker = Tracker::new(local.roots.iter().map(|it| it.key.clone()).collect());
        let mut archive = Archive::open_draft(&draft.path)?;
        let mut source =
            Source { local: &mut local, archive: Some(&mut archive), tree: None, progress };
        tracker.capture(&mut source, &Tree::new(), Scope::All)?;
        archive.commit(0).map(|()| draft)
    }

    /// Gives the archive its name.
    ///
    /// # Errors
    ///
    /// Fails if the archive cannot be written.
    pub fn install(self, config: &Config) -> Result<(), Error> {
        let path = &config.archive;
        let failed = failed("create", path);
        Archive::open(&self.path)?.set_importer(config.has_files().then_some(&config.node))?;
        self.file.sync_all().and_then(|()| fs::rename(&self.path, path)).map_err(failed)?;
        path.parent().map_or(Ok(()), |it| fs::open(it)?.sync_all()).map_err(failed)
    }
}
