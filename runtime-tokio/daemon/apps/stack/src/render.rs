//! The Compose file with which a node starts a stack.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use quorate_apps::stack::restart::{Policy, SHUTDOWN_LABEL, Shutdown};
use serde_json::{Value as Json, json};

use crate::model::{
    entries, entries_mut, items, items_mut, literal, push, replicas, services, take, text,
};
use crate::project::{Mount, Project, SEALED, anonymous_place, mounts_of, place_of};

/// The label that every container of a stack has, with the name of its project on the engine.
pub const STACK_LABEL: &str = "quorate.stack";
/// The label with a container's restart [`Policy`], in JSON.
pub const RESTART_LABEL: &str = "quorate.restart";
/// The label by which a deploy tells whether a container is outdated.
pub const VERSION_LABEL: &str = "quorate.version";
/// An empty directory in the volume that every container mounts. The volume is mounted only under the lease,
/// so an engine cannot start a container without it, however late it executes a request.
pub const LEASE_DIRECTORY: &str = ".quorate/lease";
/// The link through which they mount it, among the confidential files. It is deleted before containers are
/// killed, since the volume may stay mounted for longer.
pub const LEASE_LINK: &str = ".lease";
const LEASE_TARGET: &str = "/.quorate-lease";
/// The key of a service that has a `container_name` which it does not get.
pub(crate) const ALIAS: &str = "x-alias";
/// The beginning of a filter that selects the containers of a project.
const PROJECT_FILTER: &str = "com.docker.compose.project=";

/// Where a stack runs.
#[derive(Clone, Copy, Debug)]
pub struct Site<'a> {
    /// The project's name on the engine.
    pub name: &'a str,
    /// Where the stack's volume is mounted.
    pub volume: &'a Path,
    /// The directory of its confidential files.
    pub secrets: &'a Path,
    /// The parent of its containers' cgroups.
    pub cgroup: &'a str,
    /// The image of each service.
    pub images: &'a BTreeMap<String, Image>,
}

/// An image that the engine has.
#[derive(Clone, Debug, Default)]
pub struct Image {
    /// The name by which the engine knows it.
    pub name: String,
    /// Its `VOLUME` paths.
    pub volumes: Vec<String>,
}

/// A Compose file, and what it needs in the volume.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "it has passwords")]
#[non_exhaustive]
pub struct Rendered {
    /// The file. It has passwords.
    pub file: Vec<u8>,
    /// The mounts from the volume, including those for the images' `VOLUME` paths.
    pub mounts: Vec<Mount>,
    /// Each service's value of [`VERSION_LABEL`].
    pub versions: BTreeMap<String, String>,
}

impl Project {
    /// Returns the Compose file for a node.
    #[must_use]
    pub fn render(&self, site: &Site<'_>) -> Rendered {
        let mut model = self.model.clone();
        let volumes = site.images.iter().map(|(service, it)| (service.clone(), it.volumes.clone()));
        self.add_image_volumes(&mut model, &volumes.collect());
        let mounts = mounts_of(&model);
        model["name"] = json!(site.name);
        // Compose then derives their names from the project's.
        let named = self.network_names();
        for (key, network) in entries_mut(&mut model, "networks") {
            if network["external"] != true && !named.contains_key(key) {
                take(network, "name");
            }
        }
        for kind in ["secrets", "configs"] {
            let files = entries_mut(&mut model, kind).filter_map(|(_, it)| it.get_mut("file"));
            files.for_each(|file| locate(file, site));
        }
        let shared = json!([model["networks"], model["volumes"]]);
        let mut versions = BTreeMap::new();
        for (name, service) in entries_mut(&mut model, "services") {
            self.name_service(name, service);
            self.redirect_filters(service, site);
            self.control_service(name, service, site);
            let version = self.version(name, service, &shared);
            service["labels"][VERSION_LABEL] = json!(version);
            versions.insert(name.clone(), version);
        }
        Rendered { file: model.to_string().into_bytes(), mounts, versions }
    }

    /// Returns a hash of all that a service's containers are made from. `shared` has the networks and volumes.
    fn version(&self, name: &str, service: &Json, shared: &Json) -> String {
        let networks = entries(&service["networks"]).map(|(it, _)| &shared[0][it]);
        let volumes = items(&service["volumes"]).map(|it| &shared[1][text(&it["source"])]);
        let mut own = service.clone();
        take(&mut own, "depends_on");
        let all = json!([own, self.inputs(name), networks.chain(volumes).collect::<Vec<_>>()]);
        blake3::hash(all.to_string().as_bytes()).to_hex()[..16].to_owned()
    }

    /// Returns whether a `VOLUME` of a service's image at `target` gets a place.
    #[must_use]
    pub fn replicates_image_volume(&self, service: &str, target: &str) -> bool {
        self.needs_place(&self.model, service, target)
    }

    fn needs_place(&self, model: &Json, service: &str, target: &str) -> bool {
        model["services"].get(service).is_some_and(|it| replicas(it) <= 1)
            && !targets(model, service).contains(target)
            && !self.excluded.contains(&(service.into(), target.into()))
    }

    /// Mounts a place at each of these paths of each service, unless something else is mounted there.
    pub(crate) fn add_image_volumes(
        &self,
        model: &mut Json,
        paths: &BTreeMap<String, Vec<String>>,
    ) {
        let mut order: Vec<&String> = paths.keys().collect();
        // A service inherits what is added to those in its `volumes_from`, which it depends on.
        order.sort_by_key(|name| crate::model::dependencies(model, name).len());
        for name in order {
            for target in paths[name].iter().map(|it| it.trim_end_matches('/')) {
                if self.needs_place(model, name, target) {
                    let mount = bind(&anonymous_place(name, target), target);
                    push(&mut model["services"][name]["volumes"], mount);
                }
            }
        }
    }

    /// Keeps the names by which the services know each other, although the containers may get others.
    fn name_service(&self, name: &str, service: &mut Json) {
        let own = take(service, ALIAS).or_else(|| service.get("container_name").cloned());
        if replicas(service) != 1 {
            return;
        }
        let alias = own.unwrap_or_else(|| json!(format!("{}-{name}-1", self.name())));
        // Only a user's network has a name server.
        if service.get("network_mode").is_none() {
            entries_mut(service, "networks")
                .for_each(|(_, it)| push(&mut it["aliases"], alias.clone()));
        }
        // The default is the container's ID, and programs such as RabbitMQ keep their data under that name.
        if ["hostname", "network_mode", "uts"].iter().all(|key| service.get(key).is_none()) {
            service["hostname"] = json!(name.replace(['_', '.'], "-").trim_matches('-'));
        }
    }

    /// Lets a command that asks the engine for its own project's containers find them.
    fn redirect_filters(&self, service: &mut Json, site: &Site<'_>) {
        let own = format!("{PROJECT_FILTER}{}", self.name());
        for word in items_mut(service, "command") {
            if let Some(start) = text(word).strip_suffix(&own) {
                *word = literal(&format!("{start}{PROJECT_FILTER}{}", site.name));
            }
        }
    }

    /// Takes the decisions about a service's data, ports and life away from the engine.
    fn control_service(&self, name: &str, service: &mut Json, site: &Site<'_>) {
        if let Some(image) = site.images.get(name) {
            service["image"] = json!(image.name);
        }
        let mut lease = bind(&format!("{SEALED}{LEASE_LINK}"), LEASE_TARGET);
        lease["read_only"] = json!(true);
        push(&mut service["volumes"], lease);
        let binds = items_mut(service, "volumes").filter(|it| it["type"] == "bind");
        binds.for_each(|mount| locate(&mut mount["source"], site));
        if let Some(withheld) = self.withheld.get(name) {
            let ports =
                items(&service["ports"]).enumerate().filter(|(at, _)| !withheld.contains(at));
            service["ports"] = ports.map(|(_, port)| port.clone()).collect();
        }
        let policy = self.take_restart_policy(name, service);
        service["restart"] = json!("no");
        service["cgroup_parent"] = json!(site.cgroup);
        // The node stores the output, so the engine needs little of it.
        if service.get("logging").is_none() {
            service["logging"] = json!({ "driver": "json-file", "options": { "max-size": "4m" } });
        }
        let shutdown = take_shutdown(service);
        let labels = &mut service["labels"];
        if shutdown != Shutdown::default() {
            // The hooks' strings are still escaped for Compose.
            labels[SHUTDOWN_LABEL] = json!(json!(shutdown).to_string());
        }
        labels[STACK_LABEL] = json!(site.name);
        labels[RESTART_LABEL] = json!(json!(policy).to_string());
    }

    fn take_restart_policy(&self, name: &str, service: &mut Json) -> Policy {
        let of_swarm = service.get_mut("deploy").and_then(|it| take(it, "restart_policy"));
        let of_swarm = of_swarm.map(|it| match it["condition"].as_str() {
            Some("none") => "no".to_owned(),
            Some("on-failure") => format!("on-failure:{}", it["max_attempts"]),
            _ => "always".to_owned(),
        });
        let is_awaited = services(&self.model)
            .flat_map(|(_, other)| entries(&other["depends_on"]))
            .any(|(it, how)| it == name && how["condition"] == "service_completed_successfully");
        Policy::of(of_swarm.as_deref().or(service["restart"].as_str()), is_awaited)
    }
}

/// The node runs the hooks, also for a container that a later file describes differently.
fn take_shutdown(service: &mut Json) -> Shutdown {
    let period = quorate_units::parse_go_duration(&text(&service["stop_grace_period"]));
    let hooks = take(service, "pre_stop").and_then(|it| serde_json::from_value(it).ok());
    Shutdown {
        period_ms: period.ok().map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX)),
        hooks: hooks.unwrap_or_default(),
    }
}

fn bind(place: &str, target: &str) -> Json {
    json!({
        "type": "bind",
        "source": literal(&format!("./{place}")),
        "target": literal(target),
        "bind": { "create_host_path": false },
    })
}

/// Replaces a place with its path on this machine.
fn locate(source: &mut Json, site: &Site<'_>) {
    let Some(place) = place_of(source) else { return };
    let path =
        place.strip_prefix(SEALED).map_or(site.volume.join(&place), |it| site.secrets.join(it));
    *source = literal(&path.to_string_lossy());
}

/// Returns the paths at which a service has a mount, also through `volumes_from`.
pub(crate) fn targets(model: &Json, name: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut visited = BTreeSet::new();
    let mut left = vec![name.to_owned()];
    while let Some(name) = left.pop() {
        let service = &model["services"][&name];
        if !visited.insert(name) {
            continue;
        }
        let before_colon = |it: &Json| text(it).split(':').next().unwrap_or_default().to_owned();
        let mounted = items(&service["volumes"]).map(|it| text(&it["target"]));
        let mounted = mounted.chain(items(&service["tmpfs"]).map(before_colon));
        found.extend(mounted.map(|it| it.trim_end_matches('/').to_owned()));
        left.extend(items(&service["volumes_from"]).map(before_colon));
    }
    found
}
