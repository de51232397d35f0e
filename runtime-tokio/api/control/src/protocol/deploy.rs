//! Replies about secrets, and about an application's ingress, jobs and use of resources.

use quorate_core::apps::jobs::Run;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A secret, without its value.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SecretDoc {
    pub name: String,
    /// When it was set, in milliseconds since the Unix epoch.
    pub set_ms: u64,
    /// The applications that use it.
    pub apps: Vec<String>,
    /// The nodes that can decrypt it.
    pub nodes: Vec<String>,
}

/// How clients reach an application, and what runs beside it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct DeploymentDoc {
    /// The URLs at which the ingress serves it.
    pub urls: Vec<String>,
    /// The TCP ports that the ingress forwards to it.
    pub tcp_ports: Vec<u16>,
    pub certificates: Vec<CertificateDoc>,
    pub jobs: Vec<JobDoc>,
    /// When its latest release command began, in milliseconds since the Unix epoch.
    pub release_ms: Option<u64>,
    /// When an earlier attempt began that has failed or was rolled back, unless a restore has undone it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_release_ms: Option<u64>,
    /// The nodes to which it would follow the applications in its `place.beside`, in place of standbys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub follows_to: Vec<String>,
}

impl DeploymentDoc {
    pub(crate) fn is_empty(&self) -> bool {
        *self == DeploymentDoc::default()
    }
}

/// A host name's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CertificateDoc {
    pub host: String,
    /// When it expires, in milliseconds since the Unix epoch, or `None` if there is none yet.
    pub expires_ms: Option<u64>,
}

/// A scheduled job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct JobDoc {
    pub name: String,
    pub schedule: String,
    pub time_zone: String,
    /// The latest runs, oldest first.
    pub runs: Vec<Run>,
}

/// What a program and its descendants used at one time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct UsageDoc {
    /// The time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The processor time since the previous sample, in thousandths of a core.
    pub millicores: u64,
    /// The resident memory.
    pub memory_bytes: u64,
}
