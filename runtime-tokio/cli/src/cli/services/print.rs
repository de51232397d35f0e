//! Human-readable output for `quorate service`.

use std::io::{self, Write};

use quorate_app_host::services::prometheus::host_and_port;

use crate::cli::output::{Output, OutputKind, Show};
use crate::cli::text::{column, line};
use quorate_control::protocol::Blob;
use quorate_control::protocol::service::{InstanceDoc, ServiceAnswer, ServiceChange};

const STALE: &str = "  (may be stale: the cluster has no leader)";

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
