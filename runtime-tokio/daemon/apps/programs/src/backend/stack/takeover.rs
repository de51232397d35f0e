//! A project that runs under plain Compose on this machine, and whose data a stack takes over.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hyper::Method;
use quorate_stack::{Compose, Mount, Place, Project, anonymous_place};
use serde_json::{Value as Json, json};

use super::containers::{self, Inspected, call, escape, get};
use super::{Result, Stack, StackError, find_compose};

/// A project under plain Compose.
pub struct Original {
    /// The handle for its containers, which only differs from a stack's by its name.
    project: Stack,
    compose: Compose,
    containers: Vec<Inspected>,
    /// The path on this machine of each place's data. None is inside another.
    pub data: BTreeMap<PathBuf, PathBuf>,
}

impl std::fmt::Debug for Original {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.project.name)
    }
}

impl Stack {
    /// Fails if a project of the same name runs without Quorate, whose data the stack would not have.
    pub async fn check_no_original(&self, project: &Project) -> Result<()> {
        let all = containers::of_project(&self.engine, &project.name()).await?;
        if all.iter().any(Inspected::is_running) {
            Err(StackError::RunsOutside(project.name()))
        } else {
            Ok(())
        }
    }

    /// Finds the project's containers and data. `directory` has its Compose file.
    pub async fn find_original(&self, project: &Project, directory: &Path) -> Result<Original> {
        let containers = containers::of_project(&self.engine, &project.name()).await?;
        if containers.is_empty()
            && let Some(other) = containers::project_in(&self.engine, directory).await?
        {
            return Err(StackError::OtherName(other));
        }
        let mounts = project.mounts();
        let mut data = BTreeMap::<PathBuf, PathBuf>::new();
        // What the containers have mounted counts most, since the file may have been edited since.
        for container in &containers {
            for mounted in container.0["Mounts"].as_array().into_iter().flatten() {
                let place = place_of(project, &mounts, container.service(), mounted);
                let source = mounted["Source"].as_str().map(PathBuf::from);
                let found = place.zip(source).filter(|(_, source)| source.exists());
                found
                    .into_iter()
                    .for_each(|(place, source)| _ = data.entry(place.into()).or_insert(source));
            }
        }
        for (place, kind) in &project.places {
            let source = match kind {
                Place::Volume(Some(name)) => {
                    let volume = get(&self.engine, &format!("/volumes/{}", escape(name))).await?;
                    volume["Mountpoint"].as_str().map(PathBuf::from)
                }
                Place::Beside { path, is_writable: true, .. } => Some(directory.join(path)),
                Place::Host(path) => Some(path.into()),
                _ => None,
            };
            if let Some(source) = source.filter(|it| it.exists()) {
                data.entry(place.into()).or_insert(source);
            }
        }
        // After `docker compose down` it has no containers. Its directories alone prove nothing.
        let mut volumes =
            project.places.iter().filter(|(_, it)| matches!(it, Place::Volume(Some(_))));
        let lacks_volumes =
            volumes.clone().count() > 0 && volumes.all(|(it, _)| !data.contains_key(Path::new(it)));
        if containers.is_empty() && (data.is_empty() || lacks_volumes) {
            return Err(StackError::NotHere(project.name()));
        }
        let places: Vec<PathBuf> = data.keys().cloned().collect();
        data.retain(|place, _| !places.iter().any(|it| it != place && place.starts_with(it)));
        let original = Stack { name: project.name(), ..self.clone() };
        Ok(Original { project: original, compose: find_compose().await?, containers, data })
    }
}

/// Returns the place for what a service's container has `mounted`, unless the deploy brings that, or it is
/// not replicated.
fn place_of(project: &Project, mounts: &[Mount], service: &str, mounted: &Json) -> Option<String> {
    let target = mounted["Destination"].as_str()?;
    let is_same = |it: &&Mount| it.service == service && Path::new(&it.target) == Path::new(target);
    let is_volume = mounted["Type"] == "volume";
    let Some(mount) = mounts.iter().find(is_same) else {
        // An engine names an anonymous volume by a random number.
        let is_random =
            |name: &str| name.len() == 64 && name.bytes().all(|it| it.is_ascii_hexdigit());
        let is_anonymous = is_volume && mounted["Name"].as_str().is_some_and(is_random);
        return (is_anonymous && project.replicates_image_volume(service, target))
            .then(|| anonymous_place(service, target));
    };
    let is_data = match project.places.get(&mount.source)? {
        // A volume that is bound to a directory shows it only while it is in use.
        Place::Beside { is_writable, .. } => *is_writable && !is_volume,
        Place::Host(_) => !is_volume,
        _ => true,
    };
    is_data.then(|| mount.source.clone())
}

impl Original {
    /// Stops its containers, and keeps the engine from starting them after a reboot. Returns the services
    /// whose restart policy the engine cannot change.
    ///
    /// # Errors
    ///
    /// Fails if one is still running.
    pub async fn stop(&self) -> Result<Vec<String>> {
        let mut unchanged = Vec::new();
        for container in self.restarting() {
            if self.set_policy(container, &json!({ "Name": "no" })).await.is_err() {
                unchanged.push(container.service().to_owned());
            }
        }
        if !self.containers.is_empty() {
            let mut command = self.project.compose(&self.compose);
            command.arg("stop");
            self.project.run(command).await?;
        }
        match self.project.containers().await?.iter().find(|it| it.is_running()) {
            Some(it) => {
                Err(StackError::Engine(format!("the service `{}` has not stopped", it.service())))
            }
            None => Ok(unchanged),
        }
    }

    /// Undoes [`stop`](Self::stop).
    ///
    /// # Errors
    ///
    /// Fails if a container cannot be started.
    pub async fn resume(&self) -> Result<()> {
        for container in self.restarting() {
            // An engine that refuses this has also refused to change it.
            let _ = self.set_policy(container, &container.0["HostConfig"]["RestartPolicy"]).await;
        }
        for container in self.containers.iter().filter(|it| it.is_running()) {
            self.project.tell(container.id(), "start").await?;
        }
        Ok(())
    }

    fn restarting(&self) -> impl Iterator<Item = &Inspected> {
        let restarts = |it: &&Inspected| {
            it.0["HostConfig"]["RestartPolicy"]["Name"]
                .as_str()
                .is_some_and(|it| !["", "no"].contains(&it))
        };
        self.containers.iter().filter(restarts)
    }

    async fn set_policy(&self, container: &Inspected, policy: &Json) -> Result<()> {
        let path = format!("/containers/{}/update", container.id());
        let changed = call(
            &self.project.engine,
            Method::POST,
            &path,
            Some(&json!({ "RestartPolicy": policy })),
        )
        .await?;
        changed
            .map(drop)
            .ok_or_else(|| StackError::Engine("the engine cannot update a container".to_owned()))
    }
}
