//! What a project needs of the machine that runs it, and which names it takes on the engine.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value as Json, json};

use crate::model::{entries, entries_mut, items, items_mut, literal, services, take, text};
use crate::project::Project;

/// Many Compose files mount these, and their programs also work on a machine without them.
const OPTIONAL_PATHS: [&str; 4] =
    ["/etc/localtime", "/etc/timezone", "/lib/modules", "/usr/lib/modules"];
/// The beginning of a reference to a container by its name.
const CONTAINER: &str = "container:";

/// A port of the machine that a service publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachinePort {
    /// Set if it is published on one address only.
    pub address: Option<IpAddr>,
    /// Unset if the engine chooses it.
    pub number: Option<u16>,
    /// Whether its protocol is UDP.
    pub is_udp: bool,
}

impl Project {
    /// Returns the `container_name` of each service that has one.
    #[must_use]
    pub fn container_names(&self) -> BTreeMap<String, String> {
        let named =
            services(&self.model).filter_map(|(it, how)| Some((it, how.get("container_name")?)));
        named.map(|(service, name)| (service.clone(), text(name))).collect()
    }

    /// Returns the `name` of each of its own networks that has one, by their keys.
    #[must_use]
    pub fn network_names(&self) -> BTreeMap<String, String> {
        let names = self.own_networks().map(|(key, it)| (key.clone(), text(&it["name"])));
        names
            .filter(|(key, it)| !it.is_empty() && *it != format!("{}_{key}", self.name()))
            .collect()
    }

    /// Returns the fixed subnets of its own networks, each with the network's key.
    #[must_use]
    pub fn subnets(&self) -> Vec<(String, String)> {
        let of_network = |(key, network): (&String, &Json)| {
            let subnets = items(&network["ipam"]["config"]).filter_map(|it| it.get("subnet"));
            subnets.map(|it| (key.clone(), text(it))).collect::<Vec<_>>()
        };
        self.own_networks().flat_map(of_network).collect()
    }

    fn own_networks(&self) -> impl Iterator<Item = (&String, &Json)> {
        entries(&self.model["networks"]).filter(|(_, it)| it["external"] != true)
    }

    /// Returns the ports that its services publish, without those that give way to the ingress.
    #[must_use]
    pub fn machine_ports(&self) -> Vec<MachinePort> {
        let mut all = Vec::new();
        for (name, service) in services(&self.model) {
            let is_withheld =
                |at: &usize| self.withheld.get(name).is_some_and(|it| it.contains(at));
            let ports = items(&service["ports"]).enumerate().filter(|(at, _)| !is_withheld(at));
            all.extend(ports.map(|(_, port)| MachinePort {
                address:
                    text(&port["host_ip"]).parse().ok().filter(|it: &IpAddr| !it.is_unspecified()),
                number: text(&port["published"]).parse().ok(),
                is_udp: port["protocol"] == "udp",
            }));
        }
        all.extend(self.published.iter().map(|port| MachinePort {
            address: port.ip.filter(|it| !it.is_unspecified()),
            number: Some(port.first).filter(|first| *first != 0 && *first == port.last),
            is_udp: false,
        }));
        all
    }

    /// Returns the devices that its services use. Other names than paths are the engine's to resolve.
    #[must_use]
    pub fn devices(&self) -> Vec<PathBuf> {
        let devices = services(&self.model).flat_map(|(_, it)| items(&it["devices"]));
        let sources = devices.map(|it| text(it.get("source").unwrap_or(it)));
        let paths = sources.map(|it| PathBuf::from(it.split(':').next().unwrap_or_default()));
        paths.filter(|it| it.is_absolute()).collect()
    }

    /// Returns the paths of the machine for which an empty directory would be no substitute.
    #[must_use]
    pub fn required_paths(&self) -> Vec<PathBuf> {
        let mounts = services(&self.model).flat_map(|(_, it)| items(&it["volumes"]));
        let required = |mount: &Json| {
            let path = PathBuf::from(text(&mount["source"]));
            let is_required = mount["read_only"] == true
                || mount["bind"]["create_host_path"] == false
                || path.extension().is_some_and(|it| it == "sock");
            let is_optional = OPTIONAL_PATHS.iter().any(|it| path == Path::new(it));
            (path.is_absolute() && is_required && !is_optional).then_some(path)
        };
        mounts.filter(|it| it["type"] == "bind").filter_map(required).collect()
    }

    /// Returns the names of the engine's volumes that must exist.
    #[must_use]
    pub fn external_engine_volumes(&self) -> Vec<String> {
        let external = entries(&self.model["volumes"]).filter(|(_, it)| it["external"] == true);
        external.map(|(_, it)| text(&it["name"])).collect()
    }

    /// Returns the names of other projects' containers whose network or volumes a service uses.
    #[must_use]
    pub fn external_containers(&self) -> Vec<String> {
        let own = self.container_names();
        let references = services(&self.model).flat_map(|(_, service)| {
            let modes = ["network_mode", "ipc", "pid"].map(|key| &service[key]);
            modes.into_iter().chain(items(&service["volumes_from"]))
        });
        let names = references.filter_map(referenced_container).map(|(name, _)| name);
        names.filter(|name| !own.values().any(|it| it == name)).collect()
    }

    /// Makes each reference to one of its own containers a reference to that service, which Compose then
    /// starts first and replaces together with it.
    pub fn link_containers(&mut self) {
        let names = self.container_names();
        let resolve = |reference: &Json| {
            let (name, options) = referenced_container(reference)?;
            Some((names.iter().find(|(_, it)| **it == name)?.0.clone(), options))
        };
        for (_, service) in entries_mut(&mut self.model, "services") {
            let mut needed = Vec::new();
            for key in ["network_mode", "ipc", "pid"] {
                if let Some((other, _)) = resolve(&service[key]) {
                    service[key] = literal(&format!("service:{other}"));
                    needed.push(other);
                }
            }
            for source in items_mut(service, "volumes_from") {
                if let Some((other, options)) = resolve(source) {
                    *source = literal(&format!("{other}{options}"));
                    needed.push(other);
                }
            }
            for other in needed {
                let how = &mut service["depends_on"][other];
                if how.is_null() {
                    *how = json!({ "condition": "service_started", "required": true });
                }
                how["restart"] = json!(true);
            }
        }
    }

    /// Leaves the name of a service's container to Compose. Other services still reach it by its own.
    pub fn give_up_container_name(&mut self, service: &str) {
        let service = &mut self.model["services"][service];
        if let Some(name) = take(service, "container_name") {
            service[crate::render::ALIAS] = name;
        }
    }

    /// Leaves the name of a network to Compose.
    pub fn give_up_network_name(&mut self, key: &str) {
        take(&mut self.model["networks"][key], "name");
    }

    /// Uses the engine's network that has the name of one of its own.
    pub fn adopt_network(&mut self, key: &str) {
        let network = &mut self.model["networks"][key];
        *network = json!({ "name": network["name"], "external": true });
    }
}

/// Reads `container:NAME`, and returns the name and whatever follows it, such as `:ro`.
fn referenced_container(reference: &Json) -> Option<(String, String)> {
    let reference = text(reference);
    let rest = reference.strip_prefix(CONTAINER)?;
    let (name, options) = rest.split_at(rest.find(':').unwrap_or(rest.len()));
    Some((name.to_owned(), options.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Site;

    fn project(mut model: Json) -> Project {
        model["name"] = json!("mail");
        Project { model, ..Project::default() }
    }

    fn rendered(project: &Project) -> Json {
        let (volume, secrets) = ("/v".as_ref(), "/s".as_ref());
        let site = Site { name: "own", volume, secrets, cgroup: "/c", images: &BTreeMap::new() };
        serde_json::from_slice(&project.render(&site).file).unwrap()
    }

    #[test]
    fn chosen_names_reach_the_engine_unless_they_are_given_up() {
        let mut project = project(json!({
            "services": { "smtp": { "container_name": "relay", "networks": { "inner": null } } },
            "networks": { "inner": { "name": "backbone" }, "default": { "name": "mail_default" } },
        }));
        let model = rendered(&project);
        assert_eq!(model["services"]["smtp"]["container_name"], "relay");
        assert_eq!(model["networks"], json!({ "inner": { "name": "backbone" }, "default": {} }));
        project.give_up_container_name("smtp");
        project.give_up_network_name("inner");
        let model = rendered(&project);
        let smtp = &model["services"]["smtp"];
        assert_eq!(
            [&smtp["container_name"], &model["networks"]["inner"]["name"]],
            [&Json::Null; 2]
        );
        assert_eq!(smtp["networks"]["inner"]["aliases"], json!(["relay"]));
    }

    #[test]
    fn a_service_in_the_network_of_a_named_container_is_replaced_with_it() {
        let mut project = project(json!({ "services": {
            "tunnel": { "container_name": "exit" },
            "fetch": { "network_mode": "container:exit", "volumes_from": ["container:keys:ro"] },
        } }));
        assert_eq!(project.external_containers(), ["keys"]);
        project.link_containers();
        assert_eq!(project.model["services"]["fetch"]["network_mode"], "service:tunnel");
        assert_eq!(project.with_attached(|it| it == "tunnel"), ["fetch", "tunnel"]);
    }

    #[test]
    fn a_filter_for_the_projects_own_containers_finds_them() {
        let filter = |project: &str| format!("label=com.docker.compose.project={project}");
        let command = json!(["daemon", "-f", filter("mail"), "-f", filter("mailer")]);
        let model = rendered(&project(json!({ "services": { "cron": { "command": command } } })));
        let expected = json!(["daemon", "-f", filter("own"), "-f", filter("mailer")]);
        assert_eq!(model["services"]["cron"]["command"], expected);
    }

    #[test]
    fn only_paths_that_must_have_contents_are_required() {
        let bind = |source: &str, is_read_only: bool| json!({ "type": "bind", "source": source, "read_only": is_read_only });
        let project = project(json!({ "services": { "smtp": { "volumes": [
            bind("/etc/certs", true),
            bind("/etc/timezone", true),
            bind("/var/spool", false),
            bind("/run/engine.sock", false),
            bind("./project/conf", true),
        ] } } }));
        assert_eq!(project.required_paths(), ["/etc/certs", "/run/engine.sock"].map(PathBuf::from));
    }
}
