//! External services that were registered on this node with a health check. The node checks them
//! and publishes their health until they are deregistered.
//!
//! The registrations are stored in a file in the data directory, so checking resumes after a
//! restart. Only a client with access to this node can make it connect to a port on its machine.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::apps::definition::Check;
use quorate_core::apps::record::encode;
use quorate_core::apps::service::{Answers, Registration, State, key};
use quorate_core::apps::values::Name;
use quorate_core::machine::sorted::SortedMap;
use quorate_programs::probe::Probe;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::presence::EphemeralKeys;
use quorate_runtime_tokio::task;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use crate::services::{instance, replace};

const FILE: &str = "services.json";
/// Maximum number of external instances that one node health-checks.
const MAX_INSTANCES: usize = 1_024;
/// Interval between checks of an instance that is not passing.
const FAILING_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The external instances that this node health-checks. See the [module documentation](self).
#[derive(Debug)]
pub(crate) struct ExternalServices {
    node: Node,
    notes: EphemeralKeys,
    file: PathBuf,
    all: Mutex<SortedMap<(Name, Name), CheckedInstance>>,
}

#[derive(Debug)]
struct CheckedInstance {
    registration: Registration,
    _check_task: AbortOnDropHandle<()>,
}

/// One registration, as stored in the file.
#[derive(Debug, Serialize, Deserialize)]
struct StoredRegistration {
    service: Name,
    id: Name,
    registration: Registration,
}

impl ExternalServices {
    /// Starts checking all instances that are registered in the file in `data`.
    pub(crate) fn open(node: Node, notes: EphemeralKeys, data: &Path) -> ExternalServices {
        let services =
            ExternalServices { node, notes, file: data.join(FILE), all: Mutex::default() };
        let lines = read(&services.file).unwrap_or_else(|error| {
            let file = services.file.display();
            warn!(%file, %error, "cannot read the services that were registered on this node: register them again");
            Vec::new()
        });
        let mut all = services.all();
        for StoredRegistration { service, id, registration } in lines {
            let care = services.start_checking(&service, &id, registration);
            all.insert((service, id), care);
        }
        drop(all);
        services
    }

    fn all(&self) -> MutexGuard<'_, SortedMap<(Name, Name), CheckedInstance>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has(&self, service: &Name, id: &Name) -> bool {
        self.all().contains_key(&(service.clone(), id.clone()))
    }

    pub(crate) fn put(
        &self,
        service: &Name,
        id: &Name,
        registration: Registration,
    ) -> io::Result<()> {
        let (mut all, instance_key) = (self.all(), (service.clone(), id.clone()));
        if all.get(&instance_key).is_some_and(|care| care.registration == registration) {
            return Ok(());
        }
        if all.len() >= MAX_INSTANCES && !all.contains_key(&instance_key) {
            let why = format!(
                "this node already checks the maximum of {MAX_INSTANCES} instances: register this one \
                 with `ttl`, or on another node"
            );
            return Err(io::Error::other(why));
        }
        let mut lines = lines(&all, &instance_key);
        lines.push(StoredRegistration {
            service: service.clone(),
            id: id.clone(),
            registration: registration.clone(),
        });
        self.write(&lines)?;
        let care = self.start_checking(service, id, registration);
        all.insert(instance_key, care);
        Ok(())
    }

    pub(crate) fn remove(&self, service: &Name, id: &Name) -> io::Result<()> {
        let (mut all, instance_key) = (self.all(), (service.clone(), id.clone()));
        self.write(&lines(&all, &instance_key))?;
        all.remove(&instance_key);
        self.notes.set(key(service, id.as_str()), None);
        Ok(())
    }

    fn write(&self, lines: &[StoredRegistration]) -> io::Result<()> {
        replace(&self.file, &serde_json::to_string_pretty(lines)?)
    }

    fn start_checking(
        &self,
        service: &Name,
        id: &Name,
        registration: Registration,
    ) -> CheckedInstance {
        let key = key(service, id.as_str());
        let asking =
            check_periodically(self.node.clone(), self.notes.clone(), key, registration.clone());
        CheckedInstance { registration, _check_task: AbortOnDropHandle::new(task::spawn(asking)) }
    }
}

/// Returns all registrations except the one with the key `instance_key`.
fn lines(
    all: &SortedMap<(Name, Name), CheckedInstance>,
    instance_key: &(Name, Name),
) -> Vec<StoredRegistration> {
    let others = all.iter().filter(|(other, _)| *other != instance_key);
    let line = |((service, id), care): (&(Name, Name), &CheckedInstance)| StoredRegistration {
        service: service.clone(),
        id: id.clone(),
        registration: care.registration.clone(),
    };
    others.map(line).collect()
}

fn read(file: &Path) -> io::Result<Vec<StoredRegistration>> {
    match fs::read(file) {
        Ok(text) => Ok(serde_json::from_slice(&text)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Checks an instance periodically and publishes its health.
async fn check_periodically(
    node: Node,
    notes: EphemeralKeys,
    key: String,
    registration: Registration,
) {
    let check = Check::default();
    let [every, within] = [check.every, check.within].map(|span| Duration::from_millis(span.0));
    let probe_at = |host: &str| match &registration.check {
        Some(readiness) => Probe::new(readiness.clone(), vec![host.to_owned()]),
        None => Probe::of_address(host.to_owned(), registration.port),
    };
    let mut host = instance(&node, &registration).address;
    let mut probe = probe_at(&host);
    let mut answers = Answers::none(check.failures);
    loop {
        let mut instance = instance(&node, &registration);
        if instance.address != host {
            host.clone_from(&instance.address);
            probe = probe_at(&host);
        }
        let answer = probe.check(within).await;
        instance.state = answers.heard(answer.is_ok());
        instance.why = answer.err().map_or_default(|error| error.to_string());
        let wait = if instance.state == State::Passing { every } else { FAILING_CHECK_INTERVAL };
        notes.set(key.clone(), Some(encode(&instance)));
        sleep(wait).await;
    }
}
