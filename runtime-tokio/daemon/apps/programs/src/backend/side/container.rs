//! The one-off container of a command. It has the program's image, mounts, user and limits, but neither
//! its entrypoint nor its published ports.

use quorate_core::apps::definition::Definition;
use serde_json::{Value as Json, json};

use super::Sandbox;
use super::init::INIT;
use super::link::Link;
use crate::backend::Variables;
use crate::backend::container::{COMMAND_LABEL, Container};
use crate::backend::errors::ContainerError;
use crate::backend::{BackendError, OneOff, attach, container_gate};

pub(super) struct OneOffContainer<'a> {
    container: Container<'a>,
    definition: &'a Definition,
    /// The name of the program's container.
    program: String,
    program_has_begun: bool,
    /// The engine's name for the image, and the mounts, once it is prepared.
    image: String,
    mounts: Vec<String>,
}

impl<'a> OneOffContainer<'a> {
    pub(super) fn new(
        definition: &'a Definition,
        one_off: &OneOff,
    ) -> Result<OneOffContainer<'a>, BackendError> {
        let mut container = Container::new(definition)?;
        let program = container.name.clone();
        container.name = format!("{program}-{}", one_off.id);
        Ok(OneOffContainer {
            container,
            definition,
            program,
            program_has_begun: one_off.program_has_begun,
            image: String::new(),
            mounts: Vec::new(),
        })
    }

    /// Returns whether it joins the network of the program's container, to reach it at `localhost`.
    fn shares_network(&self) -> bool {
        self.program_has_begun && self.definition.container_network() != "host"
    }

    fn create_request(&mut self) -> Result<Json, ContainerError> {
        let mut request = self.container.create_request(&self.image);
        // The command gets its variables through the link. An alias would attract the program's clients.
        remove_keys(&mut request, &["Env", "ExposedPorts", "NetworkingConfig", "StopSignal"]);
        remove_keys(&mut request["HostConfig"], &["PortBindings"]);
        request["Entrypoint"] = json!(container_gate::mount_binary(&mut self.mounts)?);
        request["Cmd"] = json!([INIT]);
        request["Labels"][COMMAND_LABEL] = json!(self.program);
        request["Healthcheck"] = json!({ "Test": ["NONE"] });
        for key in ["OpenStdin", "StdinOnce", "AttachStdin", "AttachStdout", "AttachStderr"] {
            request[key] = json!(true);
        }
        request["HostConfig"]["Binds"] = json!(self.mounts);
        request["HostConfig"]["LogConfig"] = json!({ "Type": "none" });
        if self.shares_network() {
            request["HostConfig"]["NetworkMode"] = json!(format!("container:{}", self.program));
            remove_keys(&mut request["HostConfig"], &["ExtraHosts"]);
        }
        Ok(request)
    }
}

impl Sandbox for OneOffContainer<'_> {
    async fn prepare(&mut self) -> Result<Variables, BackendError> {
        self.image = match self.program_has_begun {
            true => self.container.engine_name().await?,
            false => self.container.prepare().await?,
        };
        let (mounts, env) = container_gate::share_data(self.definition)?;
        self.mounts = mounts;
        Ok(env)
    }

    async fn start(&mut self) -> Result<Link, BackendError> {
        let mut request = self.create_request()?;
        let mut created = self.container.create(&request).await;
        // With a shared network, Docker refuses a host name and uses the program's. Podman needs one.
        if created.is_err() && self.shares_network() && request.get("Hostname").is_some() {
            remove_keys(&mut request, &["Hostname"]);
            created = self.container.create(&request).await;
        }
        created?;
        let (orders, reports) = attach::open(&self.container.engine, &self.container.name)
            .map_err(ContainerError::Attach)?;
        self.container.start_created().await?;
        Ok(Link { orders: Box::new(orders), reports: Box::new(reports) })
    }

    fn binary(&self) -> Result<Vec<String>, BackendError> {
        Ok(container_gate::mount_binary(&mut Vec::new())?)
    }

    async fn remove(&mut self) {
        self.container.destroy().await;
    }
}

fn remove_keys(object: &mut Json, keys: &[&str]) {
    if let Some(object) = object.as_object_mut() {
        object.retain(|key, _| !keys.contains(&key.as_str()));
    }
}
