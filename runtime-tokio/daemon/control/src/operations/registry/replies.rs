//! The replies that several of these operations send.

use std::io::{self, Write};

use quorate_core::registry;
use quorate_units::format_millis_exact;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::output::{Output, OutputKind, Show};
use crate::client::text::{KEY_COLUMN, line, short};
use crate::cluster::unexpected_reply;
use crate::protocol::cluster::{HolderDoc, KeyDoc};
use crate::protocol::{Document, Failure, Tags};

impl Document for KeyDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "item");

    fn value_bytes(&self) -> usize {
        self.value.0.len()
    }
}

impl Show for KeyDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        if out.shows() == OutputKind::Value {
            out.value(&self.value.0)?;
            return out.print_note(&key_metadata(self));
        }

        if out.shown() == 1 {
            writeln!(out, "{:<KEY_COLUMN$} {:>8} {:>7}  value", "key", "revision", "version")?;
        }
        let lease = self.lease.map_or_default(|lease| format!("  (lease {lease})"));
        let (key, value) = (line(&self.key), line(&self.value));
        let KeyDoc { mod_revision, version, .. } = self;
        writeln!(out, "{key:<KEY_COLUMN$} {mod_revision:>8} {version:>7}  {value}{lease}")
    }
}

/// A registry key was written.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WrittenRegistryKey")]
pub struct WrittenDoc {
    pub revision: u64,
    pub version: u64,
}

impl Document for WrittenDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "written");
}

impl Show for WrittenDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "revision {}", self.revision)
    }
}

/// A change was made.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RegistryRevision")]
pub struct DoneDoc {
    pub revision: u64,
}

impl TryFrom<registry::Reply> for DoneDoc {
    type Error = Failure;

    fn try_from(reply: registry::Reply) -> Result<DoneDoc, Failure> {
        let registry::Reply::Done { revision } = reply else { return Err(unexpected_reply()) };
        Ok(DoneDoc { revision })
    }
}

impl Document for DoneDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "done");
}

impl Show for DoneDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "revision {}", self.revision)
    }
}

/// A lease was granted.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "GrantedLease")]
pub struct GrantedDoc {
    pub lease: u64,
    pub ttl_ms: u64,
}

impl Document for GrantedDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "granted");
}

impl Show for GrantedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let GrantedDoc { lease, ttl_ms } = self;
        match out.is_terminal() {
            true => writeln!(out, "lease {lease}, TTL {}", format_millis_exact(*ttl_ms)),
            false => writeln!(out, "{lease}"),
        }
    }
}

pub(super) fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

/// Formats a key's revision, version and lease, which are printed separately from its raw value.
pub(super) fn key_metadata(item: &KeyDoc) -> String {
    let KeyDoc { mod_revision, version, lease, .. } = item;
    let lease = lease.map_or_default(|lease| format!(", attached to lease {lease}"));
    format!("revision {mod_revision}, version {version}{lease}")
}

pub(super) fn held_by(holder: Option<&HolderDoc>) -> String {
    match holder {
        None => "no holder".to_owned(),
        Some(HolderDoc { node, token, stepping_down, .. }) => {
            let stepping_down = if *stepping_down { ", asked to step down" } else { "" };
            format!("{} holds it, token {token}{stepping_down}", short(node))
        }
    }
}
