//! Runs a program's [named health checks](quorate_core::apps::service::checks).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::lifecycle::agent::Command;
use quorate_core::apps::service::checks::dependencies;
use quorate_core::apps::service::health::ServiceChecks;
use quorate_core::apps::values::{Name, Span};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::backend::errors::ContainerError;
use crate::probe::{Probe, ProbeError};
use crate::redaction::Redactor;
use crate::{backend, command};

/// Maximum interval between attempts while the program is starting, in milliseconds.
const STARTUP_INTERVAL_MS: u64 = 500;

/// Why a check has failed.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error(transparent)]
    Container(#[from] ContainerError),
    #[error(transparent)]
    Command(#[from] command::Failure),
    #[error("it did not finish within {0}")]
    Timeout(Span),
}

pub struct Checker {
    name: Name,
    /// The definition, with the program's complete environment.
    definition: Arc<Definition>,
    binary: PathBuf,
    probe: Option<Probe>,
    secrets: Redactor,
}

impl Checker {
    /// Returns a program's checks, each after its dependencies. `node` is the node's address.
    pub fn all(
        definition: Definition,
        binary: &Path,
        node: Option<&str>,
        secrets: &Redactor,
    ) -> Vec<Checker> {
        let definition = Arc::new(definition);
        let probe = |ready| Probe::of_app(&Definition { ready, ..(*definition).clone() }, node);
        let all = definition.health.iter().map(|(name, check)| Checker {
            name: name.clone(),
            definition: Arc::clone(&definition),
            binary: binary.to_owned(),
            probe: check.probe.clone().map(probe),
            secrets: secrets.clone(),
        });
        let mut all: Vec<Checker> = all.collect();
        all.sort_by_key(|it| dependencies(&definition.health, &it.name).len());
        all
    }

    async fn check(&mut self) -> Result<(), CheckError> {
        let check = &self.definition.health[&self.name];
        let within = Duration::from_millis(check.within.0);
        if let Some(probe) = &mut self.probe {
            return Ok(probe.check(within).await?);
        }
        if self.definition.image.is_some() {
            let exec = backend::exec_in_container(&self.definition, &check.run, &self.secrets);
            let result = timeout(within, exec).await;
            return Ok(result.map_err(|_| CheckError::Timeout(check.within))??);
        }
        let command = command::prepare(&self.binary, &self.definition, &check.run);
        Ok(command::run(command, check.within, &self.secrets).await?)
    }

    /// Waits until the check passes, unless the program is ready without it.
    pub async fn until_passing(&mut self, run: u64, agent: &mpsc::Sender<Command>) {
        let check = self.definition.health[&self.name].clone();
        while check.is_vital()
            && let Err(why) = self.check().await
        {
            let answer = Err(format!("the health check `{}` fails: {why}", self.name));
            let _ =
                agent.send(Command::Asked { app: self.definition.name.clone(), run, answer }).await;
            sleep(Duration::from_millis(check.every.0.min(STARTUP_INTERVAL_MS))).await;
        }
    }

    /// Reports each result to the program's `services` and to the agent, until it is dropped.
    pub async fn repeat(
        mut self,
        run: u64,
        agent: mpsc::Sender<Command>,
        services: Option<watch::Sender<ServiceChecks>>,
    ) {
        loop {
            let app = self.definition.name.clone();
            let check = self.name.clone();
            let result = self.check().await.map_err(|error| error.to_string());
            // This comes first, because the runner publishes the services after each command.
            if let Some(services) = &services {
                services.send_modify(|all| all.record(&check, result.as_ref().err()));
            }
            let _ = agent.send(Command::Checked { app, run, check, result }).await;
            sleep(Duration::from_millis(self.definition.health[&self.name].every.0)).await;
        }
    }
}
