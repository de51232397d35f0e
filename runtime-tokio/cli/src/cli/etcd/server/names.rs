//! The names of etcd's flags, and what Quorate does with each.

/// The flags that have an effect. Here and below, `?` marks one that needs no value.
pub(in crate::cli) const USED: &str = "name data-dir config-file version? help? h? \
    listen-client-urls listen-client-http-urls advertise-client-urls listen-metrics-urls \
    listen-peer-urls initial-advertise-peer-urls initial-cluster initial-cluster-state initial-snapshot \
    cert-file key-file trusted-ca-file client-cert-auth? client-crl-file cipher-suites \
    tls-min-version tls-max-version peer-cert-file peer-key-file peer-trusted-ca-file \
    peer-client-cert-auth? peer-cert-allowed-cn peer-auto-tls? quota-backend-bytes \
    auto-compaction-mode auto-compaction-retention max-request-bytes max-txn-ops bcrypt-cost \
    auth-token auth-token-ttl max-concurrent-streams \
    initial-cluster-token election-timeout log-level log-format log-outputs enable-grpc-gateway? cors \
    watch-progress-notify-interval experimental-watch-progress-notify-interval";

/// The flags that tune what Quorate does not have, or decides by itself.
const IGNORED: &str = "wal-dir max-wals max-snapshots snapshot-count snapshot-catchup-entries \
    heartbeat-interval initial-election-tick-advance? pre-vote? \
    strict-reconfig-check? max-learners feature-gates v2-deprecation \
    backend-bbolt-freelist-type backend-batch-interval backend-batch-limit memory-mlock? \
    bootstrap-defrag-threshold-megabytes unsafe-no-fsync? corrupt-check-time \
    compact-hash-check-time compaction-batch-limit compaction-sleep-interval downgrade-check-time \
    grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout \
    socket-reuse-port? socket-reuse-address? raft-read-timeout raft-write-timeout \
    warning-apply-duration warning-unary-request-duration \
    client-cert-file client-key-file \
    peer-client-cert-file peer-client-key-file peer-skip-client-san-verification? \
    self-signed-cert-validity enable-pprof? metrics logger log-output debug? \
    log-package-levels enable-log-rotation? log-rotation-config-json enable-distributed-tracing? \
    distributed-tracing-address distributed-tracing-service-name distributed-tracing-instance-id \
    distributed-tracing-sampling-rate discovery-fallback discovery-proxy discovery-srv-name \
    proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout \
    proxy-read-timeout unsupported-arch";

/// The flags that would change who may connect or which data is served. Each group has the value that
/// is harmless, and what to do instead.
const REFUSED: [(&str, &str, &str); 8] = [
    (
        "force-new-cluster?",
        "false",
        "start the member without it, and run `quorate cluster recover`",
    ),
    ("discovery discovery-srv discovery-token discovery-endpoints", "", "use --initial-cluster"),
    ("proxy", "off", "give the clients the members' addresses"),
    ("enable-v2? experimental-enable-v2v3", "false", "there is only the v3 API"),
    ("auto-tls?", "false", "create a certificate, and use --cert-file and --key-file"),
    ("host-whitelist", "*", "use https, whose certificate names the hosts"),
    (
        "client-cert-allowed-cn client-cert-allowed-hostname peer-cert-allowed-hostname",
        "",
        "use an authority that signs only the permitted certificates",
    ),
    ("peer-crl-file", "", "certificates are checked only when a member joins: remove the member"),
];

/// The flags that protect something, some with the value that does not. Each is applied, or the
/// start is refused.
const PROTECTIVE: &str = "cert-file key-file trusted-ca-file client-cert-auth=false \
    client-crl-file client-cert-allowed-cn client-cert-allowed-hostname auto-tls=false \
    peer-cert-file peer-key-file peer-trusted-ca-file peer-client-cert-auth=false \
    peer-crl-file peer-cert-allowed-cn peer-cert-allowed-hostname \
    cipher-suites tls-min-version=TLS1.2 host-whitelist=* cors=* enable-grpc-gateway=true \
    auth-token=simple auth-token-ttl=300 bcrypt-cost=10 max-concurrent-streams";

/// Their names in earlier versions of etcd and in its Go structures, as [`letters`] returns them.
const SYNONYMS: [(&str, &str); 7] = [
    ("cafile", "trusted-ca-file"),
    ("crlfile", "client-crl-file"),
    ("allowedcn allowedcns", "client-cert-allowed-cn"),
    ("allowedhostname allowedhostnames", "client-cert-allowed-hostname"),
    ("peercafile", "peer-trusted-ca-file"),
    ("peerallowedcn peerallowedcns", "peer-cert-allowed-cn"),
    ("peerallowedhostname peerallowedhostnames", "peer-cert-allowed-hostname"),
];

/// Returns whether `list` has the flag, and then whether it is a switch.
fn find(list: &str, name: &str) -> Option<bool> {
    list.split_whitespace().find(|it| it.trim_end_matches('?') == name).map(|it| it.ends_with('?'))
}

/// Returns whether the flag is a switch, or `None` if it is in no list.
pub(super) fn is_switch(name: &str) -> Option<bool> {
    [USED, IGNORED].into_iter().chain(REFUSED.map(|it| it.0)).find_map(|list| find(list, name))
}

pub(super) fn is_known(name: &str) -> bool {
    is_switch(name).is_some() || name.starts_with("experimental-")
}

pub(super) fn is_used(name: &str) -> bool {
    find(USED, name).is_some()
}

/// Returns whether the flag can also be a variable or a key of the file.
pub(super) fn is_setting(name: &str) -> bool {
    // Images set `ETCD_VERSION`.
    is_known(name) && !["version", "help", "h"].contains(&name)
}

/// Returns the harmless value of a flag that is otherwise refused, and what to do instead.
pub(super) fn refusal(name: &str) -> Option<(&'static str, &'static str)> {
    REFUSED.iter().find(|(list, ..)| find(list, name).is_some()).map(|it| (it.1, it.2))
}

fn protective_flags() -> impl Iterator<Item = (&'static str, &'static str)> {
    PROTECTIVE.split_whitespace().map(|it| it.split_once('=').unwrap_or((it, "")))
}

fn letters(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().filter(u8::is_ascii_alphanumeric).map(|byte| byte.to_ascii_lowercase())
}

/// Returns the protective flag for which `name` stands in any spelling, and the value with which it
/// protects nothing.
pub(super) fn protective(name: &str) -> Option<(&'static str, &'static str)> {
    let is_same = |other: &str| letters(name).eq(letters(other));
    let synonym = SYNONYMS.iter().find(|(list, _)| list.split(' ').any(is_same));
    protective_flags().find(|(flag, _)| synonym.map_or_else(|| is_same(flag), |it| it.1 == *flag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_protective_flag_is_ignored() {
        for (name, _) in protective_flags() {
            assert!(is_used(name) || refusal(name).is_some(), "{name}");
        }
        for (list, flag) in SYNONYMS {
            assert!(
                list.split(' ').all(|it| protective(it).is_some_and(|it| it.0 == flag)),
                "{list}"
            );
        }
    }
}
