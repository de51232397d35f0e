//! A node's settings. In order of precedence they come from flags, the environment, the settings
//! file and the defaults. The file is `quorate.toml` in the data directory, unless `--config` names
//! another.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::Spanned;

use super::discovery::DiscoveryConfig;
use super::log;
use super::output::Output;
use quorate_control::backup_state::Schedule;
use quorate_control::joining::JoinConfig;
use quorate_control::protocol::{Code, Failure};
use quorate_core::audit::MAX_RETENTION_DAYS;
use quorate_core::mirror::books::Terms;
use quorate_core::mux::upload::LEAST_BYTES_PER_S;
use quorate_http::{Auth, Certificate, Origins};
use quorate_runtime_tokio::rollout::settings::parse_duration;
use quorate_units::parse_size;

use flags::{Up, age, host_and_optional_port, host_and_port, host_and_port_or_off};

mod backup;
mod etcd;
pub(super) mod flags;
mod joining;
pub(super) mod mirror;
mod registry;
mod scrub;
mod timing;

/// The name of the settings file in the data directory.
const FILE: &str = "quorate.toml";
/// Maximum size of the settings file, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// Minimum size of the flight recorder, in bytes.
const MIN_RECORDER_BYTES: u64 = 100_000;

/// The commented template that `quorate init` writes.
const TEMPLATE: &str = include_str!("settings/quorate.toml");

/// The `--config` option.
#[derive(Args, Clone, Debug)]
pub(super) struct ConfigFile {
    /// The settings file [default: quorate.toml in the data directory]
    #[arg(long, env = "QUORATE_CONFIG", hide_env = true, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
}

/// The definition of a setting: its name, environment variable, flag, default and validator.
struct Setting {
    name: &'static str,
    variable: &'static str,
    flag: &'static str,
    default: Option<&'static str>,
    check: fn(&str) -> Result<String, String>,
}

const LISTEN: Setting = Setting {
    name: "listen",
    variable: "QUORATE_LISTEN",
    flag: "--listen",
    default: Some("0.0.0.0:4470"),
    check: host_and_port,
};
const ADVERTISE: Setting = Setting {
    name: "advertise",
    variable: "QUORATE_ADVERTISE",
    flag: "--advertise",
    default: None,
    check: host_and_optional_port,
};
const PEERS: Setting = Setting {
    name: "peers",
    variable: "QUORATE_PEERS",
    flag: "--peer",
    default: None,
    check: host_and_port,
};
const HTTP: Setting = Setting {
    name: "http",
    variable: "QUORATE_HTTP",
    flag: "--http",
    default: Some("127.0.0.1:4480"),
    check: host_and_port_or_off,
};
const HTTP_CERTIFICATE: Setting = Setting {
    name: "http_certificate",
    variable: "QUORATE_HTTP_CERTIFICATE",
    flag: "--http-certificate",
    default: None,
    check: |path| Ok(path.to_owned()),
};
const HTTP_AUTH: Setting = Setting {
    name: "http_auth",
    variable: "QUORATE_HTTP_AUTH",
    flag: "--http-auth",
    default: Some("owner"),
    check: flags::owner_or_token,
};
const HTTP_ORIGINS: Setting = Setting {
    name: "http_origins",
    variable: "QUORATE_HTTP_ORIGINS",
    flag: "--http-origin",
    default: None,
    check: |origin| Origins::parse(&[origin.to_owned()]).map(|_| origin.to_owned()),
};
const HTTP_KEY: Setting = Setting {
    name: "http_key",
    variable: "QUORATE_HTTP_KEY",
    flag: "--http-key",
    default: None,
    check: |path| Ok(path.to_owned()),
};
const PRUNE: Setting = Setting {
    name: "prune",
    variable: "QUORATE_PRUNE",
    flag: "--prune",
    default: None,
    check: age,
};
const PROVIDER_TTL: Setting = Setting {
    name: "provider_ttl",
    variable: "QUORATE_PROVIDER_TTL",
    flag: "--provider-ttl",
    default: Some("10m"),
    check: |text| {
        let ms = u64::try_from(parse_duration(text)?.as_millis()).unwrap_or(u64::MAX);
        let is_valid = quorate_core::providers::LIFE_RANGE_MS.contains(&ms);
        is_valid
            .then(|| text.to_owned())
            .ok_or_else(|| format!("`{text}` is not between 1m and 24h"))
    },
};
const AUDIT_KEEP: Setting = Setting {
    name: "audit_keep",
    variable: "QUORATE_AUDIT_KEEP",
    flag: "--audit-keep",
    default: Some("90d"),
    check: |text| match parse_duration(text)?.as_secs() / 86_400 {
        1..=MAX_RETENTION_DAYS => Ok(text.to_owned()),
        _ => Err(format!("expected 1d to {MAX_RETENTION_DAYS}d")),
    },
};
const LONG_VALUES: Setting = Setting {
    name: "long_values",
    variable: "QUORATE_LONG_VALUES",
    flag: "--long-values",
    default: Some("10GiB"),
    check: |size| parse_size(size).map(|_| size.to_owned()).map_err(String::from),
};
const UPLOAD: Setting = Setting {
    name: "upload",
    variable: "QUORATE_UPLOAD",
    flag: "--upload",
    default: None,
    check: |size| rate(size).map(|_| size.to_owned()),
};
const RECORDER: Setting = Setting {
    name: "flight_recorder",
    variable: "QUORATE_FLIGHT_RECORDER",
    flag: "--flight-recorder",
    default: None,
    check: |size| recorder_limit(size).map(|_| size.to_owned()),
};
const ROLLOUT: Setting = Setting {
    name: "rollout",
    variable: "QUORATE_ROLLOUT",
    flag: "--rollout",
    default: None,
    check: |path| Ok(path.to_owned()),
};
const APPS: Setting = Setting {
    name: "apps",
    variable: "QUORATE_APPS",
    flag: "--apps",
    default: Some("false"),
    check: yes_or_no,
};
const LAN: Setting = Setting {
    name: "lan",
    variable: "QUORATE_LAN",
    flag: "--lan",
    default: Some("false"),
    check: yes_or_no,
};
const DNS: Setting = Setting {
    name: "dns",
    variable: "QUORATE_DNS",
    flag: "--dns",
    default: None,
    check: host_and_port,
};
const CONSUL: Setting = Setting {
    name: "consul",
    variable: "QUORATE_CONSUL",
    flag: "--consul",
    default: None,
    check: host_and_port,
};
const FILE_SD: Setting = Setting {
    name: "file_sd",
    variable: "QUORATE_FILE_SD",
    flag: "--file-sd",
    default: None,
    check: |path| Ok(path.to_owned()),
};
const LOG: Setting = Setting {
    name: "log",
    variable: "QUORATE_LOG",
    flag: "--log",
    default: Some("text"),
    check: |format| format.parse::<log::Format>().map(|_| format.to_owned()),
};

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Default,
    File { path: PathBuf, line: usize },
    Environment(&'static str),
    Flag(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File { path, line } => write!(f, "{}:{line}", path.display()),
            Origin::Environment(variable) => f.write_str(variable),
            Origin::Flag(flag) => f.write_str(flag),
        }
    }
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
    pub(super) http_auth: Auth,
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
    pub(super) provider_ttl: Option<Duration>,
    /// The etcd cluster that keeps the registry, if any.
    pub(super) registry: Option<super::etcd::Registry>,
    origins: Vec<(&'static str, String, Origin)>,
}

fn provider_ttl(
    found: &mut Resolver<'_>,
    up: &Up,
    file: &File,
) -> Result<Option<Duration>, Failure> {
    let ttl = found.one(&PROVIDER_TTL, up.provider_ttl.clone(), in_file(&file.provider_ttl))?;
    Ok(ttl.and_then(|ttl| parse_duration(&ttl).ok()))
}

/// The contents of a settings file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    listen: Option<Spanned<String>>,
    advertise: Option<Spanned<String>>,
    peers: Option<Spanned<Vec<String>>>,
    http: Option<Spanned<String>>,
    http_certificate: Option<Spanned<String>>,
    http_key: Option<Spanned<String>>,
    http_auth: Option<Spanned<String>>,
    http_origins: Option<Spanned<Vec<String>>>,
    prune: Option<Spanned<String>>,
    audit_keep: Option<Spanned<String>>,
    long_values: Option<Spanned<String>>,
    upload: Option<Spanned<String>>,
    flight_recorder: Option<Spanned<String>>,
    rollout: Option<Spanned<String>>,
    apps: Option<Spanned<bool>>,
    lan: Option<Spanned<bool>>,
    dns: Option<Spanned<String>>,
    consul: Option<Spanned<String>>,
    file_sd: Option<Spanned<String>>,
    log: Option<Spanned<String>>,
    backup: Option<Spanned<toml::Value>>,
    backup_every: Option<Spanned<toml::Value>>,
    backup_keep: Option<Spanned<toml::Value>>,
    backup_passphrase_file: Option<Spanned<toml::Value>>,
    scrub_rate: Option<Spanned<toml::Value>>,
    scrub_every: Option<Spanned<toml::Value>>,
    min_election_timeout: Option<Spanned<toml::Value>>,
    max_election_timeout: Option<Spanned<toml::Value>>,
    join: Option<Spanned<toml::Value>>,
    bootstrap: Option<Spanned<toml::Value>>,
    secret_file: Option<Spanned<toml::Value>>,
    node_name: Option<Spanned<toml::Value>>,
    mirror: Option<Spanned<toml::Value>>,
    mirror_quota: Option<Spanned<toml::Value>>,
    mirror_owner_quota: Option<Spanned<toml::Value>>,
    mirror_lease: Option<Spanned<toml::Value>>,
    mirror_grace: Option<Spanned<toml::Value>>,
    mirror_bucket: Option<Spanned<toml::Value>>,
    provider_ttl: Option<Spanned<toml::Value>>,
    etcd: Option<Spanned<toml::Value>>,
    etcd_url: Option<Spanned<toml::Value>>,
    etcd_certificate: Option<Spanned<toml::Value>>,
    etcd_key: Option<Spanned<toml::Value>>,
    etcd_client_ca: Option<Spanned<toml::Value>>,
    etcd_auth: Option<Spanned<toml::Value>>,
    registry: Option<Spanned<toml::Value>>,
    registry_ca: Option<Spanned<toml::Value>>,
    registry_certificate: Option<Spanned<toml::Value>>,
    registry_key: Option<Spanned<toml::Value>>,
    registry_user: Option<Spanned<toml::Value>>,
    registry_password_file: Option<Spanned<toml::Value>>,
}

fn certificate(
    found: &mut Resolver<'_>,
    up: &Up,
    file: &File,
) -> Result<Option<Certificate>, Failure> {
    let one = |value: &Option<Spanned<String>>| {
        value.as_ref().map(|value| (value.span().start, vec![value.get_ref().clone()]))
    };
    let chain =
        found.path(&HTTP_CERTIFICATE, up.http_certificate.as_ref(), one(&file.http_certificate))?;
    let key = found.path(&HTTP_KEY, up.http_key.as_ref(), one(&file.http_key))?;
    if let (None, Some(_), Some((_, _, origin))) = (&chain, &key, found.origins.last()) {
        let message = format!(
            "{origin}: http_key: http_certificate is missing, so nothing would be encrypted"
        );
        return Err(Failure::new(Code::Usage, message));
    }
    // The key defaults to the certificate's file, since both are often stored together.
    Ok(chain.map(|chain| Certificate { key: key.unwrap_or_else(|| chain.clone()), chain }))
}

impl Settings {
    /// Resolves the settings of a node with the data directory `data` and the flags `up`.
    pub(super) fn of(data: &Path, up: &Up) -> Result<Settings, Failure> {
        let (path, text) = read(data, up.config.config.as_deref())?;
        let whole: File = parse(&path, &text)?;
        let file = whole.clone();
        let File { listen, advertise, peers, http, rollout, apps, .. } = file;
        let File { lan, dns, consul, file_sd, prune, long_values, upload, log, .. } = file;
        let mut found = Resolver { path: &path, text: &text, origins: Vec::new() };
        let one = |value: Option<Spanned<String>>| {
            value.map(|value| (value.span().start, vec![value.into_inner()]))
        };
        let listen = found.one(&LISTEN, up.listen.clone(), one(listen))?;
        let advertise = found.one(&ADVERTISE, up.advertise.clone(), one(advertise))?;
        let peers = peers.map(|peers| (peers.span().start, peers.into_inner()));
        let peers = found.all(&PEERS, up.peers.clone(), peers)?;
        let http = found.one(&HTTP, up.http.clone(), one(http))?;
        let http_is_explicit = found.last_is_set();
        let certificate = certificate(&mut found, up, &whole)?;
        let http_auth = found.one(&HTTP_AUTH, up.http_auth.clone(), one(file.http_auth))?;
        let http_auth =
            if http_auth.is_some_and(|mode| mode == "token") { Auth::Token } else { Auth::Owner };
        let origins = file.http_origins.map(|all| (all.span().start, all.into_inner()));
        let origins = found.all(&HTTP_ORIGINS, up.http_origins.clone(), origins)?;
        let prune = found.one(&PRUNE, up.prune.clone(), one(prune))?;
        let audit_keep = found.one(&AUDIT_KEEP, up.audit_keep.clone(), one(file.audit_keep))?;
        let long_values = found.one(&LONG_VALUES, up.long_values.clone(), one(long_values))?;
        let upload = found.one(&UPLOAD, up.upload.clone(), one(upload))?;
        let limit = found.one(&RECORDER, up.flight_recorder.clone(), one(file.flight_recorder))?;
        let rollout = found.path(&ROLLOUT, up.rollout.as_ref(), one(rollout))?;
        let apps = apps.map(|apps| (apps.span().start, vec![apps.into_inner().to_string()]));
        let apps = found.one(&APPS, up.apps.then(|| true.to_string()), apps)?;
        let lan = lan.map(|lan| (lan.span().start, vec![lan.into_inner().to_string()]));
        let lan = found.one(&LAN, up.lan.then(|| true.to_string()), lan)?;
        let discovery = DiscoveryConfig {
            lan: lan.is_some_and(|lan| lan == "true"),
            dns: found.one(&DNS, up.dns.clone(), one(dns))?,
            consul: found.one(&CONSUL, up.consul.clone(), one(consul))?,
            consul_auth: http_auth,
            file_sd: found.path(&FILE_SD, up.file_sd.as_ref(), one(file_sd))?,
            etcd: etcd::listener(&mut found, &up.etcd, &whole)?,
        };
        let log = found.one(&LOG, up.log.clone(), one(log))?;
        let backup = backup::schedule(&mut found, up, &whole)?;
        let listen = listen.expect("`listen` has a default");
        Ok(Settings {
            join: joining::config(&mut found, up, &whole, &listen)?,
            mirror: mirror::terms(&mut found, up.mirror.as_ref(), &whole)?,
            mirror_bucket: mirror::bucket(&mut found, up.mirror.as_ref(), &whole)?,
            provider_ttl: provider_ttl(&mut found, up, &whole)?,
            registry: registry::external(&mut found, up, &whole, &discovery)?,
            scrub: scrub::pace(&mut found, up, &whole)?,
            timing: timing::bounds(&mut found, up, &whole)?,
            listen,
            advertise,
            peers,
            http: http.expect("the setting has a default"),
            http_is_explicit,
            http_auth,
            http_origins: Origins::parse(&origins).unwrap_or_default(),
            certificate,
            prune: prune.and_then(|text| parse_duration(&text).ok()),
            audit_keep: audit_keep.and_then(|text| parse_duration(&text).ok()).unwrap_or_default(),
            long_values: long_values.and_then(|size| parse_size(&size).ok()).unwrap_or_default(),
            upload: upload.and_then(|size| rate(&size).ok()),
            flight_recorder: limit.and_then(|size| recorder_limit(&size).ok()?),
            rollout,
            apps: apps.is_some_and(|apps| apps == "true"),
            discovery,
            log: log.and_then(|format| format.parse().ok()).unwrap_or_default(),
            backup,
            origins: found.origins,
        })
    }

    /// Returns the names of the settings whose values differ from `before`.
    pub(super) fn changed_since(&self, before: &Settings) -> Vec<&'static str> {
        let pairs = self.origins.iter().zip(&before.origins);
        pairs.filter(|(now, before)| now.1 != before.1).map(|(now, _)| now.0).collect()
    }

    /// Prints each setting's value and source.
    pub(super) fn show(&self, output: &mut Output) -> Result<(), Failure> {
        let mut text = String::new();
        for (name, value, origin) in &self.origins {
            if output.is_json() {
                let document = serde_json::json!({
                    "setting": name, "value": value, "from": origin.to_string(),
                });
                text.push_str(&format!("{document}\n"));
            } else {
                let value = if value.is_empty() { "-" } else { value };
                text.push_str(&format!("{name:<16} {value:<24} {origin}\n"));
            }
        }
        output.raw(text.as_bytes())
    }
}

/// Writes the settings template, in which every setting is commented out.
pub(super) fn init(data: &Path, named: Option<&Path>, output: &mut Output) -> Result<(), Failure> {
    let path = named.map_or_else(|| data.join(FILE), Path::to_path_buf);
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            let message = format!("{} already exists and was not changed", path.display());
            Failure::new(Code::Refused, message)
        }
        _ => Failure::new(Code::Storage, format!("{}: {error}", path.display())),
    };
    if !path.ends_with(FILE) {
        super::own_files::refuse(&path)?;
    }
    if named.is_none() {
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
        Failure::new(Code::Usage, format!("the settings file {}: {why}", path.display()))
    };
    let text = match fs::metadata(&path) {
        Ok(file) if file.len() > MAX_FILE_BYTES => {
            return Err(invalid(&format_args!("the file is larger than {MAX_FILE_BYTES} bytes")));
        }
        Ok(_) => fs::read_to_string(&path).map_err(|error| invalid(&error))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound && named.is_none() => String::new(),
        Err(error) => return Err(invalid(&error)),
    };
    let path = std::path::absolute(&path).unwrap_or(path);
    Ok((path, text))
}

/// Parses a settings file. An unknown key or an invalid value is an error that includes the line
/// number.
fn parse<T: DeserializeOwned>(path: &Path, text: &str) -> Result<T, Failure> {
    // Windows editors may add a byte order mark.
    toml::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| {
        let line = error.span().map_or(1, |span| line_of(text, span.start));
        let quoted = text.lines().nth(line - 1).and_then(quoted).unwrap_or_default();
        let message = format!("{}:{line}: {}{quoted}", path.display(), error.message());
        Failure::new(Code::Usage, message.replace('\n', " "))
    })
}

/// Returns a hint for a line that failed to parse: the quoted form of an unquoted value, or the
/// valid values of a boolean.
fn quoted(line: &str) -> Option<String> {
    let (name, value) = line.split_once('=')?;
    let (name, value) = (name.trim(), value.split('#').next()?.trim());
    if [APPS.name, LAN.name, "mirror"].contains(&name) {
        return Some("; expected `true` or `false`".to_owned());
    }
    let is_bare = !value.is_empty() && !value.contains(['"', '\'', '[', '{']);
    is_bare.then(|| format!("; strings need quotes: {name} = \"{value}\""))
}

/// Parses a rate in bytes per second.
fn rate(text: &str) -> Result<u64, String> {
    let bytes = parse_size(text.trim_end_matches("/s"))?;
    if bytes < LEAST_BYTES_PER_S {
        return Err(format!(
            "the minimum is {} kB per second; below that, heartbeats would not reach peers in time",
            LEAST_BYTES_PER_S / 1_000
        ));
    }
    Ok(bytes)
}

/// Parses the flight recorder's size, or `off`.
fn recorder_limit(text: &str) -> Result<Option<u64>, String> {
    if text == flags::OFF {
        return Ok(None);
    }
    match parse_size(text)? {
        ..MIN_RECORDER_BYTES => {
            Err(format!("expected `off`, or at least {}kB", MIN_RECORDER_BYTES / 1_000))
        }
        bytes => Ok(Some(bytes)),
    }
}

fn yes_or_no(text: &str) -> Result<String, String> {
    let invalid = |_| "expected `true` or `false`".to_owned();
    text.parse::<bool>().map(|_| text.to_owned()).map_err(invalid)
}

/// Returns the offset and the text of a value in the settings file, whatever its type.
fn in_file(value: &Option<Spanned<toml::Value>>) -> Option<(usize, Vec<String>)> {
    let (start, value) = value.as_ref().map(|it| (it.span().start, it.get_ref()))?;
    Some((start, vec![value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned)]))
}

fn line_of(text: &str, start: usize) -> usize {
    text.bytes().take(start).filter(|byte| *byte == b'\n').count() + 1
}

/// Resolves settings one at a time, and records the source of each.
struct Resolver<'a> {
    path: &'a Path,
    text: &'a str,
    origins: Vec<(&'static str, String, Origin)>,
}

impl Resolver<'_> {
    /// Resolves a setting that has at most one value.
    fn one(
        &mut self,
        setting: &Setting,
        typed: Option<String>,
        in_file: Option<(usize, Vec<String>)>,
    ) -> Result<Option<String>, Failure> {
        Ok(self.all(setting, typed.into_iter().collect(), in_file)?.pop())
    }

    /// Resolves and validates a setting's values, taking all of them from the first source that has
    /// any.
    fn all(
        &mut self,
        setting: &Setting,
        typed: Vec<String>,
        in_file: Option<(usize, Vec<String>)>,
    ) -> Result<Vec<String>, Failure> {
        let set = std::env::var(setting.variable).ok().filter(|value| !value.is_empty());
        let (values, origin) = if !typed.is_empty() {
            (typed, Origin::Flag(setting.flag))
        } else if let Some(value) = set {
            let values = match setting.name {
                "peers" | "http_origins" => {
                    value.split(',').map(|one| one.trim().to_owned()).collect()
                }
                _ => vec![value],
            };
            (values, Origin::Environment(setting.variable))
        } else if let Some((start, values)) = in_file {
            let line = line_of(self.text, start);
            (values, Origin::File { path: self.path.to_owned(), line })
        } else {
            (setting.default.map(ToOwned::to_owned).into_iter().collect(), Origin::Default)
        };
        for value in &values {
            (setting.check)(value).map_err(|why| {
                let message = format!("{origin}: {} `{value}`: {why}", setting.name);
                Failure::new(Code::Usage, message)
            })?;
        }
        self.origins.push((setting.name, values.join(", "), origin));
        Ok(values)
    }

    /// Resolves a path setting. A relative path in the settings file is relative to that file's
    /// directory.
    fn path(
        &mut self,
        setting: &Setting,
        typed: Option<&PathBuf>,
        in_file: Option<(usize, Vec<String>)>,
    ) -> Result<Option<PathBuf>, Failure> {
        let flag_value = typed.map(|path| path.display().to_string());
        let named = self.one(setting, flag_value, in_file)?;
        let from_file = matches!(self.origins.last(), Some((_, _, Origin::File { .. })));
        Ok(match (typed, named) {
            // Use the path exactly as given, since it may not be UTF-8.
            (Some(typed), _) => Some(typed.clone()),
            (None, Some(named)) if from_file => Some(self.path.with_file_name(named)),
            (None, named) => named.map(PathBuf::from),
        })
    }

    /// Returns whether the most recently resolved setting was set explicitly.
    fn last_is_set(&self) -> bool {
        self.origins.last().is_some_and(|(_, _, origin)| *origin != Origin::Default)
    }
}
