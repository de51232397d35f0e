//! What a definition says about the commands beside its program: [jobs](crate::jobs) and the
//! [release command](crate::release).

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::definition::{Definition, MAX_LISTED};
use crate::record::encode;
use crate::release::OUTPUT_NAME;
use crate::words::{Mode, Wrong, check_command};

/// Maximum `within`, in milliseconds.
const MAX_WITHIN_MS: u64 = 7 * 24 * 3_600_000;

impl Definition {
    /// Returns what distinguishes this version for `release`: its program and the paths of its data, but
    /// not its other settings.
    #[must_use]
    pub fn release_identity(&self) -> Vec<u8> {
        let volumes = self.volume.values().map(|it| &it.path);
        let databases: Vec<&String> =
            self.database.values().map(|it| &it.path).chain(volumes).collect();
        encode(&(&self.artifact, &self.run, &self.release, &self.files, databases))
    }

    /// Validates `job` and `release`.
    pub(crate) fn check_commands(&self) -> Result<(), Wrong> {
        if self.job.is_empty() && self.release.is_empty() {
            return Ok(());
        }
        let wrong = |why: &str| Err(Wrong(why.to_string()));
        if self.mode != Mode::Singleton || self.run.is_empty() {
            return wrong("`job` and `release` need a singleton that is started with `run`");
        }
        if self.job.len() > MAX_LISTED {
            return Err(Wrong(format!("`job` can have at most {MAX_LISTED} entries")));
        }
        if !self.release.is_empty() {
            check_command("release", &self.release)?;
        }
        for (name, job) in &self.job {
            if name.as_str() == OUTPUT_NAME {
                return wrong("`job.release`: that name is reserved for the command `release`");
            }
            check_command(&format!("job.{name}.run"), &job.run)?;
            job.within.check(&format!("job.{name}.within"), 1_000..=MAX_WITHIN_MS)?;
            let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte);
            let is_zone = |zone: &String| {
                zone.starts_with(char::is_alphabetic)
                    && zone.len() <= 64
                    && zone.bytes().all(is_letter)
            };
            if !job.time_zone.iter().all(is_zone) {
                return Err(Wrong(format!(
                    "`job.{name}.time_zone` must be a name such as \"Europe/Berlin\""
                )));
            }
        }
        Ok(())
    }
}
