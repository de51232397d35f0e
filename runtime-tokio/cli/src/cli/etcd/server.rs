//! `quorate etcd`, or the binary under the name `etcd`: translates etcd's flags into `quorate up`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_control::address;
use quorate_control::joining::JoinConfig;
use quorate_control::protocol::Failure;
use quorate_core::bootstrap::MAX_SEEDS;
use quorate_etcd::{Endpoint, Options, Peer, Retention, TlsFiles, TlsPolicy, Url, VERSION};
use quorate_runtime_tokio::node::data_dir::node_id;
use quorate_units::{parse_go_duration, parse_millis, parse_size};
use tracing::level_filters::LevelFilter;

use super::{Invocation, Member};

mod file;
mod flags;
mod names;
mod volume;
mod yaml;

use flags::Flags;
pub(in crate::cli) use names::USED;

const CLIENT_URL: &str = "http://localhost:2379";
const PEER_URL: &str = "http://localhost:2380";

/// As in etcd.
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// etcd's default for `--auth-token-ttl`, and for the `ttl` of a JWT.
const ETCD_LOGIN_TIME: Duration = Duration::from_mins(5);

/// The most voters that a cluster can have.
const MAX_INITIAL_MEMBERS: usize = 7;

/// `data` is the data directory unless a flag names one.
pub(in crate::cli) fn read(args: &[OsString], data: Option<&Path>) -> Result<Invocation, Failure> {
    let mut flags = Flags::read(args, std::env::vars_os())?;
    if flags.is_on("version") {
        let own = env!("CARGO_PKG_VERSION");
        return Ok(Invocation::Print(format!("etcd Version: {VERSION}\nQuorate Version: {own}\n")));
    }
    if flags.is_on("help") || flags.is_on("h") {
        return Ok(Invocation::Print(help()));
    }
    let name = flags.text("name").unwrap_or("default").to_owned();
    let data = path(&flags, "data-dir").or(data.map(Path::to_path_buf));
    let data = data.unwrap_or_else(|| format!("{name}.etcd").into());
    flags.notes.extend(volume::restrict_keys(&data)?);
    let mut options = client_options(&mut flags)?;
    set_limits(&mut flags, &mut options)?;
    set_logins(&flags, &mut options)?;
    let (peer, join) = membership(&flags, name, &options.urls, &data)?;
    let listen = peer_address(&mut flags, &peer.urls[0])?;
    if let [first, _, ..] = &peer.urls[..] {
        flags
            .notes
            .push(format!("other members dial only {first}, and no other peer URL if it fails"));
    }
    let advertise = peer.urls[0].address.clone();
    options.snapshot.clone_from(&peer.snapshot);
    let has_certificate = peer.tls.is_some();
    options.peer = Some(peer);
    Ok(Invocation::Run(Box::new(Member {
        data,
        listen,
        advertise,
        has_certificate,
        max_election_timeout: max_election_timeout(&flags)?,
        log_level: log_level(&flags)?,
        logs_json: flags.text("log-format") == Some("json"),
        log_files: log_files(&flags),
        notes: flags.notes,
        options,
        join,
    })))
}

/// etcd's leader keeps its role however slow the disks are. Here an election waits for several fsyncs,
/// so the timeout must be able to grow well beyond etcd's. It stays short while the disks are fast.
fn max_election_timeout(flags: &Flags) -> Result<Duration, Failure> {
    let ms = flags.quantity("election-timeout", parse_millis)?.unwrap_or(1_000).clamp(1_000, 6_000);
    Ok(Duration::from_millis(10 * ms.cast_unsigned()))
}

fn log_level(flags: &Flags) -> Result<LevelFilter, Failure> {
    match &*flags.text("log-level").unwrap_or("info").to_ascii_lowercase() {
        "debug" => Ok(LevelFilter::DEBUG),
        "info" => Ok(LevelFilter::INFO),
        "warn" => Ok(LevelFilter::WARN),
        "error" | "dpanic" | "panic" | "fatal" => Ok(LevelFilter::ERROR),
        other => Err(Failure::usage(format!(
            "--log-level `{other}`: expected debug, info, warn or error"
        ))),
    }
}

/// Returns the files in `--log-outputs`. Streams are skipped, because the log always goes to stderr.
fn log_files(flags: &Flags) -> Vec<PathBuf> {
    let streams = ["default", "stderr", "stdout", "systemd/journal", "/dev/stderr", "/dev/stdout"];
    let paths = flags.list("log-outputs").map(|it| it.strip_prefix("file://").unwrap_or(it));
    paths.filter(|it| !streams.contains(it)).map(PathBuf::from).collect()
}

fn help() -> String {
    let names = USED.split_whitespace().filter(|name| *name != "h?");
    let lines: String = names.map(|name| format!("  --{}\n", name.trim_end_matches('?'))).collect();
    format!(
        "Runs a Quorate node with etcd's flags, ETCD_* variables or YAML file.\n\n\
         These flags mean what they do in etcd, except that --initial-snapshot FILE founds the\n\
         cluster from a file of `etcdctl snapshot save`:\n{lines}\n\
         etcd's other flags are ignored with a line in the log, or refused if that would be unsafe.\n"
    )
}

fn path(flags: &Flags, name: &str) -> Option<PathBuf> {
    flags.text(name).map(PathBuf::from)
}

fn url(flag: &str, text: &str) -> Result<Url, Failure> {
    // In a URL, a password may precede it.
    let shown = text.rsplit('@').next().unwrap_or(text);
    Url::parse(text).map_err(|why| Failure::usage(format!("--{flag} `{shown}`: {why}")))
}

fn urls(flags: &Flags, name: &str, default: Option<&str>) -> Result<Vec<Url>, Failure> {
    let mut all = Vec::new();
    let default = default.filter(|_| flags.list(name).next().is_none());
    for text in flags.list(name).chain(default) {
        let url = url(name, text)?;
        if !all.contains(&url) {
            all.push(url);
        }
    }
    Ok(all)
}

/// A node has one listener for its peers. The advertised address, or a wildcard, is the one they use.
fn peer_address(flags: &mut Flags, advertised: &Url) -> Result<String, Failure> {
    let all = urls(flags, "listen-peer-urls", Some(PEER_URL))?;
    let is_local =
        |url: &&Url| ["127.", "localhost:", "[::1]"].iter().any(|it| url.address.starts_with(it));
    if let [only] = &all[..] {
        return Ok(only.bind_address());
    }
    let has_port =
        |url: &Url| url.address.rsplit(':').next() == advertised.address.rsplit(':').next();
    let rank = |url: &&Url| (url.address != advertised.address, is_local(url), !has_port(url));
    let chosen = all.iter().min_by_key(rank).unwrap_or(&all[0]);
    flags.notes.push(format!("of --listen-peer-urls, only {chosen} is used"));
    Ok(chosen.bind_address())
}

fn tls_files(flags: &Flags, prefix: &str) -> Result<TlsFiles, Failure> {
    let file = |name: &str| path(flags, &format!("{prefix}{name}-file"));
    let files =
        TlsFiles { certificate: file("cert"), key: file("key"), authorities: file("trusted-ca") };
    if flags.is_on(&format!("{prefix}client-cert-auth")) && files.authorities.is_none() {
        return Err(Failure::usage(format!(
            "--{prefix}client-cert-auth needs --{prefix}trusted-ca-file"
        )));
    }
    Ok(files)
}

fn client_options(flags: &mut Flags) -> Result<Options, Failure> {
    let mut options = Options::default();
    // etcd lets anyone connect until its operator enables authentication.
    options.needs_tokens = Some(false);
    options.serves_gateway = flags.text("enable-grpc-gateway") != Some("false");
    options.origins = flags.list("cors").map(|it| it.trim_end_matches('/').to_owned()).collect();
    let mut listened = urls(flags, "listen-client-urls", Some(CLIENT_URL))?;
    // Listening on an address once serves both gRPC and HTTP.
    for url in urls(flags, "listen-client-http-urls", None)? {
        listened.extend((!listened.contains(&url)).then_some(url));
    }
    if flags.is_on("client-cert-auth") {
        let plain = listened.iter().filter(|url| !url.is_secure);
        flags.notes.extend(plain.map(|url| format!("clients of {url} need no certificate")));
    }
    let clients =
        listened.into_iter().map(|it| Endpoint::for_clients(it.bind_address(), it.is_secure));
    let monitored = urls(flags, "listen-metrics-urls", None)?.into_iter();
    let monitors = monitored.map(|it| Endpoint::for_monitoring(it.bind_address(), it.is_secure));
    options.endpoints = clients.chain(monitors).collect();
    options.urls = urls(flags, "advertise-client-urls", None)?.iter().map(Url::to_string).collect();
    if !options.endpoints.iter().any(|endpoint| endpoint.is_secure) {
        let files = ["cert-file", "key-file", "trusted-ca-file", "client-crl-file"];
        if files.iter().any(|it| flags.text(it).is_some()) || flags.is_on("client-cert-auth") {
            return Err(Failure::usage(
                "the flags for clients' TLS are given, but no URL to listen on has https",
            ));
        }
        return Ok(options);
    }
    options.tls = tls_files(flags, "")?;
    if options.tls.certificate.is_none() {
        return Err(Failure::usage("an https URL for clients needs --cert-file and --key-file"));
    }
    options.certificates_name_users = flags.is_on("client-cert-auth");
    options.tls_policy = tls_policy(flags)?;
    if options.tls_policy.revocations.is_some() && options.tls.authorities.is_none() {
        return Err(Failure::usage("--client-crl-file needs --trusted-ca-file"));
    }
    Ok(options)
}

fn tls_policy(flags: &Flags) -> Result<TlsPolicy, Failure> {
    let is = |name: &str, version: &str| match flags.text(name) {
        None | Some("TLS1.2" | "TLS1.3") => Ok(flags.text(name) == Some(version)),
        Some(other) => {
            Err(Failure::usage(format!("--{name} `{other}`: expected TLS1.2 or TLS1.3")))
        }
    };
    let mut policy = TlsPolicy::default();
    policy.revocations = path(flags, "client-crl-file");
    policy.cipher_suites = flags.list("cipher-suites").map(String::from).collect();
    policy.refuses_1_2 = is("tls-min-version", "TLS1.3")?;
    policy.refuses_1_3 = is("tls-max-version", "TLS1.2")?;
    Ok(policy)
}

fn set_limits(flags: &mut Flags, options: &mut Options) -> Result<(), Failure> {
    let limits = [
        (
            "max-request-bytes",
            flags.quantity("max-request-bytes", parse_size)?,
            &mut options.max_request_bytes,
        ),
        ("max-txn-ops", flags.number("max-txn-ops")?, &mut options.max_txn_ops),
    ];
    for (name, value, limit) in limits {
        match value.and_then(|it| usize::try_from(it).ok()).filter(|it| *it > 0) {
            Some(lower) if lower <= *limit => *limit = lower,
            Some(_) => flags.notes.push(format!("--{name} cannot be raised, and stays at {limit}")),
            None => {}
        }
    }
    // 0 stands for the default, and a negative number for no quota.
    options.quota_bytes =
        flags.quantity("quota-backend-bytes", parse_size)?.map(|bytes| match bytes {
            0 => quorate_runtime_tokio::node::cluster::kv::Quota::default().bytes,
            _ => u64::try_from(bytes).unwrap_or(1 << 53),
        });
    if let Some(cost) = flags.number("bcrypt-cost")? {
        let valid = u32::try_from(cost).ok().filter(|cost| (4..=31).contains(cost));
        options.bcrypt_cost =
            valid.ok_or_else(|| Failure::usage("--bcrypt-cost must be from 4 to 31"))?;
    }
    let streams = flags.number("max-concurrent-streams")?.filter(|count| *count > 0);
    options.max_streams = streams.and_then(|count| u32::try_from(count).ok());
    options.retention = Some(retention(flags)?);
    for name in ["experimental-watch-progress-notify-interval", "watch-progress-notify-interval"] {
        // etcd's YAML file has it in nanoseconds.
        let parse = |text: &str| match text.parse() {
            Ok(nanos) => Ok(Duration::from_nanos(nanos)),
            Err(_) => parse_go_duration(text),
        };
        match flags.text(name).map(parse) {
            None | Some(Ok(Duration::ZERO)) => {}
            Some(Ok(interval)) => options.progress_interval = interval.max(MIN_PROGRESS_INTERVAL),
            Some(Err(_)) => {
                return Err(Failure::usage(format!("--{name}: expected a time such as 5s")));
            }
        }
    }
    Ok(())
}

/// Every member accepts our logins, so of `--auth-token` only the lifetime matters.
fn set_logins(flags: &Flags, options: &mut Options) -> Result<(), Failure> {
    let invalid = |why: &str| Failure::usage(format!("--auth-token{why}"));
    let seconds = flags.number("auth-token-ttl")?.map(u64::try_from).transpose();
    let seconds = seconds.map_err(|_| invalid("-ttl: expected a number of seconds"))?;
    options.login_idle_limit = seconds.map(|seconds| match seconds {
        0 => ETCD_LOGIN_TIME,
        _ => Duration::from_secs(seconds),
    });
    match flags.list("auth-token").next() {
        None | Some("simple") => {}
        Some("jwt") => {
            let ttl = flags.list("auth-token").filter_map(|it| it.strip_prefix("ttl=")).last();
            let ttl = ttl.map(parse_go_duration).transpose();
            let ttl = ttl.map_err(|_| invalid(": expected a `ttl` such as 10m"))?;
            options.login_lifetime = Some(ttl.unwrap_or(ETCD_LOGIN_TIME));
        }
        Some(_) => return Err(invalid(": expected `simple` or `jwt`")),
    }
    Ok(())
}

/// As in etcd, the default is 0, which turns the automatic compaction off.
fn retention(flags: &Flags) -> Result<Retention, Failure> {
    let text = flags.text("auto-compaction-retention").unwrap_or("0");
    let invalid = |expected| {
        Failure::usage(format!("--auto-compaction-retention `{text}`: expected {expected}"))
    };
    let retention = match (flags.text("auto-compaction-mode"), text.parse::<u32>()) {
        (_, Ok(0)) => Retention::All,
        (Some("revision"), count) => {
            Retention::Revisions(count.map_err(|_| invalid("a number of revisions"))?.into())
        }
        (None | Some("periodic"), Ok(hours)) => {
            Retention::Period(Duration::from_hours(hours.into()))
        }
        (None | Some("periodic"), Err(_)) => {
            let period = parse_go_duration(text);
            match period.map_err(|_| invalid("hours, or a time such as 30m"))? {
                Duration::ZERO => Retention::All,
                period => Retention::Period(period),
            }
        }
        (Some(_), _) => {
            return Err(Failure::usage("--auto-compaction-mode must be `periodic` or `revision`"));
        }
    };
    Ok(retention)
}

/// Returns the names and peer URLs of `--initial-cluster`.
fn initial_cluster(flags: &Flags) -> Result<Vec<(&str, Vec<Url>)>, Failure> {
    let mut members = Vec::<(&str, Vec<Url>)>::new();
    for entry in flags.list("initial-cluster") {
        let Some((name, text)) = entry.split_once('=') else {
            return Err(Failure::usage("--initial-cluster: expected NAME=URL,NAME=URL…"));
        };
        let url = url("initial-cluster", text)?;
        if members.iter().flat_map(|(_, urls)| urls).any(|other| other.address == url.address) {
            return Err(Failure::usage(format!("--initial-cluster has {url} twice")));
        }
        // `etcdctl member add` prints no name for the members that have not started yet.
        match members.iter_mut().find(|(other, _)| *other == name && !name.is_empty()) {
            Some((_, urls)) => urls.push(url),
            None => members.push((name, vec![url])),
        }
    }
    Ok(members)
}

/// As in etcd, the initial cluster is checked only at the first start.
fn membership(
    flags: &Flags,
    name: String,
    client_urls: &[String],
    data: &Path,
) -> Result<(Peer, JoinConfig), Failure> {
    let mut peer = Peer::default();
    peer.client_urls = client_urls.to_vec();
    let is_first = node_id(data).is_err();
    // Operators remove the `initial` flags once a member has started.
    let before = address::read(data).map(|address| format!("http://{address}"));
    peer.keeps_urls = before.is_some() && flags.text("initial-advertise-peer-urls").is_none();
    peer.urls = urls(flags, "initial-advertise-peer-urls", before.as_deref().or(Some(PEER_URL)))?;
    let mut initial = initial_cluster(flags)?;
    if initial.is_empty() {
        initial.push((&name, peer.urls.clone()));
    }
    let is_advertised =
        |url: &Url| peer.urls.contains(url) || peer.urls.iter().any(|it| it.resolves_like(url));
    let is_same = |own: &[Url]| own.len() == peer.urls.len() && own.iter().all(is_advertised);
    match initial.iter().find(|(other, _)| *other == name) {
        Some((_, own)) if is_same(own) => peer.urls.clone_from(own),
        _ if !is_first => {}
        Some(_) => {
            return Err(Failure::usage(format!(
                "--initial-cluster has other URLs for `{name}` than --initial-advertise-peer-urls"
            )));
        }
        None => {
            return Err(Failure::usage(format!(
                "--initial-cluster has no entry for --name `{name}`"
            )));
        }
    }
    let bootstrap = match flags.text("initial-cluster-state") {
        None | Some("new") => true,
        Some("existing") => false,
        Some(_) => {
            return Err(Failure::usage("--initial-cluster-state must be `new` or `existing`"));
        }
    };
    let limit = if bootstrap && is_first { MAX_INITIAL_MEMBERS } else { MAX_SEEDS };
    if initial.len() > limit {
        return Err(Failure::usage(format!("--initial-cluster can have at most {limit} members")));
    }
    if is_first && !bootstrap && initial.len() == 1 {
        return Err(Failure::usage(
            "--initial-cluster-state=existing needs the other members in --initial-cluster",
        ));
    }
    let seeds = initial.iter().map(|(_, urls)| urls[0].address.clone()).collect();
    peer.initial = initial.into_iter().map(|(_, urls)| urls).collect();
    peer.snapshot = path(flags, "initial-snapshot");
    let token = flags.text("initial-cluster-token").unwrap_or("etcd-cluster");
    peer.cluster_token = bootstrap.then(|| token.to_owned());
    peer.tls = peer_tls(flags, &peer.urls)?;
    peer.allowed_names = flags.list("peer-cert-allowed-cn").map(String::from).collect();
    peer.name.clone_from(&name);
    // An expired certificate must not keep a member from restarting, which does not use it.
    if is_first {
        peer.check()?;
    }
    let policy = Some(Arc::new(peer.clone()) as _);
    Ok((peer, JoinConfig { seeds, bootstrap, name: Some(name), policy, ..JoinConfig::default() }))
}

/// Connections between nodes are always encrypted, so `--peer-auto-tls` needs nothing.
fn peer_tls(flags: &Flags, advertised: &[Url]) -> Result<Option<TlsFiles>, Failure> {
    let files = tls_files(flags, "peer-")?;
    if files.certificate.is_some() {
        return Ok(Some(files));
    }
    let wants_checks = files != TlsFiles::default() || flags.text("peer-cert-allowed-cn").is_some();
    let is_secure = advertised.iter().any(|url| url.is_secure) && !flags.is_on("peer-auto-tls");
    if wants_checks || is_secure {
        return Err(Failure::usage("peer TLS needs --peer-cert-file and --peer-key-file"));
    }
    Ok(None)
}
