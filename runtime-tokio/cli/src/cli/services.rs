//! `quorate service`: registers and finds services in the service catalogue.

use std::io::{self, Write};

use clap::{Args, Subcommand};
use quorate_app_host::services::prometheus::host_and_port;
use quorate_core::apps::service::Registration;
use quorate_core::apps::service::catalog::Filter;
use quorate_core::apps::values::{Name, Ready, Span};

use super::output::{Output, OutputKind, Show};
use super::text::{column, line};
use quorate_control::protocol::service::{
    InstanceDoc, ServiceAnswer, ServiceChange, ServiceRequest,
};
use quorate_control::protocol::{Blob, Failure, Request};

/// Timeout for each request to the cluster, in milliseconds.
const TIMEOUT_MS: u64 = 5_000;
const STALE: &str = "  (may be stale: the cluster has no leader)";

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ServiceCommand {
    /// List all services and how many of their instances are healthy
    List,
    /// List the healthy instances of a service, or search all services by tag or metadata
    Find {
        /// The service's name [default: all services]
        service: Option<Name>,
        #[command(flatten)]
        with: InstanceLabels,
        /// Include unhealthy instances
        #[arg(long)]
        all: bool,
    },
    /// Register an external service, with a health check or a TTL
    Register(Box<Register>),
    /// Remove a registered instance from the service catalogue
    Deregister {
        /// The service's name
        service: Name,
        /// The instance's id, as shown by `quorate service find`
        id: String,
    },
    /// Print the current instances, then stream every change
    Watch {
        /// Watch only this service
        service: Option<Name>,
        #[command(flatten)]
        with: InstanceLabels,
        /// Wait for one change, print only that, and exit
        #[arg(long)]
        once: bool,
    },
}

/// The tags and metadata of a service instance, to register or to filter by.
#[derive(Args, Clone, Debug)]
pub(super) struct InstanceLabels {
    /// A tag that the instance has (repeatable)
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// A metadata pair that the instance has (repeatable)
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    meta: Vec<(String, String)>,
}

#[derive(Args, Clone, Debug)]
pub(super) struct Register {
    /// The service's name
    service: Name,
    /// The port on which the instance listens
    #[arg(long)]
    port: u16,
    /// The instance's id, unique within the service [default: its address and port]
    #[arg(long)]
    id: Option<Name>,
    #[command(flatten)]
    with: InstanceLabels,
    /// The IP address or host name at which clients reach the instance [default: this node's
    /// address]
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// The health check that this node runs: `tcp:8080` or `http://127.0.0.1:8080/health` [default:
    /// TCP on --port]
    #[arg(long, value_name = "HOW", conflicts_with = "ttl")]
    check: Option<Ready>,
    /// Use a TTL instead of a health check: the instance must register again within this time
    #[arg(long, value_name = "TIME")]
    ttl: Option<Span>,
}

impl ServiceCommand {
    /// Returns whether the command is a watch that exits after the first change.
    pub(super) fn wants_one_change(&self) -> bool {
        matches!(self, ServiceCommand::Watch { once: true, .. })
    }
}

/// Converts a `quorate service` command into its control request.
pub(super) fn request(command: ServiceCommand) -> Request {
    let wanted =
        |service, InstanceLabels { tags, meta }, is_well| Filter { service, tags, meta, is_well };
    let request = match command {
        ServiceCommand::List => ServiceRequest::List,
        ServiceCommand::Find { service, with, all } => {
            ServiceRequest::Find { wanted: wanted(service, with, !all) }
        }
        ServiceCommand::Watch { service, with, .. } => {
            ServiceRequest::Watch { wanted: wanted(service, with, false) }
        }
        ServiceCommand::Register(register) => {
            let Register { service, port, id, with, address, check, ttl } = *register;
            let (tags, meta) = (with.tags.into_iter().collect(), with.meta.into_iter().collect());
            let registration = Registration { port, tags, meta, address, check, ttl };
            ServiceRequest::Register { service, id, registration: Box::new(registration) }
        }
        ServiceCommand::Deregister { service, id } => ServiceRequest::Deregister { service, id },
    };
    Request::Service { timeout_ms: TIMEOUT_MS, ask: request }
}

fn pair(text: &str) -> Result<(String, String), Failure> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let pair = pair.map(|(name, value)| (name.to_owned(), value.to_owned()));
    pair.ok_or_else(|| Failure::usage("expected NAME=VALUE, such as `version=7`"))
}

impl Show for ServiceAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            ServiceAnswer::Listed { service, instances, well, tags, stale } => {
                write!(out, "{service:<20} {well} of {instances} healthy")?;
                tags.iter().try_for_each(|tag| write!(out, "  {}", plain(tag)))?;
                writeln!(out, "{}", if *stale { STALE } else { "" })
            }
            ServiceAnswer::Instance(it) if out.shows() == OutputKind::AllServices => {
                writeln!(out, "{:<20} {}", it.service, instance_row(it))
            }
            ServiceAnswer::Instance(instance) => writeln!(out, "{}", instance_row(instance)),
            ServiceAnswer::Change(change) => match change {
                ServiceChange::Now(it) => {
                    writeln!(out, "  {:<20} {}", it.service, instance_row(it))
                }
                ServiceChange::Changed(it) => {
                    writeln!(out, "* {:<20} {}", it.service, instance_row(it))
                }
                ServiceChange::Live => writeln!(out, "-- live changes follow --"),
                ServiceChange::Deleted { service, id } => {
                    writeln!(out, "- {service:<20} {}", plain(id))
                }
            },
            ServiceAnswer::Done { service, id, done, why } => {
                writeln!(out, "{} is {done} as an instance of {service}", plain(id))?;
                if !why.is_empty() {
                    out.print_note(&format!(
                        "not healthy yet, so it receives no traffic: {}",
                        plain(why)
                    ))?;
                }
                Ok(())
            }
        }
    }
}

/// Formats an instance: its address, health, node, id, tags and metadata.
fn instance_row(instance: &InstanceDoc) -> String {
    let InstanceDoc { id, address, port, tags, meta, state, node, app, why, .. } = instance;
    let endpoint = host_and_port(address, *port);
    let id = app.as_ref().unwrap_or(id);
    let mut text = format!("{endpoint:<24} {:<8}  {}  {}", state.as_str(), column(node), plain(id));
    tags.iter().for_each(|tag| text += &format!("  {}", plain(tag)));
    meta.iter()
        .for_each(|(name, value)| text += &format!("  {}", plain(&format!("{name}={value}"))));
    if !why.is_empty() {
        text += &format!("  ({})", plain(why));
    }
    if instance.stale {
        text += STALE;
    }
    text
}

/// Escapes untrusted text so that it is safe to print at a terminal.
fn plain(text: &str) -> String {
    line(&Blob::from(text.as_bytes()))
}
