//! Mounts the primary's image for its program, keeps the file system's free space right, and unmounts it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::volumes::IMAGE;
use quorate_core::apps::values::Name;
use quorate_platform::fs;
use quorate_programs::backend::{find_user, owner};
use quorate_programs::images::Need;
use quorate_programs::private::check_passable;
use quorate_runtime_tokio::task;
use quorate_volume::BLOCK_BYTES;
use quorate_volume::capacity::is_nearly_full;
use quorate_volume::ext4::Superblock;
use quorate_volume_host::helper::{
    DEVICE, Directory, Owner, ROOT, Synced, Task, has_mounts, lift_stale_limits, withhold,
};
use quorate_volume_host::{Device, Live};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::syncs::{Barrier, Syncer};
use super::{OpenVolume, Result, VolumeError, blocking, failed, helper, lock};
use crate::databases::path_of;
use crate::databases::pending_restore::remove;

/// The directory of the mount points, in an application's directory.
const MOUNTS: &str = "mounts";
/// The part of it that the program uses. Exports have the others.
const LIVE: &str = "live";
/// Interval at which the file system's free space is adjusted.
const ADJUST_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which a takeover checks whether the image has been rolled back.
const ATTACH_POLL: Duration = Duration::from_millis(20);

/// The state of a replica's mount.
#[derive(Debug, Default)]
pub(super) struct Mounts {
    /// Locked while the file system is mounted or unmounted.
    mounted: tokio::sync::Mutex<Option<Mounted>>,
    /// Invariant: it is set and cleared only under the lock of `mounted`, and set only after a first sync.
    barrier: Mutex<Option<Barrier>>,
    /// The result of the last sync, while it is mounted.
    pub(super) latest: watch::Sender<Option<Synced>>,
    /// Why its free space cannot be adjusted, or empty.
    pub(super) warning: Mutex<String>,
}

#[derive(Debug)]
struct Mounted {
    device: Arc<Live>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Mounts {
    /// Returns a guard that keeps the volumes unmounted, if they are now.
    pub(super) fn while_unmounted(&self) -> Option<impl Send> {
        self.mounted.try_lock().ok().filter(|mounted| mounted.is_none())
    }

    pub(super) fn barrier(&self) -> Option<Barrier> {
        lock(&self.barrier).clone()
    }

    /// Returns the warning for a file system that will soon take no more files, whatever space is free.
    pub(super) fn inode_warning(&self) -> Option<String> {
        let Synced { used_inodes, inodes, .. } = self.latest.borrow().clone()?;
        (inodes > 0 && is_nearly_full(used_inodes, inodes)).then(|| {
            format!(
                "the volumes have most of the {inodes} files and directories that they may hold (inodes): \
                 delete some, raise their `size`, or enlarge the disks and restart the application"
            )
        })
    }
}

/// Returns the directory of an application's mount points. The table of mounts has paths without links.
pub(super) fn directory(apps: &Path, app: &Name) -> PathBuf {
    let own = apps.join(app.as_str());
    own.canonicalize().unwrap_or(own).join(MOUNTS)
}

/// Returns where the device of an application's volumes is served.
pub fn device_directory(apps: &Path, app: &Name) -> PathBuf {
    directory(apps, app).join(LIVE).join(DEVICE)
}

/// Returns where a volume is on this machine while it is mounted.
pub fn host_path(apps: &Path, definition: &Definition, name: &Name) -> PathBuf {
    let volume = &definition.volume[name];
    match definition.is_inside_container(volume) {
        true => directory(apps, &definition.name).join(LIVE).join(ROOT).join(name.as_str()),
        false => path_of(apps, &definition.name, &volume.path),
    }
}

/// Removes the mounts below `directory`, whatever state they are in.
pub(super) async fn clean_up(binary: &Path, directory: &Path) -> Result<()> {
    match has_mounts(directory) {
        true => helper::run(binary, &Task::CleanUp(directory.to_owned())).await,
        false => Ok(()),
    }
}

/// Removes the mounts that an earlier run of this node has left, and the copy of an interrupted import.
pub async fn clean_up_all(binary: &Path, apps: &Path) {
    let names = fs::read_dir(apps).into_iter().flatten().flatten();
    let mut names: Vec<Name> =
        names.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect();
    for app in &names {
        let replica = apps.join(app.as_str()).join("database").join(IMAGE);
        remove(&replica.join(quorate_volume::File::Seed.to_string()));
    }

    names.retain(|app| apps.join(app.as_str()).join(MOUNTS).exists());
    if !names.is_empty() {
        lift_stale_limits();
    }
    for app in &names {
        if let Err(error) = clean_up(binary, &directory(apps, app)).await {
            warn!(%app, %error, "cannot unmount the volumes of an earlier run");
        }
    }
}

/// Serves `device` below `directory`. Returns its file, and an empty directory to mount that at.
pub(super) async fn serve(
    device: Arc<dyn Device>,
    directory: PathBuf,
) -> Result<(PathBuf, PathBuf)> {
    blocking(move || {
        let [at, root] = [DEVICE, ROOT].map(|name| directory.join(name));
        for path in [&at, &root] {
            fs::create_private_dir_all(path).map_err(failed("create", path))?;
        }
        Ok((quorate_volume_host::serve(device, &at).map_err(failed("mount FUSE at", &at))?, root))
    })
    .await
}

async fn read_superblock(device: &Arc<Live>) -> Result<Option<Superblock>> {
    let device = Arc::clone(device);
    blocking(move || {
        let mut first = [0; BLOCK_BYTES];
        device.read(0, &mut first).map_err(|why| VolumeError::Helper(why.to_string()))?;
        Ok(Superblock::read(&first))
    })
    .await
}

impl OpenVolume {
    fn live_directory(&self) -> PathBuf {
        directory(&self.node_context.folder, &self.spec.app).join(LIVE)
    }

    /// Returns what the volumes may hold now, in bytes.
    pub(super) fn limit(&self, definition: Option<&Definition>) -> u64 {
        let size = definition.and_then(Definition::volume_bytes);
        self.space.borrow().1.min(size.unwrap_or(u64::MAX))
    }

    /// Returns who owns the volumes, unless the program chooses that itself.
    async fn owner(&self, definition: &Definition) -> Result<Option<Owner>> {
        if let Some(image) = &definition.image {
            // A volume is mounted before the program's other needs are prepared.
            let provided = self.node_context.images.provide(image, Need::Defined).await;
            provided.map_err(|why| VolumeError::Owner(why.to_string()))?;
            let found = owner::of_container(definition, image, self.node_context.node.id()).await;
            return found.map_err(|why| VolumeError::Owner(why.to_string()));
        }

        let user = match (&definition.user, &definition.unit) {
            (None, Some(unit)) => {
                owner::of_unit(unit).await.map_err(|it| VolumeError::Owner(it.to_string()))?
            }
            (user, _) => user.clone(),
        };

        let Some(user) = user else { return Ok(None) };
        let account = find_user(&user).map_err(|it| VolumeError::Owner(it.to_string()))?;
        if definition.volume.values().any(|volume| !volume.path.starts_with('/')) {
            check_passable(&self.node_context.folder, &account)
                .map_err(|closed| VolumeError::Helper(closed.to_string()))?;
        }
        Ok(Some((account.uid, account.gid)))
    }

    /// Mounts the volumes afresh, as the primary with this fencing token.
    pub(super) async fn mount(&self, token: u64) -> Result<()> {
        let definition = self.definition().expect("the supervisor has named the program");
        // Before the lock is taken, so that a slow engine delays no unmount.
        let owner = self.owner(&definition).await?;
        let mut mounted = self.mounts.mounted.lock().await;
        self.unmount_locked(&mut mounted).await?;
        let result = self.try_mount(token, definition, owner).await.map(|new| *mounted = Some(new));
        if result.is_err() {
            self.release().await?;
        }
        result
    }

    async fn try_mount(
        &self,
        token: u64,
        definition: Arc<Definition>,
        owner: Option<Owner>,
    ) -> Result<Mounted> {
        let device = Arc::new(self.attach(token).await?);
        let (image, root) = serve(device.clone(), self.live_directory()).await?;

        // The program must not start with more space than the replicas have, or with less.
        self.measure_space().await?;
        let superblock = self.repair_if_marked(&device, &image).await?;
        self.grow_if_due(&image, superblock, &definition).await?;

        let volumes = self.directories(&definition)?;
        let paths = volumes.iter().filter_map(|it| it.path.clone()).chain([root.clone()]).collect();
        let binary = &self.node_context.binary;
        let existing = self.mount_sound(&device, &image, &root).await?;
        for name in
            definition.volume.keys().filter(|it| existing.lines().all(|name| name != it.as_str()))
        {
            self.check_hides_nothing(&definition, name).await?;
        }
        helper::run(binary, &Task::Bind { root: root.clone(), volumes, owner }).await?;

        let mounted = read_superblock(&device).await?.ok_or(VolumeError::Unmounted)?;
        let trim = superblock.is_some_and(|it| it.is_unclean).then(|| Task::Trim(root.clone()));
        let task = Task::Sync { image, root, paths };
        let (mut syncer, barrier) = Syncer::new(binary.clone(), task, Arc::clone(&device));
        self.adjust(&syncer.sync().await?, &definition, mounted)?;

        *lock(&self.mounts.barrier) = Some(barrier);
        let stop = CancellationToken::new();
        let task =
            task::spawn(self.clone().attend(syncer, trim, (definition, mounted), stop.clone()));
        Ok(Mounted { device, stop, task })
    }

    async fn attach(&self, token: u64) -> Result<Live> {
        loop {
            let attach = move |replica: &mut quorate_volume::Replica| {
                (replica.attach(token), replica.machine().replication().writes_under())
            };
            match self.call(move |replica, _| Ok(attach(replica))).await? {
                (Some(session), _) => return Ok(Live::new(self.volume.clone(), session)),
                (None, current) if current == Some(token) => sleep(ATTACH_POLL).await,
                (None, _) => return Err(VolumeError::TakenOver),
            }
        }
    }

    fn directories(&self, definition: &Definition) -> Result<Vec<Directory>> {
        let apps = &self.node_context.folder;
        let mut all = Vec::new();
        for (name, volume) in &definition.volume {
            let path = (!definition.is_inside_container(volume))
                .then(|| host_path(apps, definition, name));
            if let Some(path) = &path {
                crate::databases::check_path(apps, path)?;
                if apps.starts_with(path) {
                    let why = format!(
                        "{} contains the node's data directory: choose another `path`",
                        path.display()
                    );
                    return Err(VolumeError::Helper(why));
                }
            }

            let path = path.map(|path| std::path::absolute(&path).map_err(failed("find", &path)));
            all.push(Directory { name: name.to_string(), path: path.transpose()? });
        }
        Ok(all)
    }

    /// Mounts the file system, and returns the names of its volumes. An error that only the journal has
    /// recorded shows once that is replayed, and is then repaired.
    async fn mount_sound(&self, device: &Arc<Live>, image: &Path, root: &Path) -> Result<String> {
        let binary = &self.node_context.binary;
        let mount = Task::Mount(image.to_owned(), root.to_owned());
        let names = helper::output(binary, &mount).await?;
        if read_superblock(device).await?.is_some_and(|it| !it.has_errors) {
            return Ok(names);
        }

        helper::run(binary, &Task::Unmount(root.to_owned())).await?;
        self.repair_if_marked(device, image).await?;
        fs::create_private_dir_all(root).map_err(failed("create", root))?;
        helper::output(binary, &mount).await
    }

    /// Repairs a file system in which the kernel has found an inconsistency. Returns its superblock from
    /// before that.
    async fn repair_if_marked(
        &self,
        device: &Arc<Live>,
        image: &Path,
    ) -> Result<Option<Superblock>> {
        let superblock = read_superblock(device).await?;
        if superblock.is_some_and(|superblock| !superblock.has_errors) {
            return Ok(superblock);
        }

        // A repair that may delete files needs a way back.
        let has_history = !self.spec.retention.is_zero();
        if has_history {
            self.record_point().await?;
        }
        warn!(app = %self.spec.app, has_history, "the volumes' file system has errors: running e2fsck");
        helper::run(&self.node_context.binary, &Task::Repair(image.to_owned(), has_history))
            .await?;
        Ok(superblock)
    }

    /// Syncs and adjusts the mounted file system until `stop`. It also performs `trim`.
    async fn attend(
        self,
        mut syncer: Syncer,
        trim: Option<Task>,
        (definition, superblock): (Arc<Definition>, Superblock),
        stop: CancellationToken,
    ) {
        let mut trimmer = trim.map(|task| helper::spawn(&self.node_context.binary, &task));
        let trim = async {
            let has_failed = match &mut trimmer {
                Some(Ok(child)) => !child.wait().await.is_ok_and(|status| status.success()),
                other => other.is_some(),
            };
            if has_failed {
                warn!(app = %self.spec.app, "cannot run `fstrim`, so the volumes' image may keep some deleted data");
            }
        };

        let adjust = async {
            let mut terms = self.share.subscribe();
            loop {
                let _ = timeout(ADJUST_INTERVAL, terms.changed()).await;
                let Some(synced) = self.mounts.latest.borrow().clone() else { continue };
                let error = self.adjust(&synced, &definition, superblock).err();
                let warning = error.map(|why| {
                    format!("the volumes may offer more space than their replicas have: {why}")
                });
                *lock(&self.mounts.warning) = warning.unwrap_or_default();
            }
        };

        let grow = self.restart_when_outgrown(superblock.bytes, &definition);
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            _ = async { tokio::join!(trim, adjust, grow) } => {}
            error = syncer.serve(&self.mounts.latest) => self.outputs.fail(error.to_string()),
        }

        if let Some(Ok(mut child)) = trimmer {
            // It would keep the mount busy. Usually it has long exited.
            let _ = child.kill().await;
        }
        // The unmount syncs again, and reports any failure from here.
        let _ = syncer.stop().await;
        self.mounts.latest.send_replace(None);
    }

    /// Withholds the free space that the volumes may not use.
    fn adjust(
        &self,
        synced: &Synced,
        definition: &Definition,
        superblock: Superblock,
    ) -> Result<()> {
        let limit = self.limit(Some(definition));
        self.share.withhold(|allowed| {
            let bytes = synced.usage().withheld(allowed.min(limit));
            withhold(synced.device, bytes, superblock.cluster_bytes)
                .map_err(failed("write to", "/sys/fs/ext4".as_ref()))
        })
    }

    /// Unmounts the volumes, if they are mounted, and waits until the replicas have all their data.
    pub(super) async fn unmount(&self) -> Result<()> {
        self.unmount_locked(&mut *self.mounts.mounted.lock().await).await
    }

    async fn unmount_locked(&self, mounted: &mut Option<Mounted>) -> Result<()> {
        let mut saved = Ok(());
        if let Some(Mounted { device, stop, task }) = mounted.take() {
            stop.cancel();
            task.await.map_err(|_| VolumeError::Unmounted)?;
            saved = helper::run(
                &self.node_context.binary,
                &Task::Unmount(self.live_directory().join(ROOT)),
            )
            .await;
            let flush = move || device.flush().map_err(|why| VolumeError::Helper(why.to_string()));
            saved = saved.and(blocking(flush).await);
        }
        self.release().await.and(saved)
    }

    /// Fails all requests to the device, so that blocked processes continue, and unmounts the volumes.
    pub(super) async fn unmount_by_force(&self) -> Result<()> {
        self.fence();
        let mut mounted = self.mounts.mounted.lock().await;
        // A mount that was in progress may have begun a new session.
        self.fence();
        if let Some(Mounted { stop, task, .. }) = mounted.take() {
            stop.cancel();
            task.await.map_err(|_| VolumeError::Unmounted)?;
        }
        self.release().await
    }

    pub(super) fn fence(&self) {
        // The failure that follows is intended, and must not reopen the replica.
        if let Ok(mounted) = self.mounts.mounted.try_lock() {
            mounted.iter().for_each(|mounted| mounted.stop.cancel());
        }
        quorate_volume_host::abort(&self.live_directory().join(DEVICE));
        // A replica that has stopped has no session.
        let _ = self.volume.submit(|replica, _| {
            replica.detach();
            Ok(())
        });
    }

    async fn release(&self) -> Result<()> {
        *lock(&self.mounts.barrier) = None;
        lock(&self.mounts.warning).clear();
        self.share.on_unmounted();
        self.fence();
        clean_up(&self.node_context.binary, &self.live_directory()).await
    }
}
