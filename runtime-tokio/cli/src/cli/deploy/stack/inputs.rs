//! The files and profiles from which Compose reads a project. A later deploy uses the same ones, so that it
//! does not replace production's `--env-file` with a developer's `.env`.

use std::path::{Path, PathBuf};

use quorate_control::protocol::Failure;
use quorate_stack::{Files, Options};

use crate::cli::app::volume::absolute;
use crate::cli::output::note;

const FILES: &str = "files";
const ENV_FILES: &str = "env-file";
const PROFILES: &str = "profile";

/// The values by their keys among a stack's options. Paths are relative to the project's directory if they are in it.
pub(super) struct Inputs(Options);

impl Inputs {
    pub(super) fn given(
        directory: &Path,
        paths: &[PathBuf],
        env_files: &[PathBuf],
        profiles: &[String],
    ) -> Result<Inputs, Failure> {
        let relative = |path: &PathBuf| {
            if path.as_os_str().is_empty() {
                return Ok(String::new());
            }
            let path = PathBuf::from(absolute(path.clone())?);
            let parent = path.parent().and_then(|it| it.canonicalize().ok());
            let path = parent
                .zip(path.file_name())
                .map_or(path.clone(), |(parent, name)| parent.join(name));
            Ok::<_, Failure>(
                path.strip_prefix(directory).unwrap_or(&path).to_string_lossy().into_owned(),
            )
        };
        let files =
            paths.iter().filter(|it| !it.is_dir()).map(relative).collect::<Result<_, _>>()?;
        let env_files = env_files.iter().map(relative).collect::<Result<_, _>>()?;
        let all = [(FILES, files), (ENV_FILES, env_files), (PROFILES, profiles.to_vec())];
        Ok(Inputs(all.into_iter().map(|(key, values)| (key.to_owned(), values)).collect()))
    }

    /// Takes what the command has not given from the last deploy.
    pub(super) fn recall(&mut self, earlier: &Options) {
        for (key, values) in self.0.iter_mut().filter(|(_, values)| values.is_empty()) {
            if let Some(last) = earlier.get(key) {
                note(&format!("as in the last deploy, {key}: {}", last.join(", ")));
                values.clone_from(last);
            }
        }
    }

    /// Fails if one of the Compose files is missing. The cluster does not store them.
    pub(super) fn check_files(&self, directory: &Path) -> Result<(), Failure> {
        match self.values(FILES).find(|it| !directory.join(it).exists()) {
            None => Ok(()),
            Some(file) => Err(Failure::usage(format!(
                "the last deploy used {file}, which is missing here: copy or commit it. To deploy without its \
                 settings, give the other Compose files as arguments"
            ))),
        }
    }

    /// An empty value has only withdrawn the earlier ones.
    fn values(&self, key: &str) -> impl Iterator<Item = &String> {
        self.0[key].iter().filter(|it| !it.is_empty())
    }

    pub(super) fn remember(&self, options: &mut Options) {
        for key in self.0.keys() {
            options.insert(key.clone(), self.values(key).cloned().collect());
        }
        options.retain(|_, values| !values.is_empty());
    }

    pub(super) fn apply(&self, files: &mut Files) {
        let directory = &files.checkout.directory;
        files.files = self.values(FILES).map(|it| directory.join(it)).collect();
        files.env_files = self.values(ENV_FILES).map(|it| directory.join(it)).collect();
        files.profiles = self.values(PROFILES).cloned().collect();
    }
}
