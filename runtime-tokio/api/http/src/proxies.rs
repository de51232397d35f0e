//! Recognises connections that a proxy or tunnel has opened on behalf of another client.
//!
//! The kernel reports the user of a loopback connection, and for a relayed connection that is the
//! relay's user. An HTTP proxy may announce itself in a header, but a TCP forwarder adds nothing to
//! the request. So the process that holds the socket is looked up in `/proc` and compared with a
//! list of relay programs. Behaviour cannot replace the list: a server that uses the node while it
//! serves its own clients looks exactly like a proxy.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderName, Version, header};

/// Executables that open connections only on behalf of others, named as in `/proc/PID/comm`, which
/// is truncated to 15 bytes.
const RELAYS: &[&str] = &[
    "3proxy",
    "autossh",
    "bore",
    "chisel",
    "cloudflared",
    "containerd",
    "crio",
    "danted",
    "docker-proxy",
    "dropbear",
    "envoy",
    "frpc",
    "frps",
    "ghostunnel",
    "gost",
    "haproxy",
    "hitch",
    "inetd",
    "kubectl",
    "kubelet",
    "lighttpd",
    "linkerd2-proxy",
    "microsocks",
    "nginx",
    "nginx-debug",
    "ngrok",
    "openresty",
    "passt",
    "passt.avx2",
    "pasta",
    "pasta.avx2",
    "pound",
    "privoxy",
    // A node of an earlier version, or of the portable variant, does not mark its connections.
    "quorate",
    "rathole",
    "redir",
    "rinetd",
    "rootlesskit",
    "rootlessport",
    "simpleproxy",
    "slirp4netns",
    "socat",
    "squid",
    "ssh",
    "sshd",
    "sshd-session",
    "sslh",
    "sslh-select",
    "stunnel",
    "systemd-socket-",
    "tailscaled",
    "tinyproxy",
    "tor",
    "toxiproxy-serve",
    "traefik",
    "varnishd",
    "websockify",
    "wstunnel",
    "xinetd",
];
/// Headers that only proxies set, besides `X-Forwarded-*`.
const PROXY_HEADERS: &[&str] =
    &["cf-connecting-ip", "forwarded", "true-client-ip", "via", "x-client-ip", "x-real-ip"];

/// Number of recent client processes that are checked before all of `/proc` is searched.
const MAX_RECENT: usize = 16;
/// Number of descriptors above a recent client's previous one that are checked. A client's next
/// socket usually gets the same descriptor or a slightly higher one.
const NEARBY_DESCRIPTORS: u32 = 8;
/// The process and descriptor of recent clients. Only a hint: each use is verified.
static RECENT: Mutex<VecDeque<(u32, u32)>> = Mutex::new(VecDeque::new());

/// The kind of process that holds the client's end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Process {
    /// A program that is not a known relay.
    Client,
    /// A known proxy or tunnel.
    Relay,
    /// Traefik, a proxy that reads Consul's API on its own behalf.
    Traefik,
    /// A process that this one may not inspect.
    Hidden,
}

impl Process {
    /// Reclassifies the process for the Consul listener, which only lists services and so accepts
    /// Traefik as a direct client.
    pub(super) fn at_consul_listener(self) -> Process {
        if self == Process::Traefik { Process::Client } else { self }
    }
}

/// Whether a request from `process` to `port` was relayed.
pub(super) fn is_relayed(process: Process, request: &Parts, port: u16) -> bool {
    let headers = &request.headers;
    let is_proxy_header = |name: &HeaderName| {
        name.as_str().starts_with("x-forwarded-") || PROXY_HEADERS.contains(&name.as_str())
    };
    // A TCP forwarder leaves its own port in `Host`.
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let named_port = host.and_then(|host| host.parse::<Authority>().ok()?.port_u16());
    // nginx sends HTTP/1.0 with `Connection: close` by default. So do some old clients, so this
    // counts only if the process cannot be inspected.
    let closes = headers.get(header::CONNECTION).is_some_and(|value| value == "close");
    let is_like_nginx = request.version == Version::HTTP_10 && closes;
    matches!(process, Process::Relay | Process::Traefik)
        || headers.keys().any(is_proxy_header)
        || named_port.is_some_and(|named| named != port)
        || (process == Process::Hidden && is_like_nginx)
}

/// Classifies the process that holds the socket `inode`, which belongs to `user` and is connected to `port`.
pub(super) fn process_of(inode: u64, user: u32, port: u16) -> Process {
    let socket = format!("socket:[{inode}]");
    let mut hidden = Vec::new();
    // A child has its parent's sockets until it executes another program, or exits. So a name counts
    // only if the process still has the socket after the name was read.
    let classified = |(pid, descriptor)| {
        let process = classify(pid);
        holds(pid, descriptor, &socket).then_some((pid, descriptor, process))
    };
    let holder = recent_holder(&socket).and_then(classified).or_else(|| {
        processes().into_iter().find_map(|pid| match descriptor_in(pid, &socket) {
            Ok(descriptor) => classified((pid, descriptor?)),
            Err(_) => {
                hidden.push(pid);
                None
            }
        })
    });
    if let Some((pid, descriptor, process)) = holder {
        let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|(other, _)| *other != pid);
        recent.push_front((pid, descriptor));
        recent.truncate(MAX_RECENT);
        return process;
    }
    // The node's user can inspect its own ordinary processes, so a hidden relay of that user is the
    // likely holder. All of root's processes are hidden, and some relay nearly always runs as root,
    // so for root more evidence is required.
    let is_own_user = user == nix::unistd::geteuid().as_raw();
    let is_suspect = |pid: u32| {
        classify(pid) == Process::Relay
            && user_of(pid) == Some(user)
            && (is_own_user || may_relay_to(&arguments(pid), port))
    };
    if hidden.into_iter().any(is_suspect) { Process::Relay } else { Process::Hidden }
}

fn recent_holder(socket: &str) -> Option<(u32, u32)> {
    let recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner).clone();
    recent.into_iter().find_map(|(pid, last)| {
        let is_it = |descriptor: &u32| holds(pid, *descriptor, socket);
        (last..=last + NEARBY_DESCRIPTORS).find(is_it).map(|descriptor| (pid, descriptor))
    })
}

fn holds(pid: u32, descriptor: u32, socket: &str) -> bool {
    let target = fs::read_link(format!("/proc/{pid}/fd/{descriptor}"));
    target.is_ok_and(|target| target == Path::new(socket))
}

/// Returns all visible processes, newest first, because a client such as curl has only just
/// started.
fn processes() -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut pids: Vec<u32> =
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    pids.sort_unstable_by(|a, b| b.cmp(a));
    pids
}

/// Returns the descriptor under which a process holds `socket`. Fails if the process cannot be
/// inspected.
fn descriptor_in(pid: u32, socket: &str) -> std::io::Result<Option<u32>> {
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        let entry = entry?;
        match fs::read_link(entry.path()) {
            Ok(target) if target == Path::new(socket) => {
                return Ok(entry.file_name().to_str().and_then(|name| name.parse().ok()));
            }
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                return Err(error);
            }
            _ => {}
        }
    }
    Ok(None)
}

fn classify(pid: u32) -> Process {
    let command = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    let executable = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let executable = executable.file_name().unwrap_or_default().to_string_lossy();
    match relay_named(command.trim_end()).or_else(|| relay_named(&executable)) {
        // `socat - TCP:...` is an ordinary client.
        Some("socat") if arguments(pid).iter().any(|argument| is_stdio(argument)) => {
            Process::Client
        }
        Some("traefik") => Process::Traefik,
        Some(_) => Process::Relay,
        None => Process::Client,
    }
}

/// Classifies a process of which only the name is known.
pub(super) fn process_named(name: &str) -> Process {
    match relay_named(name) {
        Some("traefik") => Process::Traefik,
        Some(_) => Process::Relay,
        // Docker Desktop forwards connections from containers to the host's loopback address.
        None if name.starts_with("com.docker.") => Process::Relay,
        None => Process::Client,
    }
}

/// Returns the known relay with this executable name. A version suffix is allowed, as in
/// `stunnel4`.
fn relay_named(name: &str) -> Option<&'static str> {
    RELAYS.iter().copied().find(|relay| {
        let rest = name.strip_prefix(relay);
        rest.is_some_and(|rest| rest.chars().all(|char| char.is_ascii_digit() || char == '.'))
    })
}

fn is_stdio(address: &str) -> bool {
    let kind = address.split([',', '!']).next().unwrap_or_default();
    ["-", "stdio", "stdin"].iter().any(|stdio| kind.eq_ignore_ascii_case(stdio))
}

/// Whether the command line of a relay that runs as root suggests that it connects to `port`.
fn may_relay_to(arguments: &[String], port: u16) -> bool {
    let line = arguments.join(" ");
    let port = port.to_string();
    line.starts_with("nginx: worker")
        // A login without a terminal or a command, as in `ssh -N -L`.
        || matches!(line.trim_end(), "sshd: root" | "sshd-session: root")
        || line.split(|char: char| !char.is_ascii_digit()).any(|number| number == port)
}

fn arguments(pid: u32) -> Vec<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&line).split_terminator('\0').map(str::to_owned).collect()
}

/// The effective user of a process.
fn user_of(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let users = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    users.split_ascii_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    #[test]
    fn relays_are_recognised_by_name() {
        for relay in ["nginx", "socat1", "stunnel4", "sshd-session", "systemd-socket-", "ssh"] {
            assert!(relay_named(relay).is_some(), "{relay}");
        }
        for client in ["curl", "python3", "node", "torrent", "sshfs", "nginx-sync", "systemd", ""] {
            assert_eq!(relay_named(client), None, "{client}");
        }
        assert!(is_stdio("-") && is_stdio("STDIO,raw") && !is_stdio("-d"));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_client_that_starts_a_relay_is_not_taken_for_it() {
        use std::os::fd::AsRawFd;
        use std::os::unix::fs::{MetadataExt, symlink};

        let directory = tempfile::tempdir().unwrap();
        let relay = directory.path().join("ssh");
        symlink("/bin/sh", &relay).unwrap();
        let client = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = fs::metadata(format!("/proc/self/fd/{}", client.as_raw_fd())).unwrap();
        let start = || std::process::Command::new(&relay).args(["-c", ""]).status().unwrap();
        std::thread::scope(|scope| {
            let children = scope.spawn(|| assert!((0..2_000).all(|_| start().success())));
            while !children.is_finished() {
                RECENT.lock().unwrap().clear();
                assert_eq!(process_of(socket.ino(), socket.uid(), 4480), Process::Client);
            }
        });
    }

    #[test]
    fn a_hidden_relay_of_root_needs_evidence() {
        let may = |line: &str| may_relay_to(&[line.to_owned()], 4480);
        assert!(may("nginx: worker process") && may("sshd: root"));
        assert!(may("socat TCP-LISTEN:80,fork TCP:127.0.0.1:4480"));
        assert!(!may("nginx: master process /usr/sbin/nginx") && !may("sshd: root@pts/0"));
        assert!(!may("docker-proxy -host-port 44800"));
    }

    #[test]
    fn a_request_shows_that_it_was_relayed() {
        let relayed = |process, version, name: &str, value: &str| {
            let request = Request::builder().version(version).header(name, value);
            is_relayed(process, &request.body(()).unwrap().into_parts().0, 4480)
        };
        let (old, new) = (Version::HTTP_10, Version::HTTP_11);
        assert!(!relayed(Process::Client, new, "host", "127.0.0.1:4480"));
        assert!(relayed(Process::Relay, new, "host", "127.0.0.1:4480"));
        assert!(relayed(Process::Client, new, "host", "127.0.0.1:8080"));
        assert!(relayed(Process::Client, new, "x-forwarded-proto", "https"));
        assert!(relayed(Process::Hidden, old, "connection", "close"));
        assert!(!relayed(Process::Client, old, "connection", "close"));
        assert!(!relayed(Process::Hidden, new, "connection", "close"));
    }
}
