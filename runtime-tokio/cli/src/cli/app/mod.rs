//! The files and commands of applications, on which `app_commands` builds.

pub(super) mod artifact;
pub(super) mod exec;
pub(super) mod init;
pub(super) mod volume;

use quorate_control::date;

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

pub(super) fn parse_point_in_time(text: &str) -> Result<u64, date::TimeError> {
    date::parse(text, date::now_ms())
}
