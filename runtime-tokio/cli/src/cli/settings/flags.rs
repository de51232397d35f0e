//! The flags of `quorate up`, and their validators.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use quorate_runtime_tokio::rollout::settings::parse_duration;

use super::ConfigFile;
use crate::cli::log;

/// The flags of `quorate up`. Each can also be set in the settings file or the environment.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Up {
    /// The address to listen on for peers; port 0 picks a free port [default: 0.0.0.0:4470]
    #[arg(long, value_name = "ADDR", value_parser = host_and_port)]
    pub(in crate::cli) listen: Option<String>,
    /// The address at which peers reach this node, if it differs from --listen; the port defaults
    /// to that of --listen
    #[arg(long, value_name = "ADDR", value_parser = host_and_optional_port)]
    pub(in crate::cli) advertise: Option<String>,
    /// The address of a peer to stay connected to (repeatable)
    #[arg(long = "peer", value_name = "ADDR", value_parser = host_and_port)]
    pub(in crate::cli) peers: Vec<String>,
    /// Join the mesh and the cluster of these hosts, unattended. Needs --secret-file
    #[arg(long, value_name = "HOST,...")]
    pub(in crate::cli) join: Vec<String>,
    /// Form a new cluster from the N hosts of --join, unless they already have one
    #[arg(long, value_name = "N")]
    pub(in crate::cli) bootstrap: Option<String>,
    /// File with the hosts' shared secret, or with a token from `quorate join-token create`
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) secret_file: Option<PathBuf>,
    /// Name that the node takes when it joins [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub(in crate::cli) node_name: Option<String>,
    /// The address of the HTTP API, status page and metrics; port 0 picks a free port, `off`
    /// disables HTTP [default: 127.0.0.1:4480]
    #[arg(long, value_name = "ADDR", value_parser = host_and_port_or_off)]
    pub(in crate::cli) http: Option<String>,
    /// HTTP authentication: with `owner`, the node's user and root on this machine need no access
    /// token; with `token`, every client needs one [default: owner]
    #[arg(long, value_name = "MODE", value_parser = owner_or_token)]
    pub(in crate::cli) http_auth: Option<String>,
    /// Let pages of this origin use the API with a token (CORS), such as `https://app.example.org`
    /// (repeatable)
    #[arg(long = "http-origin", value_name = "ORIGIN")]
    pub(in crate::cli) http_origins: Vec<String>,
    /// Serve HTTPS with this TLS certificate chain (PEM)
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) http_certificate: Option<PathBuf>,
    /// The certificate's private key, if it is not in the same file
    #[arg(long, value_name = "FILE", requires = "http_certificate")]
    pub(in crate::cli) http_key: Option<PathBuf>,
    /// Automatically prune history older than this, such as 30d, once every member has confirmed it
    #[arg(long, value_name = "TIME", value_parser = age)]
    pub(in crate::cli) prune: Option<String>,
    /// The retention of the audit log [default: 90d]
    #[arg(long, value_name = "TIME")]
    pub(in crate::cli) audit_keep: Option<String>,
    /// Verify this node's files in the background at up to this many bytes per second, or `off`
    /// [default: 4MB]
    #[arg(long, value_name = "SIZE")]
    pub(in crate::cli) scrub_rate: Option<String>,
    /// The time between the starts of two background passes [default: 1d]
    #[arg(long, value_name = "TIME")]
    pub(in crate::cli) scrub_every: Option<String>,
    /// The shortest election timeout; it follows the network between this and the longest
    /// [default: 240ms]
    #[arg(long, value_name = "TIME")]
    pub(in crate::cli) min_election_timeout: Option<String>,
    /// The longest election timeout [default: 3s]
    #[arg(long, value_name = "TIME")]
    pub(in crate::cli) max_election_timeout: Option<String>,
    /// Prefetch blobs (large values) from other nodes up to this total size per store, such as
    /// 500MB [default: 10GiB]
    #[arg(long, value_name = "SIZE")]
    pub(in crate::cli) long_values: Option<String>,
    /// In a large mesh, how long other nodes remember which blobs and subjects this node provides,
    /// from 1m to 24h; use one value on all nodes [default: 10m]
    #[arg(long, value_name = "TIME")]
    pub(in crate::cli) provider_ttl: Option<String>,
    /// Limit the total upload bandwidth to this many bytes per second, such as 2MB; urgent traffic
    /// goes first
    #[arg(long, value_name = "SIZE")]
    pub(in crate::cli) upload: Option<String>,
    /// Keep this much of the node's recent inputs in memory, such as 64MB, for `quorate debug
    /// capture` [default: off]
    #[arg(long, value_name = "SIZE")]
    pub(in crate::cli) flight_recorder: Option<String>,
    /// The format of the log on stderr: `text` or `json` [default: text]
    #[arg(long, value_name = "FORMAT", value_parser = log_format)]
    pub(in crate::cli) log: Option<String>,
    /// Allow applications to be scheduled on this node. Any cluster member can then run commands
    /// here as this user
    #[arg(long)]
    pub(in crate::cli) apps: bool,
    /// Discover members on the same LAN automatically, even if their addresses change
    #[arg(long)]
    pub(in crate::cli) lan: bool,
    /// Serve DNS for service discovery at this address [default: off]
    #[arg(long, value_name = "ADDR", value_parser = host_and_port)]
    pub(in crate::cli) dns: Option<String>,
    /// Serve a Consul-compatible API for service discovery at this address [default: off]
    #[arg(long, value_name = "ADDR", value_parser = host_and_port)]
    pub(in crate::cli) consul: Option<String>,
    /// Write services to this file for Prometheus's `file_sd` service discovery
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) file_sd: Option<PathBuf>,
    #[command(flatten)]
    pub(in crate::cli) etcd: EtcdFlags,
    #[command(flatten)]
    pub(in crate::cli) registry: RegistryFlags,
    /// Take part in rollouts, with the settings in this file
    #[arg(long, value_name = "CONFIG")]
    pub(in crate::cli) rollout: Option<PathBuf>,
    /// Back up on a schedule, to this folder or s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION")]
    pub(in crate::cli) backup: Option<String>,
    /// The time between scheduled backups [default: 1d]
    #[arg(long, value_name = "TIME")]
    pub(in crate::cli) backup_every: Option<String>,
    /// Retention of scheduled backups: a number, or an age such as 30d [default: 14]
    #[arg(long, value_name = "N|AGE")]
    pub(in crate::cli) backup_keep: Option<String>,
    /// Encrypt scheduled backups with the passphrase in this file
    #[arg(long, value_name = "FILE")]
    pub(in crate::cli) backup_passphrase_file: Option<PathBuf>,
    /// The flags of `quorate mirror serve`, if that is the command.
    #[arg(skip)]
    pub(in crate::cli) mirror: Option<MirrorFlags>,
    #[command(flatten)]
    pub(in crate::cli) config: ConfigFile,
}

/// The flags of the listener for etcd clients.
#[derive(Args, Clone, Debug, Default)]
pub(in crate::cli) struct EtcdFlags {
    /// Serve etcd's v3 protocol from the registry at this address [default: off]
    #[arg(long, value_name = "ADDR", value_parser = host_and_port)]
    pub(super) etcd: Option<String>,
    /// The URL at which etcd clients reach this node [default: from --etcd and --advertise]
    #[arg(long, value_name = "URL")]
    pub(super) etcd_url: Option<String>,
    /// Serve etcd clients over TLS, with the certificate chain in this PEM file
    #[arg(long, value_name = "FILE")]
    pub(super) etcd_certificate: Option<PathBuf>,
    /// The private key of --etcd-certificate, if it is in another file
    #[arg(long, value_name = "FILE")]
    pub(super) etcd_key: Option<PathBuf>,
    /// Require etcd clients to have a certificate from an authority in this PEM file
    #[arg(long, value_name = "FILE")]
    pub(super) etcd_client_ca: Option<PathBuf>,
    /// Whether etcd clients need an access token: `token` or `none` [default: none, but only on
    /// loopback or with --etcd-client-ca]
    #[arg(long, value_name = "MODE")]
    pub(super) etcd_auth: Option<String>,
}

/// The flags of a registry in an external etcd cluster.
#[derive(Args, Clone, Debug, Default)]
pub(in crate::cli) struct RegistryFlags {
    /// Keep locks, services and applications in this etcd cluster instead of a Quorate cluster:
    /// `etcd://HOST:PORT[,HOST:PORT...][/PREFIX]`, or `etcds://` for TLS
    #[arg(long, value_name = "URL")]
    pub(super) registry: Option<String>,
    /// Verify the certificate of --registry with the authorities in this PEM file
    #[arg(long, value_name = "FILE")]
    pub(super) registry_ca: Option<PathBuf>,
    /// Present the certificate chain in this PEM file to --registry
    #[arg(long, value_name = "FILE")]
    pub(super) registry_certificate: Option<PathBuf>,
    /// The private key of --registry-certificate, if it is in another file
    #[arg(long, value_name = "FILE")]
    pub(super) registry_key: Option<PathBuf>,
    /// Authenticate to --registry as this etcd user
    #[arg(long, value_name = "NAME")]
    pub(super) registry_user: Option<String>,
    /// The file with the password of --registry-user
    #[arg(long, value_name = "FILE")]
    pub(super) registry_password_file: Option<PathBuf>,
}

/// The flags that `quorate mirror serve` has in addition.
#[derive(Args, Clone, Debug, Default)]
pub(in crate::cli) struct MirrorFlags {
    /// Maximum total size of the hosted stores [default: 25GB]
    #[arg(long, value_name = "SIZE")]
    pub(super) quota: Option<String>,
    /// Default quota per owner [default: a tenth of --quota]
    #[arg(long, value_name = "SIZE")]
    pub(super) owner_quota: Option<String>,
    /// Lease duration: how long a store is retained after its owner's last renewal [default: 31d]
    #[arg(long, value_name = "TIME")]
    pub(super) lease: Option<String>,
    /// Grace period before eviction, during which a store's lease can still be renewed [default:
    /// 10m]
    #[arg(long, value_name = "TIME")]
    pub(super) grace: Option<String>,
    /// Keep the stores in this S3-compatible bucket, which several mirrors can share
    #[arg(long, value_name = "s3://BUCKET/PREFIX")]
    pub(super) bucket: Option<String>,
}

/// The address value that disables a listener.
pub(in crate::cli) const OFF: &str = "off";

pub(in crate::cli) fn host_and_port_or_off(text: &str) -> Result<String, String> {
    if text == OFF { Ok(text.to_owned()) } else { host_and_port(text) }
}

/// Validates a duration such as 30d.
pub(in crate::cli) fn age(text: &str) -> Result<String, String> {
    parse_duration(text).map(|_| text.to_owned())
}

pub(in crate::cli) fn owner_or_token(text: &str) -> Result<String, String> {
    match text {
        "owner" | "token" => Ok(text.to_owned()),
        _ => Err("expected `owner` or `token`".to_owned()),
    }
}

fn log_format(text: &str) -> Result<String, String> {
    text.parse::<log::Format>().map(|_| text.to_owned())
}

/// Validates the syntax of `HOST:PORT`. Does not resolve the host, because a name may start to
/// resolve only while the node is running.
pub(in crate::cli) fn host_and_port(text: &str) -> Result<String, String> {
    let fits = text.rsplit_once(':').is_some_and(|(host, port)| {
        let bracketed = host.starts_with('[') && host.ends_with(']');
        let host_fits = if bracketed {
            text.parse::<SocketAddr>().is_ok()
        } else {
            !host.is_empty() && !host.contains([':', ' ', '/'])
        };
        host_fits && port.parse::<u16>().is_ok()
    });
    if fits {
        return Ok(text.to_owned());
    }
    Err("expected a host and a port, such as 192.0.2.7:4470, [2001:db8::7]:4470 or db1.example:4470"
        .to_owned())
}

/// Validates `HOST:PORT`, or a host without a port.
pub(in crate::cli) fn host_and_optional_port(text: &str) -> Result<String, String> {
    let alone = text.parse::<IpAddr>().is_ok() || host_and_port(&format!("{text}:0")).is_ok();
    if alone { Ok(text.to_owned()) } else { host_and_port(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for good in ["127.0.0.1:0", "db1.example:4470", "[::1]:4470", "0.0.0.0:65535"] {
            assert_eq!(host_and_port(good).as_deref(), Ok(good));
        }
        for bad in ["foo", "foo:", ":4470", "::1:4470", "[::1]", "a:65536", "http://a:80", "[a]:1"]
        {
            assert!(host_and_port(bad).is_err(), "{bad}");
        }
    }
}
