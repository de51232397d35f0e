//! A node's settings. In order of precedence they come from flags, the environment, the settings
//! file and the defaults. The file is `quorate.toml` in the data directory, unless `--config` names
//! another.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use super::discovery::DiscoveryConfig;
use super::etcd::Member;
use super::log;
use super::output::{Output, check_written};
use quorate_control::backup_state::Schedule;
use quorate_control::joining::{JoinConfig, Secret};
use quorate_control::protocol::Failure;
use quorate_control::session::act_as_owner;
use quorate_core::mirror::accounting::Terms;
use quorate_http::{Certificate, Origins};

use flags::Up;
use resolver::{Origin, Resolved, Resolver};

pub(super) mod flags;
mod groups;
mod joining;
mod resolver;
mod setting;
mod table;
pub(super) mod values;

/// The name of the settings file in the data directory.
const FILE: &str = "quorate.toml";
/// Maximum size of the settings file, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The commented template that `quorate init` writes.
const TEMPLATE: &str = include_str!("settings/quorate.toml");

/// The `--config` option.
#[derive(Args, Clone, Debug)]
pub(super) struct ConfigFile {
    /// The settings file [default: quorate.toml in the data directory]
    #[arg(long, env = "QUORATE_CONFIG", hide_env = true, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
}

/// The effective settings, with the source of each value.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) listen: String,
    pub(super) advertise: Option<String>,
    pub(super) peers: Vec<String>,
    pub(super) http: String,
    /// Whether `http` was set explicitly rather than defaulted.
    pub(super) http_is_explicit: bool,
    pub(super) http_origins: Origins,
    pub(super) certificate: Option<Certificate>,
    /// How long history is retained before it is pruned automatically.
    pub(super) prune: Option<Duration>,
    pub(super) audit_keep: Duration,
    /// Maximum bytes of blobs per store that are fetched in advance.
    pub(super) long_values: u64,
    /// The upload limit, in bytes per second.
    pub(super) upload: Option<u64>,
    /// The flight recorder's limit in bytes, if it is on.
    pub(super) flight_recorder: Option<u64>,
    pub(super) rollout: Option<PathBuf>,
    /// Whether this node runs the cluster's applications.
    pub(super) apps: bool,
    pub(super) discovery: DiscoveryConfig,
    pub(super) log: log::Format,
    pub(super) backup: Option<Schedule>,
    /// The pace of background scrubbing, unless it is off.
    pub(super) scrub: Option<quorate_core::content::scrub::Pace>,
    pub(super) timing: quorate_runtime_tokio::node::cluster::TimingBounds,
    pub(super) join: JoinConfig,
    /// The quotas and lease terms, if this node is a mirror.
    pub(super) mirror: Option<Terms>,
    pub(super) mirror_bucket: Option<String>,
    pub(super) mirror_read_priority: u8,
    pub(super) provider_ttl: Option<Duration>,
    /// The etcd cluster that keeps the registry, if any.
    pub(super) registry: Option<super::etcd::Registry>,
    resolved: Vec<Resolved>,
}

impl Settings {
    /// Resolves the settings of a node with the data directory `data` and the flags `up`, in the order
    /// in which `show` prints them.
    pub(super) fn of(data: &Path, up: &Up) -> Result<Settings, Failure> {
        let (path, text) = read(data, up.config.config.as_deref())?;
        let found = &mut Resolver::new(up, &path, &text)?;
        let listen = found.one(&table::LISTEN)?;
        let advertise = found.optional(&table::ADVERTISE)?;
        let peers = found.all(&table::PEERS)?;
        let http = found.one(&table::HTTP)?;
        let http_is_explicit = found.origin() != Origin::Default;
        let certificate = groups::certificate(found)?;
        found.one(&table::HTTP_AUTH)?;
        let http_origins = Origins::parse(&found.all(&table::HTTP_ORIGINS)?).unwrap_or_default();
        let prune = found.optional(&table::PRUNE)?;
        let audit_keep = found.one(&table::AUDIT_KEEP)?;
        let long_values = found.one(&table::LONG_VALUES)?;
        let upload = found.optional(&table::UPLOAD)?;
        let flight_recorder = found.optional(&table::FLIGHT_RECORDER)?.flatten();
        let rollout = found.path(&table::ROLLOUT);
        let apps = found.one(&table::APPS)?;
        let discovery = DiscoveryConfig {
            lan: found.one(&table::LAN)?,
            dns: found.optional(&table::DNS)?,
            consul: found.optional(&table::CONSUL)?,
            file_sd: found.path(&table::FILE_SD),
            etcd: groups::etcd_listener(found)?,
            ingress: groups::ingress(found)?,
        };
        let settings = Settings {
            log: found.one(&table::LOG)?,
            backup: groups::backup_schedule(found)?,
            join: joining::config(found, &listen)?,
            mirror: groups::mirror_terms(found)?,
            mirror_bucket: found.optional(&table::MIRROR_BUCKET)?,
            mirror_read_priority: found.one(&table::MIRROR_READ_PRIORITY)?,
            provider_ttl: found.optional(&table::PROVIDER_TTL)?,
            registry: groups::external_registry(found, &discovery)?,
            scrub: groups::scrub_pace(found)?,
            timing: groups::timing_bounds(found)?,
            resolved: std::mem::take(&mut found.resolved),
            listen,
            advertise,
            peers,
            http,
            http_is_explicit,
            http_origins,
            certificate,
            prune,
            audit_keep,
            long_values,
            upload,
            flight_recorder,
            rollout,
            apps,
            discovery,
        };
        match &up.member {
            Some(member) => settings.of_member(member),
            None => Ok(settings),
        }
    }

    /// Applies what etcd's flags have set.
    fn of_member(mut self, member: &Member) -> Result<Settings, Failure> {
        let is_guarded = member.has_certificate || self.join.secret.is_some();
        // They would configure another listener than the one that this node has.
        let of_listener = self.resolved.iter().find(|(name, value, _)| {
            let is_file = ["etcd_certificate", "etcd_key", "etcd_client_ca"].contains(&&**name);
            (is_file && !value.is_empty()) || (name == "etcd_auth" && value == "token")
        });
        if let Some((name, _, origin)) = of_listener {
            return Err(Failure::usage(format!(
                "{origin}: {name} would protect nothing with etcd's flags: remove it, and use \
                 --cert-file, --trusted-ca-file or `etcdctl auth enable`"
            )));
        }
        let why = if let Some(missing) = &self.join.missing_secret {
            missing
        } else if self.discovery.etcd.is_some() || self.registry.is_some() {
            "etcd's flags cannot be combined with the settings `etcd` and `registry`"
        } else if self.apps && !is_guarded {
            "`apps` needs peer certificates or `secret_file`: any node that joins can run programs"
        } else {
            // Without a secret of its own a cluster is open to the peers that it expects, like etcd.
            let public = Secret::parse(b"started with etcd's flags").ok();
            let secret = self.join.secret.or(public);
            self.join = JoinConfig { secret, ..member.join.clone() };
            self.discovery.etcd = Some(member.options.clone());
            if !self.http_is_explicit {
                self.http = values::OFF.to_owned();
            }
            return Ok(self);
        };
        Err(Failure::usage(why))
    }

    /// Returns the names of the settings whose values differ from `before`.
    pub(super) fn changed_since(&self, before: &Settings) -> Vec<&str> {
        let pairs = self.resolved.iter().zip(&before.resolved);
        pairs.filter(|(now, before)| now.1 != before.1).map(|(now, _)| now.0.as_str()).collect()
    }

    /// Prints each setting's value and source.
    pub(super) fn show(&self, output: &mut Output) -> Result<(), Failure> {
        for (name, value, origin) in &self.resolved {
            if output.is_json() {
                let document = serde_json::json!({
                    "setting": name, "value": value, "from": origin.to_string(),
                });
                output.raw(format!("{document}\n").as_bytes())?;
            } else {
                let value = if value.is_empty() { "-" } else { value.as_str() };
                let cells = [(name.as_str(), 16), (" ", 0), (value, 24)];
                check_written(output.row(&cells, &format!(" {origin}")))?;
            }
        }
        output.finish()
    }
}

/// Writes the settings template, in which every setting is commented out.
pub(super) fn init(data: &Path, named: Option<&Path>, output: &mut Output) -> Result<(), Failure> {
    let path = named.map_or_else(|| data.join(FILE), Path::to_path_buf);
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            let message = format!("{} already exists and was not changed", path.display());
            Failure::refused(message)
        }
        _ => Failure::storage(format!("{}: {error}", path.display())),
    };
    if !path.ends_with(FILE) {
        super::own_files::refuse(&path)?;
    }
    if named.is_none() {
        act_as_owner(data)?;
        fs::create_dir_all(data).map_err(failed)?;
    }
    let mut file = fs::File::create_new(&path).map_err(failed)?;
    io::Write::write_all(&mut file, TEMPLATE.as_bytes()).map_err(failed)?;
    if output.is_json() {
        let document = serde_json::json!({ "config": path.display().to_string() });
        return output.raw(format!("{document}\n").as_bytes());
    }
    output.raw(
        format!("wrote {}: changes to it take effect when the node next starts\n", path.display())
            .as_bytes(),
    )
}

/// Returns the settings file's path and text. A missing file counts as empty, unless it was named
/// explicitly.
fn read(data: &Path, named: Option<&Path>) -> Result<(PathBuf, String), Failure> {
    let path = named.map_or_else(|| data.join(FILE), Path::to_path_buf);
    let invalid = |why: &dyn fmt::Display| {
        Failure::usage(format!("the settings file {}: {why}", path.display()))
    };
    let text = match fs::metadata(&path) {
        Ok(file) if file.len() > MAX_FILE_BYTES => {
            return Err(invalid(&format_args!("the file is larger than {MAX_FILE_BYTES} bytes")));
        }
        Ok(_) => fs::read_to_string(&path).map_err(|error| invalid(&error))?,
        // A link without its target, as on a volume that is not mounted, is not an empty file.
        Err(error)
            if error.kind() == io::ErrorKind::NotFound && named.is_none() && !path.is_symlink() =>
        {
            String::new()
        }
        Err(error) => return Err(invalid(&error)),
    };
    let path = std::path::absolute(&path).unwrap_or(path);
    Ok((path, text))
}
