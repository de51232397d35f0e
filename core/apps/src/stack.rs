//! The setting `stack`: a Compose project that runs as one singleton, with all its data in one volume.
//!
//! `quorate deploy` writes this setting. The project itself has passwords, so it is a secret, and the
//! definition has only what the cluster decides by: the services, their images and their ports.
//!
//! A stack's program is the process that watches its containers. The services are a
//! [step](crate::activation::Step::Services) of their own, so a new version repeats that step while the
//! program, the volume and the unchanged containers stay.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::values::secret_name::SecretName;
use crate::values::{Name, ValidationError};

#[doc(hidden)]
pub mod delivery;
pub mod health;
#[doc(hidden)]
pub mod path;
#[doc(hidden)]
pub mod plan;
pub mod restart;
#[cfg(test)]
mod tests;

/// The name of a stack's volume.
pub const VOLUME: &str = "stack";
/// The name under which Compose's own output is kept, beside that of the jobs.
pub const OUTPUT_NAME: &str = "compose";
/// The option with the IDs of the directories and repositories from which a stack was deployed.
#[doc(hidden)]
pub const DIRECTORIES: &str = "directories";
/// Maximum number of services in a stack.
pub const MAX_SERVICES: usize = 128;
/// Maximum number of ports that a stack publishes.
pub const MAX_PORTS: usize = 2_048;
/// Maximum number of entries in each other list of a stack.
pub const MAX_ENTRIES: usize = 512;
/// Number of hexadecimal digits that end the name of a project's secret.
const SECRET_DIGITS: usize = 8;

/// A Compose project.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Stack {
    /// The secret that has the project, with the values of its variables. Each version has its own.
    pub project: SecretName,
    /// The service to which the ingress sends HTTP requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub web: Option<String>,
    /// The replicated volumes and directories that its services write to.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub data: BTreeSet<String>,
    /// What its services use of the machine, and which is not replicated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local: Vec<Local>,
    /// The services, by name.
    pub services: BTreeMap<String, Service>,
    /// The options of the last `quorate deploy`, which the next one continues to use.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, Vec<String>>,
    /// Where its data is, and what is open. A stack that 0.3.0 has deployed gets one with its next deploy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<plan::Plan>,
}

/// One service of a [`Stack`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackService"))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Service {
    /// Its image, with the digest once it is deployed.
    pub image: String,
    /// Whether a deploy keeps that digest while the name stays the same, so that a database is not
    /// upgraded by accident.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub keeps_image: bool,
    /// The ports that it takes on its machine, as in `8080/tcp`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ports: BTreeSet<String>,
    /// The `listen` ports in `tcp` that the ingress forwards to it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tcp: BTreeSet<u16>,
}

/// Something that stays behind when a stack moves.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackLocal"))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Local {
    /// What it is, and which service uses it.
    pub what: String,
    /// What to do about it, if 0.3.0 has left data out without asking.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

impl Local {
    /// Creates the entry.
    #[must_use]
    pub fn new(what: String, remedy: Option<String>) -> Local {
        Local { what, remedy }
    }
}

/// Returns the name of a secret for a version of the project of `app`.
#[must_use]
pub fn secret_name(app: &Name, version: u32) -> SecretName {
    let name = format!("{}{version:0SECRET_DIGITS$X}", secret_prefix(app));
    name.parse().expect("an application's name is short, and has letters, digits and hyphens")
}

/// Returns whether `secret` is a name that [`secret_name`] returns for `app`.
#[must_use]
pub fn is_secret_of(app: &Name, secret: &str) -> bool {
    let version = secret.strip_prefix(&secret_prefix(app)).unwrap_or_default();
    version.len() == SECRET_DIGITS && version.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn secret_prefix(app: &Name) -> String {
    format!("COMPOSE_{}_", app.as_str().to_uppercase().replace('-', "_"))
}

impl Stack {
    /// Creates a stack without services.
    #[must_use]
    pub fn new(project: SecretName) -> Stack {
        Stack {
            project,
            web: None,
            data: BTreeSet::new(),
            local: Vec::new(),
            services: BTreeMap::new(),
            options: BTreeMap::new(),
            plan: None,
        }
    }

    /// Returns the service to which the ingress forwards its TCP port `listen`, or else HTTP.
    #[must_use]
    pub fn forwarded_service(&self, listen: Option<u16>) -> Option<&String> {
        let Some(listen) = listen else { return self.web.as_ref() };
        self.services.iter().find(|(_, it)| it.tcp.contains(&listen)).map(|(name, _)| name)
    }

    /// Returns the service that a command means: `requested`, or else the web service or the only one.
    ///
    /// # Errors
    ///
    /// Lists the services if there is no such service, or no obvious one.
    pub fn service(&self, requested: Option<&str>) -> Result<&String, ValidationError> {
        let only = self.services.keys().next().filter(|_| self.services.len() == 1);
        let found = match requested {
            Some(name) => self.services.get_key_value(name).map(|(name, _)| name),
            None => self.web.as_ref().or(only),
        };
        found.ok_or_else(|| {
            let all = self.services.keys().map(String::as_str).collect::<Vec<_>>().join("`, `");
            ValidationError(match requested {
                Some(name) => {
                    format!("there is no service `{}`: choose one of `{all}`", name.escape_debug())
                }
                None => format!("the stack has several services: name one of `{all}`"),
            })
        })
    }

    /// Returns the parts that decide which containers run.
    pub(crate) fn essence(&self) -> Stack {
        let essence = |it: &Service| Service { keeps_image: false, ..it.clone() };
        let services = self.services.iter().map(|(name, it)| (name.clone(), essence(it)));
        let project = self.project.clone();
        Stack { web: self.web.clone(), services: services.collect(), ..Stack::new(project) }
    }
}
