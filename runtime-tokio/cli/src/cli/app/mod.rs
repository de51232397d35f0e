//! Definitions, secrets and reports of applications, on which `app_commands` builds.

pub(super) mod artifact;
mod dotenv;
pub(super) mod exec;
pub(super) mod file;
pub(super) mod init;
pub(super) mod print;
pub(super) mod secret;
pub(super) mod traffic;
pub(super) mod volume;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_core::apps::values::Name;

use quorate_control::date;

pub(super) use super::app_requests::wrap_request;
pub(in crate::cli) use file::read as definition;

/// The help of `app apply`. Its indented lines form a valid definition.
pub(super) const APPLY_HELP: &str = r#"A minimal definition, shop.toml, keeps one instance running, with failover:

  name = "shop"
  run = ["/opt/shop/server", "--port", "8080"]

Optional keys include:

  ready = "http://127.0.0.1:8080/health"                  # health check
  volume.data = { path = "data" }                         # disk replication
  database.main = { path = "main.db", copies = 2 }        # SQLite replication
  address = { ip = "10.0.0.100/32", interface = "eth0" }  # virtual IP
  service.web = { port = 8080 }                           # service discovery
  http = { port = 8080, host = "shop.example.com" }       # ingress and HTTPS
  secrets = ["SMTP_PASSWORD"]                             # `quorate secret set`
  place = { need = ["disk=ssd"] }                         # placement

For several instances, set `mode = "pool"` and `count`. Nodes run applications
only if they were started with `quorate up --apps`."#;

#[derive(Args, Clone, Debug)]
#[group(skip)]
pub(super) struct AppName {
    /// The application's name
    pub(super) name: Name,
}

#[derive(Args, Clone, Debug)]
#[group(skip)]
pub(super) struct NodeName {
    /// The node: an id, id prefix or name
    #[arg(value_name = "NODE-ID")]
    pub(super) node: String,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum SnapshotCommand {
    /// Copy an application's definition, databases and files to its `snapshots.to` now
    Create {
        /// The application's name
        name: Name,
    },
    /// List an application's snapshots; `quorate backup restore --app` restores one
    List {
        /// The application's name
        name: Name,
    },
    /// Write a consistent copy of a database to a new SQLite file, or its volumes to an archive
    Export {
        /// The application's name
        name: Name,
        /// The file to create
        file: PathBuf,
        /// The database to export, if the application has several
        #[arg(long, value_name = "NAME")]
        database: Option<Name>,
        /// The snapshot, by its id or number [default: the current state]
        #[arg(long)]
        id: Option<String>,
    },
}

pub(super) fn parse_point_in_time(text: &str) -> Result<u64, date::TimeError> {
    date::parse(text, date::now_ms())
}
