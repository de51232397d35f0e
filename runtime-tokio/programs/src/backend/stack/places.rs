//! Creates what a stack's services mount from its volume, and brings the files beside its Compose file.
//!
//! A new place is made under another name and then renamed, so a crash leaves all of it or nothing.
//!
//! An engine fills only volumes of its own. One of those could be bound to the place, but Podman would
//! change its owner after each failover, and removing it is a recursive delete of whatever is mounted there.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::thread;

use hyper::Method;
use quorate_stack::delivery::{self, Delivery, Outcome};
use quorate_stack::{Image, LEASE_DIRECTORY, Mount, OWN_DIRECTORY, Place, STACK_LABEL};
use serde_json::json;

use super::containers::{call, escape};
use super::output::note;
use super::{Plan, Result, Stack, StackError, failed};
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
        let lease = volume.join(LEASE_DIRECTORY);
        fs::create_dir_all(&lease).map_err(failed("create", &lease))?;
        // The other sources are the images' volumes, and subdirectories of volumes.
        let mut all: BTreeMap<&str, Option<&Place>> =
            self.mounts.iter().map(|it| (&*it.source, None)).collect();
        all.extend(project.places.iter().map(|(place, kind)| (place.as_str(), Some(kind))));
        for (place, kind) in all {
            delivery::create_parents(volume, place.as_ref())?;
            if volume.join(place).symlink_metadata().is_err() {
                self.create(place, kind).await?;
            }
        }
        let Some(artifact) = artifact else { return Ok(()) };
        let deliveries = delivery::due(project, artifact, volume)?;
        // Before any service is stopped.
        deliveries.iter().try_for_each(|it| self.check(it))?;
        for delivery in deliveries {
            // A container keeps the file that it has mounted, and a program reads its settings only once.
            if delivery.outcome()? == Outcome::Update {
                self.remove_users(&delivery.place).await?;
                self.check(&delivery)?;
            }
            let shown = delivery.shown.clone();
            if let Some(file) = delivery.leftover() {
                note(&format!(
                    "{} stays, since it may be data: `--overwrite {shown}` deletes such files",
                    file.display()
                ));
            }
            if let Outcome::Conflict(file) = delivery.perform()? {
                note(&format!(
                    "{shown} stays as it is, because a service has written {}",
                    file.display()
                ));
            }
        }
        Ok(())
    }

    /// Fails a deploy whose files would not arrive. Any other start must continue without them.
    fn check(&self, delivery: &Delivery) -> Result<()> {
        match delivery.outcome()? {
            Outcome::Conflict(file) if self.plan.is_on_trial => {
                let shown = delivery.shown.clone();
                let pattern = shown.trim_start_matches('.').to_owned();
                Err(StackError::Conflict(shown, file.display().to_string(), pattern))
            }
            _ => Ok(()),
        }
    }

    /// Removes the containers that mount a place, or that can write to it through one above it.
    async fn remove_users(&self, place: &str) -> Result<()> {
        let uses = |it: &Mount| {
            it.source == place || it.is_writable && Path::new(place).starts_with(&it.source)
        };
        let is_user =
            |service: &str| self.mounts.iter().any(|it| it.service == service && uses(it));
        self.stack.remove_services(&self.plan.project.with_attached(is_user)).await
    }

    async fn create(&self, place: &str, kind: Option<&Place>) -> Result<()> {
        let draft = self.scratch("new")?;
        let mounts: Vec<&Mount> = self.mounts.iter().filter(|it| it.source == place).collect();
        match kind {
            Some(Place::Beside { shipped, .. }) => {
                let source = self.plan.artifact.as_ref().filter(|_| shipped.is_some());
                let is_file = source.is_some_and(|it| it.join(place).is_file());
                let owner = self.writer(&mounts).await?.or(shipped.map(|it| it.owner));
                create_empty(&draft, is_file, owner, shipped.map_or(0o755, |it| it.mode))?;
            }
            Some(Place::Host(path)) if Path::new(path).exists() => {
                self.remove_users(place).await?;
                note(&format!("copying this machine's {path} into the volume"));
                copy(path.as_ref(), &draft).await?;
            }
            Some(Place::Host(path)) => {
                note(&format!("this machine has no {path}, so it begins empty"));
                create_empty(&draft, false, self.writer(&mounts).await?, 0o755)?;
            }
            _ => self.fill(&draft, &mounts).await?,
        }
        let path = self.plan.volume.join(place);
        fs::rename(&draft, &path).map_err(failed("create", &path))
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

    /// Returns the user of the first service that writes through one of `mounts`, and is not root.
    async fn writer(&self, mounts: &[&Mount]) -> Result<Option<(u32, u32)>> {
        for Mount { service, .. } in mounts.iter().filter(|it| it.is_writable) {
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
        create_empty(draft, false, None, 0o755)?;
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

fn create_empty(path: &Path, is_file: bool, owner: Option<(u32, u32)>, mode: u32) -> Result<()> {
    let create = || {
        if is_file { File::create_new(path).map(drop) } else { fs::create_dir(path) }?;
        owner.map_or(Ok(()), |(user, group)| lchown(path, Some(user), Some(group)))?;
        fs::set_permissions(path, fs::Permissions::from_mode(mode))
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
