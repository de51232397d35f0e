//! What a definition's [`volumes`](crate::definition::volumes) mean for the rest of it: their image among the
//! databases, their paths in a container, and their checks.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::definition::volumes::{IMAGE, MAX_VOLUMES, SyncReplies, Volume};
use crate::definition::{Database, Definition, check_replication, is_path};
use crate::program::backend::Mount;
use crate::values::{Mode, Name, ValidationError};

/// The image's `path`, which names no file.
const IMAGE_PATH: &str = ".volume-image";

impl Definition {
    /// Returns whether `database` stands for the image of this application's volumes.
    #[must_use]
    pub fn is_image(&self, database: &Name) -> bool {
        !self.volume.is_empty() && database.as_str() == IMAGE
    }

    /// Returns the name under which the image is replicated, if the application has volumes.
    #[must_use]
    pub fn volume_image(&self) -> Option<&Name> {
        self.database.keys().find(|name| self.is_image(name))
    }

    /// Returns the program's own SQLite databases: neither the file archive nor the volumes' image.
    pub fn own_databases(&self) -> impl Iterator<Item = (&Name, &Database)> {
        self.database.iter().filter(|(name, _)| !self.is_archive(name) && !self.is_image(name))
    }

    /// Returns whether the program's commits pass through the commit gate, for a database or for `files`.
    #[must_use]
    pub fn needs_commit_gate(&self) -> bool {
        self.database.keys().any(|name| !self.is_image(name))
    }

    /// Returns what the volumes may hold together, in bytes, if each has a `size`.
    #[must_use]
    pub fn volume_bytes(&self) -> Option<u64> {
        self.volume.values().map(|volume| Some(volume.size?.0)).sum()
    }

    /// Returns whether what the program sends on a connection through the node waits for its volumes and `files`.
    /// `is_read_only` is set if the connection only has requests that change nothing.
    #[must_use]
    pub fn syncs_replies(&self, is_read_only: bool) -> bool {
        !(self.volume.is_empty() && self.files.is_empty())
            && match self.sync_replies.unwrap_or_default() {
                SyncReplies::Writes => !is_read_only,
                SyncReplies::All => true,
                SyncReplies::Off => false,
            }
    }

    /// Returns whether a volume's `path` is one inside the container, and not on the machine. It is on
    /// the machine if it is relative, or if `mounts` has it or a part of it as a source.
    #[must_use]
    pub fn is_inside_container(&self, volume: &Volume) -> bool {
        let mut sources = self.mounts.iter().filter_map(|mount| Mount::read(mount));
        (self.image.is_some() || self.stack.is_some())
            && volume.path.starts_with('/')
            && !sources.any(|mount| contains(&volume.path, mount.source))
    }

    /// Returns where a container finds a volume, unless that is its path on the machine.
    #[must_use]
    pub fn container_path<'a>(&'a self, volume: &'a Volume) -> Option<&'a str> {
        let mut mounts = self.mounts.iter().filter_map(|mount| Mount::read(mount));
        let target = mounts.find(|mount| mount.source == volume.path).map(|mount| mount.target);
        target.or(self.is_inside_container(volume).then_some(&volume.path))
    }

    /// Makes `mounts` give a container its volumes. `host_path` returns where one is on the machine.
    pub fn mount_volumes(&mut self, host_path: impl Fn(&Name) -> String) {
        let mut mounts = self.mounts.clone();
        for (name, volume) in self.volume.iter().filter(|_| self.image.is_some()) {
            let host = host_path(name);
            let mut is_mounted = false;
            for text in &mut mounts {
                let Some(mount) = Mount::read(text).filter(|it| it.source == volume.path) else {
                    continue;
                };
                // Engines accept `nocopy` only for their own volumes.
                let options = mount.options.split(',').filter(|it| !["", "nocopy"].contains(it));
                let options = options.collect::<Vec<_>>().join(",");
                *text = format!("{host}:{}:{options}", mount.target).trim_end_matches(':').into();
                is_mounted = true;
            }
            if !is_mounted {
                mounts.push(format!("{host}:{}", self.container_path(volume).unwrap_or(&host)));
            }
        }
        self.mounts = mounts;
    }

    /// Derives the image's entry from the volumes. Deserialization does this.
    pub fn add_image(&mut self) {
        self.database.retain(|name, it| name.as_str() != IMAGE || it.path != IMAGE_PATH);
        for Volume { path, .. } in self.volume.values_mut().filter(|it| it.path.len() > 1) {
            path.truncate(path.trim_end_matches('/').len());
        }
        let copies = self.volume.values().map(|volume| volume.copies).max();
        let keep = self.volume.values().map(|volume| volume.keep).max();
        if let Some((copies, keep)) = copies.zip(keep) {
            let image = Database { path: IMAGE_PATH.into(), copies, keep };
            self.database.entry(IMAGE.parse().expect("it is a valid name")).or_insert(image);
        }
    }

    pub(crate) fn check_volumes(&self) -> Result<(), ValidationError> {
        let wrong = |why: String| Err(ValidationError(why));
        if self.volume.is_empty() {
            let why =
                "`sync_replies` applies only to a `volume` or to `files`: add one, or remove it";
            let unused = self.sync_replies.filter(|_| self.files.is_empty());
            return unused.map_or(Ok(()), |_| wrong(why.into()));
        }
        if self.mode != Mode::Singleton {
            return wrong(
                "a `volume` has one writer, so it requires a `singleton`, not a pool or a ring"
                    .into(),
            );
        }
        if self.volume.len() > MAX_VOLUMES {
            return wrong(format!("an application can have at most {MAX_VOLUMES} volumes"));
        }
        if self.volume_image().is_none_or(|name| self.database[name].path != IMAGE_PATH) {
            return wrong(format!(
                "the name `{IMAGE}` is reserved for the volumes: rename that database"
            ));
        }
        if self.volume.values().any(|it| it.size.is_some()) && self.volume_bytes().is_none() {
            return wrong(
                "the volumes share their space: give each of them a `size`, or none".into(),
            );
        }
        for (name, Volume { path, copies, keep, .. }) in &self.volume {
            let shown = path.escape_debug();
            // A container engine takes a colon for the end of the path.
            if !is_path(path) || self.image.is_some() && path.contains(':') {
                return wrong(format!(
                    "`volume.{name}`: `{shown}` is not a valid directory, such as \"/var/lib/shop\""
                ));
            }
            check_replication(&format!("volume.{name}"), *copies, *keep)?;
            let others =
                self.volume.iter().filter(|(other, _)| *other != name).map(|(_, it)| &it.path);
            let databases = self.database.values().map(|database| &database.path);
            let mut all = others.chain(&self.files).chain(databases);
            if let Some(other) = all.find(|other| contains(path, other) || contains(other, path)) {
                return wrong(format!(
                    "`volume.{name}`: `{shown}` overlaps with `{}`, which is replicated too. A volume \
                     replicates everything in it, also SQLite databases: remove the other entry",
                    other.escape_debug()
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether `path` is `directory`, or is below it.
fn contains(directory: &str, path: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;
    use crate::record::encode;
    use crate::values::Span;

    fn read(settings: &str) -> Result<Definition, String> {
        let text = format!(r#"{{"name":"db","run":["/bin/db"],{settings}}}"#);
        let definition: Definition = serde_json::from_str(&text).map_err(|it| it.to_string())?;
        definition.check().map_err(|it| it.to_string()).map(|()| definition)
    }

    #[test]
    fn volumes_share_an_image_with_the_strictest_settings() {
        let volumes = r#""volume":{"a":{"path":"a/","size":"1.5GB"},"b":{"path":"/b","size":"1GiB","copies":3,"keep":"2d"}}"#;
        let definition = read(volumes).unwrap();
        let image = &definition.database[definition.volume_image().unwrap()];
        assert_eq!((image.copies, image.keep), (3, Span(48 * 3_600_000)));
        assert_eq!(definition.volume_bytes(), Some(1_500_000_000 + (1 << 30)));
        assert!(!definition.needs_commit_gate());
        assert_eq!(serde_json::from_slice::<Definition>(&encode(&definition)).unwrap(), definition);

        // As after editing the output of `app show`.
        let edited = Definition { volume: <_>::default(), ..definition };
        let edited: Definition = serde_json::from_slice(&encode(&edited)).unwrap();
        assert!(edited.database.is_empty());
    }

    #[test]
    fn a_container_finds_each_volume_where_its_definition_says() {
        let text = r#"{"name":"db","image":"db:1","mounts":["named:/n:nocopy,z","/srv/host:/h"],
            "volume":{"a":{"path":"/inside"},"b":{"path":"named"},"c":{"path":"/srv/host"},"d":{"path":"own"}}}"#;
        let mut definition: Definition = serde_json::from_str(text).unwrap();
        let paths: Vec<_> =
            definition.volume.values().map(|it| definition.container_path(it)).collect();
        assert_eq!(paths, [Some("/inside"), Some("/n"), Some("/h"), None]);
        definition.mount_volumes(|name| format!("/node/{name}"));
        assert_eq!(
            definition.mounts,
            ["/node/b:/n:z", "/node/c:/h", "/node/a:/inside", "/node/d:/node/d"]
        );
    }

    #[test]
    fn mistakes_are_refused_with_their_cause() {
        for (settings, expected) in [
            (r#""volume":{"a":{"path":"../a"}}"#, "not a valid directory"),
            (r#""volume":{"a":{"path":"/"}}"#, "not a valid directory"),
            (r#""volume":{"a":{"path":"a","copies":4}}"#, "`volume.a`: `copies`"),
            (r#""volume":{"a":{"path":"a","size":"1kB"}}"#, "not a valid size"),
            (r#""volume":{"a":{"path":"a","size":"1GB"},"b":{"path":"b"}}"#, "each of them"),
            (r#""volume":{"a":{"path":"a"},"b":{"path":"a/b"}}"#, "overlaps"),
            (r#""volume":{"a":{"path":"/d/a"}},"files":["/d"]"#, "overlaps"),
            (r#""volume":{"a":{"path":"a"}},"database":{"m":{"path":"a/m.db"}}"#, "overlaps"),
            (r#""volume":{"a":{"path":"a"}},"database":{"volume-image":{"path":"m"}}"#, "reserved"),
            (r#""volume":{"a":{"path":"a"}},"mode":"pool""#, "one writer"),
            (r#""volume":{"a":{"path":"a"}},"max_lag":"1s""#, "only to a `database`"),
            (r#""sync_replies":"all""#, "only to a `volume`"),
        ] {
            let why = read(settings).unwrap_err();
            assert!(why.contains(expected), "{settings}: {why}");
        }
    }
}
