//! The engine's requests about a project's containers.

use std::net::{IpAddr, Ipv4Addr};

use hyper::{Method, StatusCode};
use quorate_core::apps::stack::health::MAX_CONTAINERS;
use quorate_core::apps::stack::restart::Policy;
use quorate_stack::{RESTART_LABEL, STACK_LABEL};
use serde_json::{Value as Json, json};

use super::{Result, Stack, StackError};
use crate::backend::engine::{Engine, EngineResponse};

/// The labels that Compose gives its containers and networks.
pub(super) const PROJECT_LABEL: &str = "com.docker.compose.project";
const SERVICE_LABEL: &str = "com.docker.compose.service";
const DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";
const DEPENDENCIES_LABEL: &str = "com.docker.compose.depends_on";
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

/// What the engine knows of a container.
pub(super) struct Inspected(pub(super) Json);

impl Inspected {
    pub(super) fn id(&self) -> &str {
        self.0["Id"].as_str().unwrap_or_default()
    }

    pub(super) fn label(&self, name: &str) -> &str {
        self.0["Config"]["Labels"][name].as_str().unwrap_or_default()
    }

    pub(super) fn service(&self) -> &str {
        self.label(SERVICE_LABEL)
    }

    pub(super) fn name(&self) -> &str {
        self.0["Name"].as_str().unwrap_or_default().trim_start_matches('/')
    }

    /// Returns the services that it waits for, each with its condition.
    pub(super) fn dependencies(&self) -> impl Iterator<Item = (&str, &str)> {
        self.label(DEPENDENCIES_LABEL).split(',').filter_map(|it| {
            let mut parts = it.split(':');
            Some((parts.next()?, parts.next()?))
        })
    }

    /// Returns the one of `all` whose network it uses.
    pub(super) fn network_owner<'a>(&self, all: &'a [Inspected]) -> Option<&'a Inspected> {
        let id = self.0["HostConfig"]["NetworkMode"].as_str()?.strip_prefix("container:")?;
        all.iter().find(|it| it.id() == id)
    }

    /// Returns its first process, if it runs.
    pub(super) fn process(&self) -> Option<i32> {
        self.0["State"]["Pid"].as_i64()?.try_into().ok().filter(|it| *it > 0)
    }

    /// Returns the name or number of the signal that stops it.
    pub(super) fn stop_signal(&self) -> String {
        match &self.0["Config"]["StopSignal"] {
            Json::String(name) if !name.is_empty() => name.clone(),
            Json::Number(number) => number.to_string(),
            _ => "SIGTERM".to_owned(),
        }
    }

    pub(super) fn policy(&self) -> Policy {
        serde_json::from_str(self.label(RESTART_LABEL)).unwrap_or(Policy::Never)
    }

    pub(super) fn is_running(&self) -> bool {
        self.0["State"]["Running"] == true
    }

    /// Returns the time of an event such as `StartedAt` in microseconds since 1970, if it has happened.
    pub(super) fn time_us(&self, event: &str) -> Option<i64> {
        crate::backend::images::microseconds(self.0["State"][event].as_str()?).filter(|it| *it > 0)
    }

    /// Returns the code of its last exit, unless it runs or has never started.
    pub(super) fn exit_code(&self) -> Option<i32> {
        self.time_us("StartedAt").filter(|_| !self.is_running())?;
        self.0["State"]["ExitCode"].as_i64()?.try_into().ok()
    }

    /// Returns the engine's result of its health check, if it has one.
    pub(super) fn health(&self) -> Option<&str> {
        let kind = self.0["Config"]["Healthcheck"]["Test"][0].as_str();
        kind.filter(|it| *it != "NONE")?;
        Some(self.0["State"]["Health"]["Status"].as_str().unwrap_or_default())
    }

    /// Returns the addresses at which this machine reaches it. It may have the network of one of `all`.
    pub(super) fn addresses(&self, all: &[Inspected]) -> Vec<IpAddr> {
        let owner = self.network_owner(all).unwrap_or(self);
        if owner.0["HostConfig"]["NetworkMode"] == "host" {
            return vec![Ipv4Addr::LOCALHOST.into()];
        }
        let networks = owner.0["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
        networks.filter_map(|(_, it)| it["IPAddress"].as_str()?.parse().ok()).collect()
    }
}

/// Escapes text for a URL.
pub(super) fn escape(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Returns the query that selects the objects with a label.
pub(super) fn with_label(label: &str, value: &str) -> String {
    format!("filters={}", escape(&json!({ "label": [format!("{label}={value}")] }).to_string()))
}

/// Sends a request. Returns `None` if its subject does not exist.
pub(super) async fn call(
    engine: &Engine,
    method: Method,
    path: &str,
    body: Option<&Json>,
) -> Result<Option<EngineResponse>> {
    let response = engine.request(method, path, body).await?;
    match response.status {
        StatusCode::NOT_FOUND => Ok(None),
        // A container is already in the requested state.
        status if status.is_success() || status.is_redirection() => Ok(Some(response)),
        _ => Err(response.error().await.into()),
    }
}

/// Returns a document, or `null` if its subject does not exist.
pub(super) async fn get(engine: &Engine, path: &str) -> Result<Json> {
    match call(engine, Method::GET, path, None).await? {
        Some(response) => Ok(response.json().await?),
        None => Ok(Json::Null),
    }
}

pub(super) async fn list(engine: &Engine, path: &str) -> Result<Vec<String>> {
    let all = get(engine, path).await?;
    let ids = all.as_array().into_iter().flatten().filter_map(|it| it["Id"].as_str());
    Ok(ids.map(str::to_owned).collect())
}

/// Returns the containers of a Compose project's services, without those of `compose run`.
pub(super) async fn of_project(engine: &Engine, project: &str) -> Result<Vec<Inspected>> {
    let path = format!("/containers/json?all=true&{}", with_label(PROJECT_LABEL, project));
    let mut all = Vec::new();
    for id in list(engine, &path).await? {
        let found = Inspected(get(engine, &format!("/containers/{id}/json")).await?);
        if !found.service().is_empty() && found.label(ONE_OFF_LABEL) != "True" {
            all.push(found);
        }
    }
    if all.len() > MAX_CONTAINERS {
        let why = format!("a stack can have {MAX_CONTAINERS} containers: lower its `replicas`");
        return Err(StackError::Engine(why));
    }
    all.sort_by(|a, b| a.id().cmp(b.id()));
    Ok(all)
}

/// Returns the name of a project whose containers Compose has created from `directory`.
pub(super) async fn project_in(
    engine: &Engine,
    directory: &std::path::Path,
) -> Result<Option<String>> {
    let filter = with_label(DIRECTORY_LABEL, &directory.to_string_lossy());
    let all = get(engine, &format!("/containers/json?all=true&{filter}")).await?;
    Ok(all[0]["Labels"][PROJECT_LABEL].as_str().map(str::to_owned))
}

impl Stack {
    pub(super) async fn containers(&self) -> Result<Vec<Inspected>> {
        of_project(&self.engine, &self.name).await
    }

    /// Sends a request such as `start` to a container, which may be gone.
    pub(super) async fn tell(&self, id: &str, what: &str) -> Result<()> {
        call(&self.engine, Method::POST, &format!("/containers/{id}/{what}"), None).await.map(drop)
    }

    pub(super) async fn remove(&self, id: &str) -> Result<()> {
        let path = format!("/containers/{id}?force=true&v=true");
        call(&self.engine, Method::DELETE, &path, None).await.map(drop)
    }

    /// Stops and removes the containers of these services, so that `up` creates them again.
    pub(super) async fn remove_services(&self, services: &[String]) -> Result<()> {
        let mut all = self.containers().await?;
        all.retain(|it| services.iter().any(|name| name == it.service()));
        all.sort_by_key(|it| services.iter().position(|name| name == it.service()));
        let ids: Vec<String> = all.iter().map(|it| it.id().to_owned()).collect();
        self.stop_containers(all).await?;
        for id in ids {
            self.remove(&id).await?;
        }
        Ok(())
    }

    /// Removes the stack's containers, including those of commands, except for `kept`.
    pub(super) async fn remove_except(&self, kept: &[Inspected]) -> Result<()> {
        let path = format!("/containers/json?all=true&{}", with_label(STACK_LABEL, &self.name));
        let mut left = list(&self.engine, &path).await?;
        left.retain(|id| kept.iter().all(|it| it.id() != id));
        // Podman keeps a container while another shares its network, so those that fail get a second turn.
        let mut refused = Vec::new();
        for id in left {
            if self.remove(&id).await.is_err() {
                refused.push(id);
            }
        }
        for id in refused {
            self.remove(&id).await?;
        }
        Ok(())
    }

    /// Removes the containers and networks. The excluded volumes stay, since a cache is useful after a restart.
    pub(in crate::backend) async fn remove_all(&self) -> Result<()> {
        self.remove_except(&[]).await?;
        self.remove_networks().await
    }
}
