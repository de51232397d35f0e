//! The names that a project chooses for its containers and networks.
//!
//! A stack has them only while it runs. It takes them from the stopped project that it has taken over, and
//! gives them back when it stops, so that plain Compose can run that project again.
//!
//! A deploy is refused if anything else has one of the names. If that is so at a start, the stack does
//! without the name, because its services still find each other.

use std::collections::BTreeMap;

use quorate_stack::{Project, STACK_LABEL, VERSION_LABEL};
use serde_json::Value as Json;

use super::containers::{Inspected, PROJECT_LABEL, escape, get};
use super::networks::{Network, endpoints};
use super::output::note;
use super::{Result, Stack};

/// The end of the name of an original project's container that has given up its own.
const DISPLACED: &str = "-before-quorate";

/// An entry of the engine's list of containers.
pub(super) struct Listed(pub(super) Json);

impl Listed {
    fn id(&self) -> &str {
        self.0["Id"].as_str().unwrap_or_default()
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        let mut names = self.0["Names"].as_array().into_iter().flatten().filter_map(Json::as_str);
        names.any(|it| it.trim_start_matches('/') == name)
    }

    /// Returns its Compose project, or nothing.
    pub(super) fn project(&self) -> &str {
        self.0["Labels"][PROJECT_LABEL].as_str().unwrap_or_default()
    }

    pub(super) fn is_running(&self) -> bool {
        self.0["State"] == "running"
    }

    pub(super) fn is_in(&self, network: &Network) -> bool {
        endpoints(&self.0).any(|(name, _)| name == network.name())
    }
}

/// Returns whether a network is that of a stack, whose services must stay apart from any other's.
pub(super) fn is_of_stack(network: &Network, all: &[Listed]) -> bool {
    all.iter().any(|it| it.0["Labels"][STACK_LABEL] == network.project())
}

impl Stack {
    /// Returns all of the engine's containers.
    pub(super) async fn listed(&self) -> Result<Vec<Listed>> {
        let all = get(&self.engine, "/containers/json?all=true").await?;
        Ok(all.as_array().into_iter().flatten().cloned().map(Listed).collect())
    }

    async fn rename(&self, id: &str, name: &str) -> Result<()> {
        self.tell(id, &format!("rename?name={}", escape(name))).await
    }

    /// Makes room for a project's names and subnets. Returns it without the names that others have.
    pub(super) async fn claim_names(&self, project: &Project) -> Result<Project> {
        let mut claimed = project.clone();
        let original = project.name();
        let all = self.listed().await?;
        let is_displaceable = !all.iter().any(|it| it.project() == original && it.is_running());

        for (service, name) in project.container_names() {
            let holder = all.iter().find(|it| it.has_name(&name) && it.project() != self.name);
            let Some(holder) = holder else { continue };
            let aside = format!("{name}{DISPLACED}");
            let is_original = holder.project() == original && is_displaceable;
            if !is_original || self.rename(holder.id(), &aside).await.is_err() {
                note(&format!(
                    "another container is called `{name}`, so that of `{service}` is not"
                ));
                claimed.give_up_container_name(&service);
            }
        }

        let names = project.network_names();
        let subnets = project.subnets();
        for network in self.networks().await?.iter().filter(|it| it.project() != self.name) {
            let key = names.iter().find(|(_, name)| *name == network.name()).map(|(key, _)| key);
            let is_in_the_way = key.is_some() || subnets.iter().any(|(_, it)| network.overlaps(it));
            let is_original = network.project() == original;
            if is_in_the_way && is_original && is_displaceable && self.displace(network, &all).await
            {
                continue;
            }
            let Some(key) = key else { continue };
            if is_of_stack(network, &all) || is_original && !is_displaceable {
                note(&format!(
                    "another project's network is called `{}`, so `{key}` is not",
                    network.name()
                ));
                claimed.give_up_network_name(key);
            } else {
                claimed.adopt_network(key);
            }
        }
        Ok(claimed)
    }

    /// Removes a network of the original project, which Compose creates again. Returns whether it is gone.
    async fn displace(&self, network: &Network, all: &[Listed]) -> bool {
        let members = || all.iter().filter(|it| it.is_in(network));
        if members().any(Listed::is_running) {
            return false;
        }
        if self.remove_network(network.name()).await {
            return true;
        }
        // Podman also keeps a network for its stopped containers.
        for member in members().filter(|it| it.project() == network.project()) {
            let _ = self.disconnect(member.id(), network.name()).await;
        }
        self.remove_network(network.name()).await
    }

    /// Gives the containers that have their service's version in `versions` their names back.
    pub(super) async fn restore_names(
        &self,
        project: &Project,
        versions: &BTreeMap<String, String>,
    ) -> Result<()> {
        let names = project.container_names();
        for container in self.containers().await? {
            let version = versions.get(container.service()).map_or("", String::as_str);
            let name = names.get(container.service()).filter(|it| *it != container.name());
            if let Some(name) = name.filter(|_| container.label(VERSION_LABEL) == version) {
                self.rename(container.id(), name).await?;
            }
        }
        Ok(())
    }

    /// Gives each container with a `container_name` the name that Compose would choose.
    pub(super) async fn release_names(&self, all: &[Inspected]) -> Result<()> {
        for container in all.iter().filter(|it| !it.name().contains(&self.name)) {
            self.rename(container.id(), &format!("{}-{}-1", self.name, container.service()))
                .await?;
        }
        Ok(())
    }
}
