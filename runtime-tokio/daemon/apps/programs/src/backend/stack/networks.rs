//! A stack's networks exist only while it runs, since their names and subnets are exclusive.

use std::net::IpAddr;

use hyper::Method;
use serde_json::{Value as Json, json};

use super::containers::{Inspected, PROJECT_LABEL, call, escape, get, list, with_label};
use super::{Result, Stack, StackError};

/// One of the engine's networks.
pub(super) struct Network(Json);

impl Network {
    pub(super) fn name(&self) -> &str {
        self.0["Name"].as_str().unwrap_or_default()
    }

    /// Returns the Compose project that has created it, or nothing.
    pub(super) fn project(&self) -> &str {
        self.0["Labels"][PROJECT_LABEL].as_str().unwrap_or_default()
    }

    pub(super) fn overlaps(&self, subnet: &str) -> bool {
        let own = self.0["IPAM"]["Config"].as_array().into_iter().flatten();
        own.filter_map(|it| it["Subnet"].as_str()).any(|it| overlap(it, subnet))
    }
}

fn overlap(one: &str, other: &str) -> bool {
    let read = |subnet: &str| {
        let (address, length) = subnet.split_once('/')?;
        let length: u32 = length.parse().ok()?;
        Some(match address.parse::<IpAddr>().ok()? {
            IpAddr::V4(address) => (address.to_ipv6_mapped().to_bits(), length.saturating_add(96)),
            IpAddr::V6(address) => (address.to_bits(), length),
        })
    };
    read(one).zip(read(other)).is_some_and(|(a, b)| (a.0 ^ b.0).leading_zeros() >= a.1.min(b.1))
}

/// Returns a container's endpoints, by the names of their networks.
pub(super) fn endpoints(container: &Json) -> impl Iterator<Item = (&String, &Json)> {
    container["NetworkSettings"]["Networks"].as_object().into_iter().flatten()
}

impl Stack {
    pub(super) async fn networks(&self) -> Result<Vec<Network>> {
        let all = get(&self.engine, "/networks").await?;
        Ok(all.as_array().into_iter().flatten().cloned().map(Network).collect())
    }

    /// Returns whether it is gone. An engine keeps a network that a container uses.
    pub(super) async fn remove_network(&self, name: &str) -> bool {
        call(&self.engine, Method::DELETE, &format!("/networks/{}", escape(name)), None)
            .await
            .is_ok()
    }

    /// Removes those of the stack's networks that nothing uses. Compose uses the others again.
    pub(super) async fn remove_networks(&self) -> Result<()> {
        let path = format!("/networks?{}", with_label(PROJECT_LABEL, &self.name));
        for id in list(&self.engine, &path).await? {
            self.remove_network(&id).await;
        }
        Ok(())
    }

    pub(super) async fn disconnect(&self, id: &str, network: &str) -> Result<()> {
        let path = format!("/networks/{}/disconnect", escape(network));
        let request = json!({ "Container": id, "Force": true });
        call(&self.engine, Method::POST, &path, Some(&request)).await.map(drop)
    }

    /// Returns the stopped containers that refer to a network which no longer exists.
    pub(super) async fn detached_containers(&self) -> Result<Vec<Inspected>> {
        let networks = self.networks().await?;
        let is_gone = |(_, endpoint): (&String, &Json)| {
            // It has no ID before the container's first start, and Podman may give the name.
            let id = endpoint["NetworkID"].as_str().unwrap_or_default();
            !id.is_empty() && networks.iter().all(|it| it.0["Id"] != id && it.name() != id)
        };
        let mut all = self.containers().await?;
        all.retain(|it| !it.is_running() && endpoints(&it.0).any(is_gone));
        Ok(all)
    }

    /// Connects a stopped container to the networks that now have the names of its own.
    pub(super) async fn reconnect(&self, container: &Inspected) -> Result<()> {
        for (network, endpoint) in endpoints(&container.0) {
            let keys = ["IPAMConfig", "Aliases", "Links", "DriverOpts", "MacAddress", "GwPriority"];
            let settings: Json = keys.into_iter().map(|key| (key, endpoint[key].clone())).collect();
            let path = format!("/networks/{}/connect", escape(network));
            let request = json!({ "Container": container.id(), "EndpointConfig": settings });
            // This replaces the old endpoint in one step, so an interruption loses no network.
            let connected = call(&self.engine, Method::POST, &path, Some(&request)).await?;
            connected.ok_or_else(|| StackError::Engine(format!("`{network}` is missing")))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_overlap_if_one_contains_the_other() {
        assert!(overlap("172.22.0.0/16", "172.22.1.0/24") && overlap("10.1.1.0/24", "10.0.0.0/8"));
        assert!(overlap("fd00:1::/64", "fd00:1::/64"));
        assert!(!overlap("10.1.1.0/24", "10.1.0.0/24") && !overlap("10.0.0.0/8", "fd00::/8"));
    }
}
