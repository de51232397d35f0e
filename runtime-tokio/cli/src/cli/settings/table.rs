//! Every setting, once: its help, name, type, flag, parser and default. The name is its key in the
//! settings file and, in capitals after `QUORATE_`, its environment variable.

use std::path::PathBuf;
use std::time::Duration;

use quorate_backup::Retention;

use super::setting::{Setting, list, path, settings, single, switch};
use super::values;
use crate::cli::etcd::EtcdUrl;
use crate::cli::log::Format;

// The flags of `quorate up`, in the order of its help.
settings! {
    OF_NODE:
    /// The address to listen on for peers; port 0 picks a free port
    LISTEN: String = single("ADDR", values::host_and_port).default("0.0.0.0:4470");
    /// The address at which peers reach this node, if it differs from --listen; the port defaults to that of
    /// --listen
    ADVERTISE: String = single("ADDR", values::host_and_optional_port);
    /// The address of a peer to stay connected to (repeatable)
    PEERS: String = list("ADDR", values::host_and_port).flag("peer");
    /// Join the mesh and the cluster of these hosts, unattended. Needs --secret-file
    JOIN: String = list("HOST,...", values::host_list);
    /// Form a new cluster from the N hosts of --join, unless they already have one
    BOOTSTRAP: usize = single("N", values::voter_count);
    /// File with the hosts' shared secret, or with a token from `quorate join-token create`
    SECRET_FILE: PathBuf = path("FILE");
    /// Name that the node takes when it joins [default: the host name]
    NODE_NAME: String = single("NAME", values::node_name);
    /// Take no name after `quorate invite` or `quorate join`
    NO_AUTO_NAME: bool = switch();
    /// The address of the HTTP API, console and metrics; port 0 picks a free port, `off` disables HTTP
    HTTP: String = single("ADDR", values::host_and_port_or_off).default("127.0.0.1:4480");
    /// Every HTTP client needs a token, so the only mode is `token`
    HTTP_AUTH: () = single("MODE", values::only_token).default("token");
    /// Let pages of this origin use the API with a token (CORS), such as `https://app.example.org` (repeatable)
    HTTP_ORIGINS: String = list("ORIGIN", values::origin).flag("http-origin");
    /// Serve HTTPS with this TLS certificate chain (PEM)
    HTTP_CERTIFICATE: PathBuf = path("FILE");
    /// The certificate's private key, if it is not in the same file
    HTTP_KEY: PathBuf = path("FILE").requires("http_certificate");
    /// Automatically prune history older than this, such as 30d, once every member has confirmed it
    PRUNE: Duration = single("TIME", values::duration);
    /// The retention of the audit log
    AUDIT_KEEP: Duration = single("TIME", values::audit_retention).default("90d");
    /// Verify this node's files in the background at up to this many bytes per second, or `off`
    SCRUB_RATE: Option<u64> = single("SIZE", values::scrub_rate).default("4MB");
    /// The time between the starts of two background passes
    SCRUB_EVERY: Duration = single("TIME", values::interval).default("1d");
    /// The shortest election timeout; it follows the network between this and the longest
    MIN_ELECTION_TIMEOUT: u64 = single("TIME", values::election_timeout_us).default("240ms");
    /// The longest election timeout
    MAX_ELECTION_TIMEOUT: u64 = single("TIME", values::election_timeout_us).default("3s");
    /// Prefetch blobs (large values) from other nodes up to this total size per store, such as 500MB
    LONG_VALUES: u64 = single("SIZE", values::size).default("10GiB");
    /// In a large mesh, how long other nodes remember which blobs and subjects this node provides, from 1m to
    /// 24h; use one value on all nodes
    PROVIDER_TTL: Duration = single("TIME", values::provider_ttl).default("10m");
    /// Limit the total upload bandwidth to this many bytes per second, such as 2MB; urgent traffic goes first
    UPLOAD: u64 = single("SIZE", values::upload_rate);
    /// Keep this much of the node's recent inputs in memory, such as 64MB, for `quorate debug capture`
    /// [default: off]
    FLIGHT_RECORDER: Option<u64> = single("SIZE", values::recorder_limit);
    /// The format of the log on stderr: `text` or `json`
    LOG: Format = single("FORMAT", values::log_format).default("text");
    /// Allow applications to be scheduled on this node. Any cluster member can then run commands here as this
    /// user
    APPS: bool = switch();
    /// Accept HTTP and HTTPS for the applications on ports 80 and 443, and order their certificates
    INGRESS: bool = switch();
    /// Accept HTTP for the applications at this address, or `off` [default: [::]:80 with --ingress]
    INGRESS_HTTP: String = single("ADDR", values::host_and_port_or_off);
    /// Accept HTTPS for the applications at this address, or `off` [default: [::]:443 with --ingress]
    INGRESS_HTTPS: String = single("ADDR", values::host_and_port_or_off);
    /// Believe the X-Forwarded-For and X-Forwarded-Proto of this load balancer's address or network (repeatable)
    INGRESS_PROXIES: ipnet::IpNet = list("NETWORK", values::network).flag("ingress-proxy");
    /// Also pass on this header of an --ingress-proxy, such as X-Forwarded-User (repeatable)
    INGRESS_PROXY_HEADERS: String = list("NAME", values::header_name).flag("ingress-proxy-header");
    /// Expect the PROXY protocol, version 1 or 2, from this load balancer's address or network (repeatable)
    INGRESS_PROXY_PROTOCOL: ipnet::IpNet = list("NETWORK", values::network);
    /// Order certificates from this ACME server, and so accept its terms of service
    ACME_DIRECTORY: String = single("URL", values::https_url).default("https://acme-v02.api.letsencrypt.org/directory");
    /// Verify the certificate of --acme-directory with the authorities in this PEM file
    ACME_CA: PathBuf = path("FILE");
    /// The contact address of the ACME account
    ACME_EMAIL: String = single("ADDRESS", values::text);
    /// The key ID of an external account binding, which some certificate authorities require
    ACME_EAB_KEY_ID: String = single("ID", values::text).requires("acme_eab_key_file");
    /// File with the HMAC key of that binding, in base64url as the authority shows it
    ACME_EAB_KEY_FILE: PathBuf = path("FILE").requires("acme_eab_key_id");
    /// Discover members on the same LAN automatically, even if their addresses change
    LAN: bool = switch();
    /// Serve DNS for service discovery at this address [default: off]
    DNS: String = single("ADDR", values::host_and_port);
    /// Serve a Consul-compatible API for service discovery at this address [default: off]
    CONSUL: String = single("ADDR", values::host_and_port);
    /// Write services to this file for Prometheus's `file_sd` service discovery
    FILE_SD: PathBuf = path("FILE");
    /// Serve etcd's v3 protocol from the registry at this address (repeatable) [default: off]
    ETCD: String = list("ADDR", values::host_and_port);
    /// The URL at which etcd clients reach this node [default: from --etcd and --advertise]
    ETCD_URL: String = single("URL", values::client_url);
    /// Serve etcd clients over TLS, with the certificate chain in this PEM file
    ETCD_CERTIFICATE: PathBuf = path("FILE");
    /// The private key of --etcd-certificate, if it is in another file
    ETCD_KEY: PathBuf = path("FILE");
    /// Require etcd clients to have a certificate from an authority in this PEM file
    ETCD_CLIENT_CA: PathBuf = path("FILE");
    /// Whether etcd clients must log in: `token`, or `none` to admit everybody [default: token, unless
    /// --etcd-client-ca is set]
    ETCD_AUTH: bool = single("MODE", values::needs_tokens);
    /// Serve etcd's metrics and health checks at this address too, without TLS [default: off]
    ETCD_METRICS: String = single("ADDR", values::host_and_port);
    /// Found the cluster from this file of `etcdctl snapshot save`; add the other members afterwards
    ETCD_SNAPSHOT: PathBuf = path("FILE");
    /// Keep locks, services and applications in this etcd cluster instead of a Quorate cluster:
    /// `etcd://HOST:PORT[,HOST:PORT...][/PREFIX]`, or `etcds://` for TLS
    REGISTRY: (String, EtcdUrl) = single("URL", values::registry_url);
    /// Verify the certificate of --registry with the authorities in this PEM file
    REGISTRY_CA: PathBuf = path("FILE");
    /// Present the certificate chain in this PEM file to --registry
    REGISTRY_CERTIFICATE: PathBuf = path("FILE");
    /// The private key of --registry-certificate, if it is in another file
    REGISTRY_KEY: PathBuf = path("FILE");
    /// Authenticate to --registry as this etcd user
    REGISTRY_USER: String = single("NAME", values::text);
    /// The file with the password of --registry-user
    REGISTRY_PASSWORD_FILE: PathBuf = path("FILE");
    /// Take part in rollouts, with the settings in this file
    ROLLOUT: PathBuf = path("CONFIG");
    /// Back up on a schedule, to this folder or s3://BUCKET/PREFIX
    BACKUP: String = single("LOCATION", values::text);
    /// The time between scheduled backups
    BACKUP_EVERY: Duration = single("TIME", values::interval).default("1d");
    /// Retention of scheduled backups: a number, or an age such as 30d
    BACKUP_KEEP: Retention = single("N|AGE", values::retention).default("14");
    /// Encrypt scheduled backups with the passphrase in this file
    BACKUP_PASSPHRASE_FILE: PathBuf = path("FILE");
}

// The flags that `quorate mirror serve` has in addition.
settings! {
    OF_MIRROR:
    /// Maximum total size of the hosted stores
    MIRROR_QUOTA: u64 = single("SIZE", values::quota).default("25GB").flag("quota");
    /// Default quota per owner [default: a tenth of --quota]
    MIRROR_OWNER_QUOTA: u64 = single("SIZE", values::quota).flag("owner-quota");
    /// Lease duration: how long a store is retained after its owner's last renewal
    MIRROR_LEASE: Duration = single("TIME", values::duration).default("31d").flag("lease");
    /// Grace period before eviction, during which a store's lease can still be renewed
    MIRROR_GRACE: Duration = single("TIME", values::duration).default("10m").flag("grace");
    /// Let reads raise a store's eviction priority up to this; with 0, only its owner sets it
    MIRROR_READ_PRIORITY: u8 = single("N", values::priority).default("0").flag("read-priority");
    /// Keep the stores in this S3-compatible bucket, which several mirrors can share, or in the
    /// folder of a `mirror backup`
    MIRROR_BUCKET: String = single("s3://BUCKET/PREFIX", values::bucket).flag("bucket");
}

// The command `quorate mirror serve` stands for a flag.
settings! {
    WITHOUT_FLAG:
    /// Host stores for other nodes
    MIRROR: bool = switch();
}
