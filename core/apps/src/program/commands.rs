//! What a definition says about the commands beside its program: [jobs](crate::definition::jobs) and the
//! [release command](crate::definition::release).

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::definition::release::OUTPUT_NAME;
use crate::definition::{Definition, MAX_LISTED};
use crate::record::encode;
use crate::values::{ValidationError, check_command};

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
        if let Some(stack) = &self.stack {
            let service = self.release.first().and_then(|name| stack.services.get(name));
            return encode(&(service.map(|it| &it.image), &self.artifact, &self.release));
        }
        if self.run.is_empty() {
            let start = self.backend.as_ref().map(|it| &it.start);
            let program = (&self.image, &self.args, &self.entrypoint, &self.unit, start);
            return encode(&(program, &self.release, &self.files, databases));
        }
        // Clusters have stored the hash of these bytes.
        encode(&(&self.artifact, &self.run, &self.release, &self.files, databases))
    }

    /// A container or a unit has a working directory of its own, where a relative path may begin.
    fn check_side_command(&self, key: &str, command: &[String]) -> Result<(), ValidationError> {
        let mut command = command.to_vec();
        if let Some(program) = command.first_mut().filter(|it| it.contains('/'))
            && (self.image.is_some() || self.unit.is_some())
        {
            program.insert(0, '/');
        }
        check_command(key, &command)
    }

    /// Validates `job` and `release`.
    pub(crate) fn check_commands(&self) -> Result<(), ValidationError> {
        if self.job.is_empty() && self.release.is_empty() {
            return Ok(());
        }
        let wrong = |why: &str| Err(ValidationError(why.to_string()));
        if self.job.len() > MAX_LISTED {
            return Err(ValidationError(format!("`job` can have at most {MAX_LISTED} entries")));
        }
        if !self.release.is_empty() {
            self.check_side_command("release", &self.release)?;
        }
        for (name, job) in &self.job {
            if name.as_str() == OUTPUT_NAME {
                return wrong("`job.release`: that name is reserved for the command `release`");
            }
            self.check_side_command(&format!("job.{name}.run"), &job.run)?;
            job.within.check(&format!("job.{name}.within"), 1_000..=MAX_WITHIN_MS)?;
            let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte);
            let is_zone = |zone: &String| {
                zone.starts_with(char::is_alphabetic)
                    && zone.len() <= 64
                    && zone.bytes().all(is_letter)
            };
            if !job.time_zone.iter().all(is_zone) {
                return Err(ValidationError(format!(
                    "`job.{name}.time_zone` must be a name such as \"Europe/Berlin\""
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(settings: &str) -> Definition {
        serde_json::from_str(&format!(r#"{{"name":"a","release":["m"],{settings}}}"#)).unwrap()
    }

    #[test]
    fn the_identity_of_a_process_is_the_stored_one() {
        let identity = read(r#""run":["x"],"files":["f"]"#).release_identity();
        assert_eq!(identity, br#"[null,["x"],["m"],["f"],[".file-archive/archive.db"]]"#);
    }

    #[test]
    fn containers_and_units_have_versions() {
        let versions = [
            r#""image":"x:1""#,
            r#""image":"x:2""#,
            r#""image":"x:2","args":["a"]"#,
            r#""image":"x:2","entrypoint":["a"]"#,
            r#""unit":"a.service""#,
            r#""unit":"b.service""#,
            r#""backend":{"start":["a"],"stop":["b"],"status":["c"]}"#,
            r#""backend":{"start":["d"],"stop":["b"],"status":["c"]}"#,
        ];
        let identities = versions.map(|it| read(it).release_identity());
        for (index, identity) in identities.iter().enumerate() {
            assert!(!identities[..index].contains(identity), "{}", versions[index]);
        }
        assert_eq!(read(r#""image":"x:1","env":{"A":"b"}"#).release_identity(), identities[0]);
    }

    #[test]
    fn only_a_container_or_a_unit_resolves_a_relative_program() {
        let job = r#""job":{"a":{"schedule":"@daily","run":["bin/rails"]}}"#;
        let backends = [r#""image":"x""#, r#""unit":"a.service""#, r#""run":["x"]"#];
        let is_valid = backends.map(|it| read(&format!("{it},{job}")).check().is_ok());
        assert_eq!(is_valid, [true, true, false]);
    }

    #[test]
    fn every_backend_and_mode_has_commands() {
        for settings in [r#""image":"x""#, r#""unit":"a.service""#, r#""run":["x"],"mode":"pool""#]
        {
            assert_eq!(read(settings).check(), Ok(()));
        }
    }
}
