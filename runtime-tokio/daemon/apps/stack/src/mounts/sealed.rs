//! Puts a project's confidential files into its secret.

use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_apps::stack::plan::variables::Values;
use serde_json::Value as Json;

use super::Mounts;
use crate::error::{Error, failed};
use crate::model::{literal, take, text};
use crate::project::SEALED;
use crate::rules::{owner_of, permissions_of};
use crate::variables::merge_file;

/// Maximum size of a confidential file, in bytes.
const MAX_SEALED_BYTES: u64 = 256 << 10;

pub(super) fn dotenv_name(place: &str) -> String {
    format!("file-{}", place.replace('/', "-"))
}

impl Mounts<'_> {
    pub(super) fn is_dotenv(&self, place: &str, path: &Path) -> bool {
        let place = format!("{SEALED}{}", dotenv_name(place));
        let is_stored =
            self.earlier.project.as_ref().is_some_and(|it| it.sealed.contains_key(&place));
        place.ends_with(".env") && (path.is_file() || is_stored && !path.exists())
    }

    pub(super) fn secret_or_config(
        &mut self,
        kind: &str,
        name: &str,
        declared: &mut Json,
    ) -> Result<(), Error> {
        if declared["external"] == true {
            return Ok(());
        }
        take(declared, "name");
        let own = format!("{kind}-{name}");
        let file = declared.get("file").map(|it| PathBuf::from(text(it)));
        let place = match (take(declared, "environment"), file) {
            (Some(variable), _) => {
                take(declared, "content");
                self.seal_variable(&own, text(&variable))?
            }
            (None, Some(path)) => match self.beside(&path).filter(|_| kind == "configs") {
                Some((place, shown)) => {
                    if self
                        .earlier
                        .project
                        .as_ref()
                        .is_none_or(|it| !it.places.contains_key(&place))
                    {
                        path.metadata().map_err(failed("read", &path))?;
                    }
                    self.add_beside(place.clone(), shown, false);
                    place
                }
                None => self.seal_file(&own, &path)?,
            },
            (None, None) => return Ok(()),
        };
        declared["file"] = literal(&format!("./{place}"));
        Ok(())
    }

    fn seal_variable(&mut self, name: &str, variable: String) -> Result<String, Error> {
        let value = self.project.templates.values().remove(&variable).ok_or_else(|| {
            Error::Setting(format!(
                "a secret or a config needs the variable {variable}: set it in `.env` or in the environment"
            ))
        })?;
        let place = format!("{SEALED}{name}");
        self.project.sealed.insert(place.clone(), BASE64_STANDARD.encode(value));
        self.project.templates.sealed.insert(place.clone(), variable);
        Ok(place)
    }

    /// Such a file is seldom in a repository, so it is merged like a file of variables: a checkout that does not
    /// have it, or has not changed it, gets the stored one.
    pub(super) fn seal_file(&mut self, name: &str, path: &Path) -> Result<String, Error> {
        let place = format!("{SEALED}{name}");
        let checkout = &self.reading.checkout;
        let file = checkout.name_of(path);
        let stored = self.earlier.project.as_ref().filter(|it| it.sealed.contains_key(&place));
        self.sealed_files.insert(file.clone());

        let versions = &mut self.project.sealed_versions;
        if let Some(stored) = stored {
            // They may have come from another path, or from 0.3.0.
            versions
                .files
                .entry(file.clone())
                .or_insert_with(|| version_of(&stored.sealed[&place]));
        }
        let mut own = None;
        if stored.is_none() || path.exists() {
            let contents = read(path)?;
            merge_file(versions, checkout, self.given, &file, version_of(&contents))?;
            own = Some(contents).filter(|it| versions.files[&file] == version_of(it));
        }

        if let Some(stored) = stored.filter(|_| own.is_none()) {
            self.project.sealed.insert(place.clone(), stored.sealed[&place].clone());
            let permissions = stored.sealed_permissions.get(&place);
            self.project.sealed_permissions.extend(permissions.map(|it| (place.clone(), *it)));
            return Ok(place);
        }
        self.project.sealed.insert(place.clone(), own.map_or_else(|| read(path), Ok)?);

        let metadata = path.metadata().map_err(failed("read", path))?;
        let permissions = permissions_of(&metadata, owner_of(&checkout.directory)?);
        // One that all may read needs no owner.
        if permissions.mode & 0o115 != 0o004 {
            self.project.sealed_permissions.insert(place.clone(), permissions);
        }
        Ok(place)
    }
}

/// Returns a confidential file in Base64.
fn read(path: &Path) -> Result<String, Error> {
    if path.metadata().map_err(failed("read", path))?.len() > MAX_SEALED_BYTES {
        return Err(Error::Setting(format!(
            "{} has more than {MAX_SEALED_BYTES} bytes, which is too much for a secret: mount it",
            path.display()
        )));
    }
    Ok(BASE64_STANDARD.encode(fs::read(path).map_err(failed("read", path))?))
}

/// Returns a file's hash as its only value.
fn version_of(contents: &str) -> Values {
    [("its contents".to_owned(), blake3::hash(contents.as_bytes()).to_string())].into()
}
