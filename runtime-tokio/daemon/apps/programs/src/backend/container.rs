//! The engine's requests about one container: a `program`'s, or that of a command beside it.

pub(super) mod program;

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use hyper::{Method, StatusCode};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::process::Limits;
use quorate_core::apps::image::unpinned;
use quorate_core::apps::program::backend::{Device, Port};
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::engine::{Engine, EngineResponse};
use super::errors::ContainerError;
use super::limits::CPU_PERIOD_US;
use super::{Variables, images};
use crate::command::Failure;
use crate::redaction::{Redactor, Tail};

/// Delay before a request is retried when the engine does not respond.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay before a removal is retried when the engine has not finished stopping the container.
const REMOVE_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Size of the header of each output frame: the stream number, three zeros, and the length.
const HEADER_BYTES: usize = 8;
/// The networks that every engine has.
const BUILT_IN_NETWORKS: [&str; 3] = ["host", "bridge", "none"];
/// The label of a command's container, with the name of its program's.
pub(super) const COMMAND_LABEL: &str = "quorate.beside";

pub(super) struct Container<'a> {
    definition: &'a Definition,
    image: &'a str,
    /// The container's name in the engine.
    pub(super) name: String,
    pub(super) engine: Engine,
}

impl<'a> Container<'a> {
    pub(super) fn new(definition: &'a Definition) -> Result<Container<'a>, ContainerError> {
        // The node ID keeps the containers of several nodes on one machine apart.
        let node = definition.env.get("QUORATE_NODE").and_then(|id| id.get(..10)).unwrap_or("");
        let name = format!("quorate-{}-{node}", definition.name);
        let image = definition.image.as_deref().unwrap_or_default();
        Ok(Container { definition, image, name, engine: Engine::find()? })
    }

    pub(super) fn path(&self, what: &str) -> String {
        format!("/containers/{}{what}", self.name)
    }

    /// Returns the name under which the engine knows the image.
    pub(super) async fn engine_name(&self) -> Result<String, ContainerError> {
        let node = self.definition.env.get("QUORATE_NODE").map_or("", String::as_str);
        Ok(images::engine_name(self.image, node).await?)
    }

    /// Builds the JSON body of the request that creates the container.
    pub(super) fn create_request(&self, image: &str) -> Json {
        let Definition { args, env, dir, mounts, ports, limits, .. } = self.definition;
        // The node's data directory is not visible inside the container.
        let env = env.iter().filter(|(name, _)| *name != "QUORATE_DATA");
        let env: Vec<String> = env.map(|(name, value)| format!("{name}={value}")).collect();
        let (mut exposed, mut bound) = (json!({}), json!({}));
        for Port { ip, host, inside, protocol } in ports.iter().filter_map(|port| Port::read(port))
        {
            let inside = format!("{inside}/{protocol}");
            exposed[&inside] = json!({});
            let binding = json!({ "HostIp": ip, "HostPort": host.to_string() });
            match bound[&inside].as_array_mut() {
                Some(bindings) => bindings.push(binding),
                None => bound[&inside] = json!([binding]),
            }
        }
        let network = self.definition.container_network();
        let mut document = json!({
            "Image": image,
            "Env": env,
            "Labels": { "quorate.app": self.definition.name.as_str() },
            "ExposedPorts": exposed,
            "HostConfig": {
                "Binds": mounts,
                "NetworkMode": network,
                "PortBindings": bound,
                // The engine would restart the container without a lease.
                "RestartPolicy": { "Name": "no" },
                // Override the engine's default log driver. The node stores the output, so a small
                // log is enough.
                "LogConfig": { "Type": "json-file", "Config": { "max-size": "4m" } },
            },
        });
        if !args.is_empty() {
            document["Cmd"] = json!(args);
        }
        match self.definition.entrypoint.as_deref() {
            // Engines take an empty list for the image's own.
            Some([]) => document["Entrypoint"] = json!([""]),
            Some(entrypoint) => document["Entrypoint"] = json!(entrypoint),
            None => {}
        }
        if !self.definition.devices.is_empty() {
            let devices = self.definition.devices.iter().filter_map(|it| Device::read(it));
            document["HostConfig"]["Devices"] = devices.map(device_mapping).collect();
        }
        if let Some(dir) = dir {
            document["WorkingDir"] = json!(dir);
        }
        if let Some(user) = &self.definition.user {
            document["User"] = json!(user);
        }
        if let Some(signal) = self.definition.stop_signal {
            document["StopSignal"] = json!(signal);
        }
        set_limits(&mut document["HostConfig"], *limits);
        if let Some(name) = self.definition.fixed_host_name() {
            set_host_name(&mut document, name, network);
        }
        if !BUILT_IN_NETWORKS.contains(&network) {
            // The container's own name differs from node to node.
            let aliases = json!({ "Aliases": [self.definition.name.as_str()] });
            document["NetworkingConfig"]["EndpointsConfig"][network] = aliases;
        }
        document
    }

    /// Fails if a device or the network is missing, or if the engine would ignore a limit, as a
    /// rootless one may.
    async fn check_settings(&self) -> Result<(), ContainerError> {
        let Definition { network, limits, devices, .. } = self.definition;
        let mut devices = devices.iter().filter_map(|it| Device::read(it));
        if let Some(Device { host, .. }) = devices.find(|it| !Path::new(it.host).exists()) {
            return Err(ContainerError::NoDevice(host.to_owned()));
        }
        if let Some(name) = network.as_deref().filter(|it| !BUILT_IN_NETWORKS.contains(it)) {
            let found =
                self.engine.request(Method::GET, &format!("/networks/{name}"), None).await?;
            if found.status == StatusCode::NOT_FOUND {
                return Err(ContainerError::NoNetwork(name.to_owned()));
            }
        }
        if limits.is_empty() {
            return Ok(());
        }
        let info = self.engine.request(Method::GET, "/info", None).await?.json().await?;
        let lacks_cgroups = info["CgroupDriver"] == "none";
        if lacks_cgroups || limits.memory.is_some() && info["MemoryLimit"] == false {
            return Err(ContainerError::Limits);
        }
        Ok(())
    }

    /// Fails if another container with the same image has a restart policy, because the engine
    /// would start it without a lease.
    async fn check_no_other_starter(&self) -> Result<(), ContainerError> {
        let all = self
            .engine
            .request(Method::GET, "/containers/json?all=true", None)
            .await?
            .json()
            .await?;
        let is_named = |it: &Json| has_image(it, self.image) || has_image(it, unpinned(self.image));
        let may_be = |other: &&Json| is_named(other) || shows_image_id(other);
        for other in all.as_array().into_iter().flatten().filter(may_be) {
            let Some(id) = other["Id"].as_str() else { continue };
            let more =
                self.engine.request(Method::GET, &format!("/containers/{id}/json"), None).await?;
            let more = more.json().await?;
            let policy = more["HostConfig"]["RestartPolicy"]["Name"].as_str().unwrap_or("no");
            let is_same = is_named(other) || is_named(&more["Config"]);
            if is_same && !["", "no"].contains(&policy) {
                let name = more["Name"].as_str().unwrap_or(id).trim_start_matches('/');
                return Err(ContainerError::OtherStarter(name.to_owned(), policy.to_owned()));
            }
        }
        Ok(())
    }

    /// Fails if the engine could not create the container.
    pub(super) async fn inspect(&self) -> Result<(), ContainerError> {
        let path = format!("/images/{}/json", self.engine_name().await?);
        let image = self.engine.request(Method::GET, &path, None).await?;
        if image.status == StatusCode::NOT_FOUND {
            return Err(self.creation_error(image).await);
        }
        self.check_settings().await
    }

    async fn creation_error(&self, response: EngineResponse) -> ContainerError {
        let missing = response.status == StatusCode::NOT_FOUND;
        let why = response.error().await;
        let image = self.image.to_owned();
        match missing || why.to_string().to_lowercase().contains("no such image") {
            true => ContainerError::NoImage(image),
            false => ContainerError::Create(image, why),
        }
    }

    /// Fails if the container could not or must not be started. Returns the engine's name for its image.
    pub(super) async fn prepare(&self) -> Result<String, ContainerError> {
        let image = self.engine_name().await?;
        self.check_no_other_starter().await?;
        self.check_settings().await?;
        Ok(image)
    }

    pub(super) async fn create(&self, request: &Json) -> Result<(), ContainerError> {
        let path = format!("/containers/create?name={}", self.name);
        let made = self.engine.request(Method::POST, &path, Some(request)).await?;
        if made.status.is_success() { Ok(()) } else { Err(self.creation_error(made).await) }
    }

    pub(super) async fn start_created(&self) -> Result<(), ContainerError> {
        let started = self.engine.request(Method::POST, &self.path("/start"), None).await?;
        if !started.status.is_success() {
            return Err(ContainerError::Start(self.image.to_owned(), started.error().await));
        }
        Ok(())
    }

    /// Removes the containers of the program's commands. Podman keeps a container while another shares
    /// its network.
    async fn remove_commands(&self) -> Result<(), ContainerError> {
        let all = self.engine.request(Method::GET, "/containers/json?all=true", None).await?;
        let all = all.json().await?;
        let is_own = |it: &&Json| it["Labels"][COMMAND_LABEL] == self.name.as_str();
        let own = all.as_array().into_iter().flatten().filter(is_own);
        let ids: Vec<&str> = own.filter_map(|it| it["Id"].as_str()).collect();
        for id in ids {
            let kill = format!("/containers/{id}/kill?signal=KILL");
            self.engine.request(Method::POST, &kill, None).await?;
            let remove = format!("/containers/{id}?force=true&v=true");
            self.engine.request(Method::DELETE, &remove, None).await?;
        }
        Ok(())
    }

    /// Kills and removes it.
    pub(super) async fn destroy(&self) {
        // Kill first, because a removal may wait for the container to stop.
        let _ = self.engine.request(Method::POST, &self.path("/kill?signal=KILL"), None).await;
        self.remove().await;
    }

    pub(super) async fn remove(&self) {
        loop {
            let removed =
                self.engine.request(Method::DELETE, &self.path("?force=true&v=true"), None).await;
            match removed.map(|answer| answer.status) {
                Ok(status) if status.is_success() || status == StatusCode::NOT_FOUND => return,
                Ok(_) => {
                    if let Err(why) = self.remove_commands().await {
                        tracing::warn!(container = %self.name, why = why.to_string(), "cannot remove the containers of its commands; trying again");
                    }
                    sleep(REMOVE_RETRY_DELAY).await;
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }
}

/// Runs a health check in the container `name`: `command`, or else the image's own.
pub(super) async fn exec(
    engine: &Engine,
    name: &str,
    command: &[String],
    env: &Variables,
    secrets: &Redactor,
) -> Result<(), ContainerError> {
    let command = match command {
        [] => {
            let found =
                engine.request(Method::GET, &format!("/containers/{name}/json"), None).await?;
            if !found.status.is_success() {
                return Err(found.error().await.into());
            }
            health_command(&found.json().await?)?
        }
        command => json!(command),
    };
    let env: Vec<String> = env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    exec_with(engine, name, json!({ "Cmd": command, "Env": env }), secrets).await
}

/// Runs the command that `exec` describes in the container `name`.
pub(super) async fn exec_with(
    engine: &Engine,
    name: &str,
    mut exec: Json,
    secrets: &Redactor,
) -> Result<(), ContainerError> {
    let call = async |method, path: String, body: Option<Json>| {
        let response = engine.request(method, &path, body.as_ref()).await?;
        if response.status.is_success() { Ok(response) } else { Err(response.error().await) }
    };
    exec["AttachStdout"] = json!(true);
    exec["AttachStderr"] = json!(true);
    let exec =
        call(Method::POST, format!("/containers/{name}/exec"), Some(exec)).await?.json().await?;
    let id = exec["Id"].as_str().unwrap_or_default();
    let mut stream = call(Method::POST, format!("/exec/{id}/start"), Some(json!({}))).await?;
    let mut left = Vec::new();
    let mut tail = Tail::default();
    while let Ok(Some(piece)) = stream.next_chunk().await {
        left.extend_from_slice(&piece);
        let mut output = Vec::new();
        left.drain(..forward_frames(&left, &mut output));
        tail.push(&output);
    }
    loop {
        let state = call(Method::GET, format!("/exec/{id}/json"), None).await?.json().await?;
        match state["ExitCode"].as_i64().filter(|_| state["Running"] != true) {
            Some(0) => return Ok(()),
            Some(code) => {
                return Err(ContainerError::Unhealthy(Failure::exited(
                    Some(code as i32),
                    &tail,
                    secrets,
                )));
            }
            None => sleep(REMOVE_RETRY_DELAY).await,
        }
    }
}

fn set_limits(host_config: &mut Json, limits: Limits) {
    if let Some(memory) = limits.memory {
        host_config["Memory"] = json!(memory.bytes());
        // This is the sum of memory and swap.
        host_config["MemorySwap"] = json!(memory.bytes());
    }
    if let Some(cpu) = limits.cpu {
        host_config["CpuPeriod"] = json!(CPU_PERIOD_US);
        host_config["CpuQuota"] = json!(cpu.percent() * CPU_PERIOD_US / 100);
    }
}

fn set_host_name(request: &mut Json, name: &str, network: &str) {
    request["Hostname"] = json!(name);
    // An engine lists the name in `/etc/hosts` only if the container has an address of its own.
    if ["host", "none"].contains(&network) {
        let names = [name].into_iter().chain(name.split_once('.').map(|(short, _)| short));
        request["HostConfig"]["ExtraHosts"] = names.map(|it| format!("{it}:127.0.0.1")).collect();
    }
}

fn device_mapping(device: Device<'_>) -> Json {
    json!({
        "PathOnHost": device.host,
        "PathInContainer": device.inside,
        "CgroupPermissions": device.permissions,
    })
}

/// Returns the command of a container's `HEALTHCHECK`.
fn health_command(container: &Json) -> Result<Json, ContainerError> {
    match container["Config"]["Healthcheck"]["Test"].as_array().map(Vec::as_slice) {
        Some([kind, command @ ..]) if kind == "CMD" => Ok(json!(command)),
        Some([kind, script]) if kind == "CMD-SHELL" => Ok(json!(["/bin/sh", "-c", script])),
        _ => Err(ContainerError::NoHealthCheck),
    }
}

/// Returns whether the `Image` field of a list entry or of a container's `Config` names `image`,
/// with or without a registry prefix.
fn has_image(container: &Json, image: &str) -> bool {
    let (actual, image) =
        (short_name(container["Image"].as_str().unwrap_or("")), short_name(image));
    actual == image || actual.ends_with(&format!("/{image}"))
}

/// Returns whether the list entry shows an image ID instead of a name, which happens once the tag
/// is pulled or built again. `Config.Image` still has the name.
fn shows_image_id(container: &Json) -> bool {
    let image = container["Image"].as_str().unwrap_or("");
    image.strip_prefix("sha256:").unwrap_or(image).bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Normalizes an image reference: strips the default registry and namespace, and leaves either a
/// tag or a digest.
fn short_name(reference: &str) -> String {
    let defaults = ["docker.io/", "index.docker.io/", "registry-1.docker.io/", "library/"];
    let short =
        defaults.iter().fold(reference, |name, part| name.strip_prefix(part).unwrap_or(name));
    let (name, digest) = short.split_once('@').unwrap_or((short, ""));
    match (name.rsplit('/').next().is_some_and(|last| last.contains(':')), digest) {
        (true, _) => name.to_owned(),
        (false, "") => format!("{name}:latest"),
        (false, _) => short.to_owned(),
    }
}

/// Writes the payload of each complete output frame in `bytes` to `out`, and returns the number of
/// bytes consumed.
pub(super) fn forward_frames(bytes: &[u8], out: &mut impl Write) -> usize {
    let mut at = 0;
    while let Some(header) = bytes[at..].first_chunk::<HEADER_BYTES>() {
        let length = u32::from_be_bytes([header[4], header[5], header[6], header[7]]) as usize;
        let Some(payload) = bytes.get(at + HEADER_BYTES..at + HEADER_BYTES + length) else { break };
        // A write fails only if the output no longer has a reader.
        let _ = out.write_all(payload);
        at += HEADER_BYTES + length;
    }
    let _ = out.flush();
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_resolves_without_an_address_and_memory_includes_swap() {
        let mut request = json!({});
        set_host_name(&mut request, "mq.lan", "bridge");
        assert_eq!(request, json!({ "Hostname": "mq.lan" }));
        set_host_name(&mut request, "mq.lan", "host");
        let config = &mut request["HostConfig"];
        assert_eq!(config["ExtraHosts"], json!(["mq.lan:127.0.0.1", "mq:127.0.0.1"]));
        set_limits(config, Limits { memory: "8M".parse().ok(), cpu: None });
        assert_eq!([&config["Memory"], &config["MemorySwap"]], [8 << 20; 2]);
    }

    #[test]
    fn only_complete_frames_are_forwarded() {
        let bytes = b"\x01\0\0\0\0\0\0\x03hi\n\x02\0\0\0\0\0\0\x04oh";
        let mut output = Vec::new();
        assert_eq!(forward_frames(bytes, &mut output), 11);
        assert_eq!(output, b"hi\n");
    }

    #[test]
    fn an_image_is_known_with_and_without_its_registry() {
        for (actual, image, same) in [
            ("shop:7", "shop:7", true),
            ("docker.io/library/shop:latest", "shop", true),
            ("localhost/shop:7", "shop:7", true),
            ("workshop:7", "shop:7", false),
            ("shop:8", "shop:7", false),
            ("localhost:5000/shop", "shop:latest", true),
            ("shop:7", "docker.io/library/shop:7", true),
            ("acme/shop", "index.docker.io/acme/shop:latest", true),
            ("shop:7@sha256:0a1b", "shop:7", true),
            ("shop:7", "registry.example/shop:7", false),
        ] {
            assert_eq!(has_image(&json!({ "Image": actual }), image), same, "{actual} {image}");
        }
    }
}
