//! Creates what a stack's services mount from its volume, and brings their files and secrets.
//!
//! A new place is made under another name and then renamed, so a crash leaves all of it or nothing.
//!
//! An engine fills only volumes of its own. One of those could be bound to the place, but Podman would
//! change its owner after each failover, and removing it is a recursive delete of whatever is mounted there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::thread;

use hyper::Method;
use quorate_core::apps::stack::delivery::REPLACED;
use quorate_core::apps::stack::path::is_within;
use quorate_core::apps::stack::plan::FirstCopy;
use quorate_stack::delivery::{self, Due};
use quorate_stack::{Image, LEASE_DIRECTORY, Mount, OWN_DIRECTORY, Place, STACK_LABEL};
use serde_json::json;

use super::containers::{call, escape};
use super::output::note;
use super::survey::is_occupied;
use super::{Plan, Result, Stack, StackError, failed, write_secret};
use crate::backend::engine::EngineResponse;
use crate::backend::owner;

/// The places of one version.
pub(super) struct Places<'a> {
    pub(super) stack: &'a Stack,
    pub(super) plan: &'a Plan,
    pub(super) images: &'a BTreeMap<String, Image>,
    pub(super) mounts: &'a [Mount],
}

impl Places<'_> {
    pub(super) async fn provide(&self) -> Result<()> {
        let Plan { project, volume, artifact, .. } = self.plan;
        let is_empty = || fs::read_dir(volume).is_ok_and(|mut it| it.next().is_none());
        // Only the take-over's own deploy knows that it has ended, and that there was nothing to copy.
        if project.is_taken_over && !self.plan.is_on_trial && is_empty() {
            return Err(StackError::NotTakenOver);
        }
        super::requirements::check_data(&self.plan.stack)?;
        let lease = volume.join(LEASE_DIRECTORY);
        fs::create_dir_all(&lease).map_err(failed("create", &lease))?;

        let due = Due::find(project, artifact.as_deref(), volume, self.plan.is_on_trial)?;
        // Before any service is stopped.
        due.iter().try_for_each(|it| self.compare(it).map(drop))?;
        for (place, data) in self.plan.stack.plan.iter().flat_map(|it| it.mounted()) {
            if let Some(copy) = &data.copy {
                self.copy_in(place, &data.name, copy).await?;
            }
        }
        if let Some(due) = due {
            self.deliver(due).await?;
        }

        // The other sources are the images' volumes, and subdirectories of places.
        let mut all: BTreeMap<&str, Option<&Place>> =
            self.mounts.iter().map(|it| (&*it.source, None)).collect();
        all.extend(project.places.iter().map(|(place, kind)| (place.as_str(), Some(kind))));
        for (place, kind) in all {
            if !delivery::prepare_place(volume, place)? {
                self.create(place, kind).await?;
            }
        }
        self.write_secrets().await
    }

    /// Returns the paths that a delivery changes. It fails a deploy that has a question. Any other start must
    /// continue, and leaves such files as they are.
    fn compare(&self, due: &Due) -> Result<BTreeSet<String>> {
        let (changed, questions) = due.compare()?;
        match questions.is_empty() || !self.plan.is_on_trial {
            true => Ok(changed),
            false => Err(StackError::Questions(questions)),
        }
    }

    async fn deliver(&self, due: Due) -> Result<()> {
        // A container keeps the file that it has mounted, and a program reads its settings only once. It may
        // also write while it stops.
        let mut stopped = BTreeSet::new();
        loop {
            let users = self.users(&self.compare(&due)?);
            if users.is_subset(&stopped) {
                break;
            }
            self.remove_services(&users).await?;
            stopped.extend(users);
        }

        let mut owners = BTreeMap::new();
        for (place, kind) in &self.plan.project.places {
            if let Place::Beside { is_writable: true, .. } = kind
                && let Some(owner) = self.writer(place).await?
            {
                owners.insert(place.clone(), owner);
            }
        }
        Ok(due.perform(owners)?)
    }

    /// Returns the services that see any of these paths.
    fn users(&self, paths: &BTreeSet<String>) -> BTreeSet<&str> {
        let sees = |it: &&Mount| {
            paths.iter().any(|path| is_within(path, &it.source) || is_within(&it.source, path))
        };
        self.mounts.iter().filter(sees).map(|it| it.service.as_str()).collect()
    }

    async fn remove_services(&self, services: &BTreeSet<&str>) -> Result<()> {
        self.stack
            .remove_services(&self.plan.project.with_attached(|it| services.contains(it)))
            .await
    }

    /// Gives a place a machine's files, if that is due.
    async fn copy_in(&self, place: &str, name: &str, first: &FirstCopy) -> Result<()> {
        let volume = &self.plan.volume;
        let FirstCopy { path, node, deploy } = first;
        let target = volume.join(place);
        let exists = target.symlink_metadata().is_ok();
        let hash = blake3::hash(place.as_bytes()).to_hex();
        let marker = volume.join(OWN_DIRECTORY).join(format!("copied-{:.16}", hash.as_str()));
        let made_by = fs::read_to_string(&marker).ok().and_then(|it| it.parse().ok());
        if !first.is_due(exists, made_by, self.plan.deploy) {
            return Ok(());
        }
        if node.is_some_and(|it| it.0.to_string() != self.stack.node || !Path::new(path).exists()) {
            return Err(StackError::NotCopied(name.to_owned()));
        }

        self.remove_services(&self.users(&[place.to_owned()].into())).await?;
        // An empty directory still has an owner, unless an image is to fill it.
        let is_filled = self.mounts.iter().any(|it| it.source == place && it.copies);
        if is_occupied(path.as_ref()) || !exists && !is_filled && Path::new(path).exists() {
            note(&format!("copying this machine's {path} into the volume"));
            let draft = self.scratch("new")?;
            copy(path.as_ref(), &draft).await?;
            if exists {
                let kept = format!("{REPLACED}/before-deploy-{deploy}/{place}");
                delivery::create_parents(volume, &kept)?;
                // Only an attempt of this deploy, which no service has followed, leaves a second one.
                let kept = Some(volume.join(kept)).filter(|it| it.symlink_metadata().is_err());
                let kept = kept.map_or_else(|| self.scratch("outdated"), Ok)?;
                fs::rename(&target, kept).map_err(failed("move", &target))?;
            }
            delivery::create_parents(volume, place)?;
            fs::rename(&draft, &target).map_err(failed("create", &target))?;
        }

        // No service may write there before a failover would find the marker.
        let write = || {
            let mut file = fs::File::create(&marker)?;
            write!(file, "{deploy}")?;
            #[cfg(target_os = "linux")]
            nix::unistd::syncfs(&file)?;
            Ok(())
        };
        write().map_err(failed("write", &marker))
    }

    async fn create(&self, place: &str, kind: Option<&Place>) -> Result<()> {
        let draft = self.scratch("new")?;
        let mounts: Vec<&Mount> = self.mounts.iter().filter(|it| it.source == place).collect();
        match kind {
            Some(Place::Beside { .. }) => {
                let owner = self.writer(place).await?.unwrap_or(self.plan.project.rules.owner);
                create_empty(&draft, Some(owner))?;
            }
            Some(Place::Host(_)) if mounts.iter().all(|it| !it.copies) => {
                create_empty(&draft, self.writer(place).await?)?;
            }
            _ => self.fill(&draft, &mounts).await?,
        }
        let path = self.plan.volume.join(place);
        fs::rename(&draft, &path).map_err(failed("create", &path))
    }

    /// Only root can enter their directory, so a secret that all may read is still private on the machine.
    async fn write_secrets(&self) -> Result<()> {
        let project = &self.plan.project;
        for (name, contents) in project.sealed_files() {
            let found = project.sealed_permissions(name);
            let mode = found.as_ref().map_or(0o444, |(it, _)| it.mode);
            let path = write_secret(&self.stack.folder, name, &contents, mode)?;
            let Some((permissions, services)) = found else { continue };
            let owner = match permissions.owner {
                None => self.first_user(services).await?,
                own => own,
            };
            let (user, group) = owner.unwrap_or(project.rules.owner);
            lchown(&path, Some(user), Some(group)).map_err(failed("set the owner of", &path))?;
        }
        Ok(())
    }

    /// Returns a path in the volume at which nothing exists.
    fn scratch(&self, name: &str) -> Result<PathBuf> {
        let path = self.plan.volume.join(OWN_DIRECTORY).join(name);
        match fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(failed("remove", &path)(error))
            }
            _ => Ok(path),
        }
    }

    /// Returns the user of the first service that writes to a place, and is not root.
    async fn writer(&self, place: &str) -> Result<Option<(u32, u32)>> {
        let writers = self.mounts.iter().filter(|it| it.source == place && it.is_writable);
        self.first_user(writers.map(|it| it.service.as_str()).collect()).await
    }

    async fn first_user(&self, services: Vec<&str>) -> Result<Option<(u32, u32)>> {
        for service in services {
            let user = self.plan.project.user(service);
            let container = format!("{}.users", self.stack.name);
            let found =
                owner::ask_engine(user.as_deref(), &self.images[service].name, &container).await;
            if let Some(owner) = found? {
                return Ok(Some(owner));
            }
        }
        Ok(None)
    }

    /// Creates a volume as an engine does: with the files of the first image that has any at its target, and
    /// with the owner and mode of that directory.
    async fn fill(&self, draft: &Path, mounts: &[&Mount]) -> Result<()> {
        create_empty(draft, None)?;
        for Mount { service, target, .. } in mounts.iter().filter(|it| it.copies) {
            let Some(found) = self.extract(&self.images[service].name, target).await? else {
                continue;
            };
            let has_files = fs::read_dir(&found).map_err(failed("read", &found))?.next().is_some();
            // An empty directory of root's must not take the volume from another service's user.
            if has_files || draft.metadata().map_err(failed("read", draft))?.uid() == 0 {
                fs::rename(&found, draft).map_err(failed("create", draft))?;
            }
            if has_files {
                break;
            }
        }
        Ok(())
    }

    /// Copies a directory out of an image, if it has one at `path`.
    async fn extract(&self, image: &str, path: &str) -> Result<Option<PathBuf>> {
        let Stack { name, engine, .. } = self.stack;
        // An engine shows only the files of a container. This one never starts.
        let container = format!("{name}.files");
        let request = json!({
            "Image": image,
            "Entrypoint": ["none"],
            "Labels": { STACK_LABEL: name },
            "HostConfig": { "NetworkMode": "none" },
        });
        self.stack.remove(&container).await?;
        // Podman would show an empty volume at a `VOLUME`, which it fills only at the start.
        let for_podman = json!({
            "name": container,
            "image": image,
            "entrypoint": ["none"],
            "labels": { STACK_LABEL: name },
            "netns": { "nsmode": "none" },
            "image_volume_mode": "ignore",
        });
        let created =
            call(engine, Method::POST, "/v4.0.0/libpod/containers/create", Some(&for_podman)).await;
        if !matches!(created, Ok(Some(_))) {
            call(
                engine,
                Method::POST,
                &format!("/containers/create?name={container}"),
                Some(&request),
            )
            .await?;
        }
        // With the slash, a link to a directory is followed.
        let address =
            format!("/containers/{container}/archive?path={}", escape(&format!("{path}/")));
        let into = self.scratch("extracted")?;
        let archive = match call(engine, Method::GET, &address, None).await {
            Err(error) if error.to_string().contains("not a directory") => None,
            archive => archive?,
        };
        if let Some(archive) = archive {
            unpack(archive, &into).await?;
        }
        self.stack.remove(&container).await?;
        let top = fs::read_dir(&into).into_iter().flatten().flatten().next();
        Ok(top.filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir())).map(|it| it.path()))
    }
}

fn create_empty(path: &Path, owner: Option<(u32, u32)>) -> Result<()> {
    let create = || {
        fs::create_dir(path)?;
        owner.map_or(Ok(()), |(user, group)| lchown(path, Some(user), Some(group)))?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o755))
    };
    create().map_err(failed("create", path))
}

async fn copy(from: &Path, to: &Path) -> Result<()> {
    let mut command = tokio::process::Command::new("cp");
    command
        .args(["--archive", "-H", "--no-target-directory", "--"])
        .args([from, to])
        .kill_on_drop(true);
    let printed = command.output().await.map_err(failed("copy", from))?;
    let why = || io::Error::other(String::from_utf8_lossy(&printed.stderr).trim().to_owned());
    printed.status.success().then_some(()).ok_or_else(|| failed("copy", from)(why()))
}

async fn unpack(mut response: EngineResponse, into: &Path) -> Result<()> {
    let (reader, mut writer) = io::pipe().map_err(failed("create", "a pipe".as_ref()))?;
    let directory = into.to_owned();
    let unpacker = thread::spawn(move || {
        let mut archive = tar::Archive::new(reader);
        archive.set_preserve_permissions(true);
        archive.set_preserve_ownerships(true);
        archive.unpack(directory)
    });
    while let Some(piece) = response.next_chunk().await? {
        // The unpacker stops at the archive's end, or has the reason.
        if writer.write_all(&piece).is_err() {
            break;
        }
    }
    drop(writer);
    let unpacked =
        unpacker.join().unwrap_or_else(|_| Err(io::Error::other("the unpacker has failed")));
    // The library's message leaves out the cause.
    let with_cause = |error: io::Error| io::Error::other(format!("{error}: {}", error.kind()));
    unpacked.map_err(with_cause).map_err(failed("fill a volume from its image in", into))
}
