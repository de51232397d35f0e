//! Tests that a location can be written, read, listed and deleted from.

use crate::backend::Backend;
use crate::error::Error;
use crate::location::Location;
use crate::{blocking, nonce};

const PROBES: &str = "probes";

/// An object that one machine has written, so that others can confirm that they see the same location.
#[derive(Debug)]
pub struct Probe {
    backend: Backend,
    name: String,
}

impl Probe {
    /// Writes a new object, and reads it back.
    ///
    /// # Errors
    ///
    /// Fails if the location refuses, or does not keep the object.
    pub async fn write(location: &Location) -> Result<Probe, Error> {
        let backend = Backend::open_briefly(location).await?;
        if let Location::Folder(folder) = location {
            let directory = folder.join(PROBES);
            blocking(move || match std::fs::create_dir(&directory) {
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
                created => created.map_err(Error::at(&directory)),
            })
            .await?;
        }

        let probe = Probe { backend, name: nonce() };
        probe.backend.put(&path(&probe.name), probe.name.clone().into_bytes()).await?;
        let is_listed = probe.backend.list(PROBES).await?.iter().any(|it| it.name == probe.name);
        if is_listed && probe.sees(&probe.name).await? {
            return Ok(probe);
        }
        Err(Error::Storage(format!("{location} does not return what was just written to it")))
    }

    /// Returns the name by which other machines find it.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether this machine sees the probe `name` at the same location.
    ///
    /// # Errors
    ///
    /// Fails if the location cannot be read.
    pub async fn sees(&self, name: &str) -> Result<bool, Error> {
        if !name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(false);
        }
        Ok(self.backend.get(&path(name)).await?.is_some_and(|it| it == name.as_bytes()))
    }

    /// Deletes the object.
    ///
    /// # Errors
    ///
    /// Fails if the location refuses, or keeps it.
    pub async fn delete(self) -> Result<(), Error> {
        self.backend.delete(&path(&self.name)).await?;
        if self.sees(&self.name).await? {
            return Err(Error::Storage("the location keeps an object that was deleted".into()));
        }
        Ok(())
    }
}

fn path(name: &str) -> String {
    format!("{PROBES}/{name}")
}
