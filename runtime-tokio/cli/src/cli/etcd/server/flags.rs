//! etcd's flags, from the command line, `ETCD_*` variables or a YAML file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use quorate_control::protocol::Failure;
use quorate_units::ParseError;
use yaml_rust2::{Yaml, YamlLoader};

use crate::cli::input;

/// Maximum size of the YAML file, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The flags that have an effect. Here and below, `?` marks one that needs no value.
pub(in crate::cli) const USED: &str = "name data-dir config-file version? help? h? \
    listen-client-urls listen-client-http-urls advertise-client-urls listen-metrics-urls \
    listen-peer-urls initial-advertise-peer-urls initial-cluster initial-cluster-state initial-snapshot \
    cert-file key-file trusted-ca-file client-cert-auth? client-crl-file cipher-suites \
    tls-min-version tls-max-version peer-cert-file peer-key-file peer-trusted-ca-file \
    peer-client-cert-auth? peer-cert-allowed-cn peer-auto-tls? quota-backend-bytes \
    auto-compaction-mode auto-compaction-retention max-request-bytes max-txn-ops bcrypt-cost \
    initial-cluster-token election-timeout log-level log-format log-outputs enable-grpc-gateway? cors \
    watch-progress-notify-interval experimental-watch-progress-notify-interval";

/// The flags that tune what Quorate does not have, or decides by itself.
const IGNORED: &str = "wal-dir max-wals max-snapshots snapshot-count snapshot-catchup-entries \
    heartbeat-interval initial-election-tick-advance? pre-vote? \
    strict-reconfig-check? max-learners feature-gates v2-deprecation \
    backend-bbolt-freelist-type backend-batch-interval backend-batch-limit memory-mlock? \
    bootstrap-defrag-threshold-megabytes unsafe-no-fsync? corrupt-check-time \
    compact-hash-check-time compaction-batch-limit compaction-sleep-interval downgrade-check-time \
    max-concurrent-streams grpc-keepalive-min-time grpc-keepalive-interval grpc-keepalive-timeout \
    socket-reuse-port? socket-reuse-address? raft-read-timeout raft-write-timeout \
    warning-apply-duration warning-unary-request-duration \
    auth-token auth-token-ttl client-cert-file client-key-file \
    peer-client-cert-file peer-client-key-file peer-skip-client-san-verification? \
    self-signed-cert-validity enable-pprof? metrics logger log-output debug? \
    log-package-levels enable-log-rotation? log-rotation-config-json enable-distributed-tracing? \
    distributed-tracing-address distributed-tracing-service-name distributed-tracing-instance-id \
    distributed-tracing-sampling-rate discovery-fallback discovery-proxy discovery-srv-name \
    proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout \
    proxy-read-timeout unsupported-arch";

/// The flags that would change who may connect or which data is served. Each group has the value that
/// is harmless, and what to do instead.
const REFUSED: [(&str, &str, &str); 7] = [
    (
        "force-new-cluster?",
        "false",
        "start the member without it, and run `quorate cluster recover`",
    ),
    ("discovery discovery-srv discovery-token discovery-endpoints", "", "use --initial-cluster"),
    ("proxy", "off", "give the clients the members' addresses"),
    ("enable-v2? experimental-enable-v2v3", "false", "there is only the v3 API"),
    ("auto-tls?", "false", "create a certificate, and use --cert-file and --key-file"),
    (
        "host-whitelist client-cert-allowed-hostname peer-cert-allowed-hostname",
        "*",
        "use an authority that signs only the permitted certificates",
    ),
    ("peer-crl-file", "", "certificates are checked only when a member joins: remove the member"),
];

/// The flags that were given, apart from those with an empty value.
#[derive(Debug, Default)]
pub(super) struct Flags {
    values: BTreeMap<String, String>,
    /// The lines to log, such as one for each flag that is ignored.
    pub(super) notes: Vec<String>,
}

/// Returns whether `list` has the flag, and then whether it is a switch.
fn find(list: &str, name: &str) -> Option<bool> {
    list.split_whitespace().find(|it| it.trim_end_matches('?') == name).map(|it| it.ends_with('?'))
}

/// Returns whether the flag is a switch, or `None` if it is in no list.
fn is_switch(name: &str) -> Option<bool> {
    [USED, IGNORED].into_iter().chain(REFUSED.map(|it| it.0)).find_map(|list| find(list, name))
}

fn is_known(name: &str) -> bool {
    is_switch(name).is_some() || name.starts_with("experimental-")
}

fn boolean(name: &str, value: &str) -> Result<bool, Failure> {
    match &*value.to_ascii_lowercase() {
        // YAML 1.1, which etcd reads, has the longer words.
        "1" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Ok(false),
        _ => Err(Failure::usage(format!("--{name} `{value}`: expected `true` or `false`"))),
    }
}

impl Flags {
    /// As in etcd, a file replaces the other flags and the variables.
    pub(super) fn read(
        args: &[OsString],
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Flags, Failure> {
        let mut flags = Flags::default();
        flags.add_variables(variables)?;
        flags.add_arguments(args)?;
        if let Some(path) = flags.values.remove("config-file").filter(|path| !path.is_empty()) {
            // This flag is not etcd's, and ignoring it would found an empty cluster.
            let snapshot = flags.values.remove_entry("initial-snapshot");
            for name in std::mem::take(&mut flags.values).keys() {
                flags.notes.push(format!("--{name} is ignored, because --config-file is given"));
            }
            let in_file = |why: Failure| Failure::usage(format!("{path}: {}", why.message));
            flags.add_file(&input::read(Path::new(&path), MAX_FILE_BYTES)?).map_err(in_file)?;
            flags.values.extend(snapshot.filter(|(_, file)| !file.is_empty()));
        }
        flags.values.retain(|_, value| !value.is_empty());
        flags.check()?;
        Ok(flags)
    }

    fn add_variables(
        &mut self,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<(), Failure> {
        for (variable, value) in variables {
            let variable = variable.to_string_lossy();
            let Some(name) = variable.strip_prefix("ETCD_") else { continue };
            let name = name.to_ascii_lowercase().replace('_', "-");
            // Images set `ETCD_VERSION`, and Kubernetes sets such variables for a service named etcd.
            if !is_known(&name) || ["version", "help", "h"].contains(&&*name) {
                self.notes.push(format!("{variable} is not a setting of etcd, and is ignored"));
                continue;
            }
            let value = value.into_string();
            self.values.insert(
                name,
                value.map_err(|_| Failure::usage(format!("{variable} is not UTF-8")))?,
            );
        }
        Ok(())
    }

    fn add_arguments(&mut self, args: &[OsString]) -> Result<(), Failure> {
        let texts: Option<Vec<&str>> = args.iter().map(|it| it.to_str()).collect();
        let mut args =
            texts.ok_or_else(|| Failure::usage("an argument is not UTF-8"))?.into_iter().peekable();
        while let Some(argument) = args.next() {
            let Some(flag) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))
            else {
                return Err(Failure::usage(format!(
                    "`{argument}` is not a flag: write --FLAG=VALUE"
                )));
            };
            let (name, value) = flag.split_once('=').map_or((flag, None), |it| (it.0, Some(it.1)));
            let value = match (value, is_switch(name)) {
                _ if !is_known(name) => {
                    return Err(Failure::usage(format!(
                        "etcd has no flag --{name}: see `etcd --help`"
                    )));
                }
                (Some(value), _) => value,
                (None, Some(true)) => "true",
                (None, Some(false)) => {
                    args.next().ok_or_else(|| Failure::usage(format!("--{name} needs a value")))?
                }
                (None, None) => args.next_if(|next| !next.starts_with('-')).unwrap_or("true"),
            };
            self.values.insert(name.to_owned(), value.to_owned());
        }
        Ok(())
    }

    fn add_file(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let text = str::from_utf8(bytes).map_err(|_| Failure::usage("save the file as UTF-8"))?;
        let documents = YamlLoader::load_from_str(text.trim_start_matches('\u{feff}'));
        let documents = documents.map_err(|error| Failure::usage(error.to_string()))?;
        documents.first().map_or(Ok(()), |settings| self.add_mapping("", settings))
    }

    fn add_mapping(&mut self, prefix: &str, mapping: &Yaml) -> Result<(), Failure> {
        let entries = match mapping {
            Yaml::Hash(entries) => entries,
            Yaml::Null | Yaml::BadValue => return Ok(()),
            _ => return Err(Failure::usage("expected lines such as `name: infra1`")),
        };
        for (key, value) in entries {
            let key = key.as_str().unwrap_or_default();
            let infix = if key.starts_with("allowed-") { "cert-" } else { "" };
            let name = match format!("{prefix}{infix}{key}") {
                name if name == "cert-allowed-hostname" => format!("client-{name}"),
                name => name,
            };
            match (key, text_of(value)) {
                ("client-transport-security", _) => self.add_mapping("", value)?,
                ("peer-transport-security", _) => self.add_mapping("peer-", value)?,
                (_, Some(text)) if is_known(&name) => drop(self.values.insert(name, text)),
                (_, None) if find(USED, &name).is_some() => {
                    return Err(Failure::usage(format!(
                        "{key}: expected a single value or a list"
                    )));
                }
                ("initial_snapshot", _) => return Err(Failure::usage("write `initial-snapshot`")),
                _ => self.notes.push(format!("`{key}` in the file has no effect, and is ignored")),
            }
        }
        Ok(())
    }

    fn check(&mut self) -> Result<(), Failure> {
        for (name, value) in &mut self.values {
            if is_switch(name) == Some(true) {
                *value = boolean(name, value)?.to_string();
            }
            match REFUSED.iter().find(|(list, ..)| find(list, name).is_some()) {
                Some((_, harmless, advice)) if value != harmless => {
                    return Err(Failure::usage(format!("--{name} is not supported: {advice}")));
                }
                None if find(USED, name).is_none() => {
                    self.notes.push(format!("--{name} has no meaning in Quorate, and is ignored"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        assert!(find(USED, name).is_some(), "--{name} is listed as used");
        self.values.get(name).map(String::as_str)
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    /// Returns the parts of a value between its commas.
    pub(super) fn list(&self, name: &str) -> impl Iterator<Item = &str> {
        self.text(name).unwrap_or_default().split(',').map(str::trim).filter(|it| !it.is_empty())
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<i64>, Failure> {
        let parse = |text: &str| {
            let wrong = || Failure::usage(format!("--{name} `{text}`: expected a whole number"));
            whole_number(text).ok_or_else(wrong)
        };
        self.text(name).map(parse).transpose()
    }

    /// Like [`number`](Self::number), but also accepts a unit, which `parse` converts.
    pub(super) fn quantity(
        &self,
        name: &str,
        parse: fn(&str) -> Result<u64, ParseError>,
    ) -> Result<Option<i64>, Failure> {
        let Some(text) = self.text(name) else { return Ok(None) };
        if let Some(number) = whole_number(text) {
            return Ok(Some(number));
        }
        let amount = parse(text).map_err(|error| Failure::usage(format!("--{name}: {error}")))?;
        Ok(Some(i64::try_from(amount).unwrap_or(i64::MAX)))
    }
}

/// Go and its YAML library accept `8_589_934_592`.
fn whole_number(text: &str) -> Option<i64> {
    text.replace('_', "").parse().ok()
}

/// Returns a value of the file in the form that a flag would have.
fn text_of(value: &Yaml) -> Option<String> {
    match value {
        Yaml::String(text) => Some(text.clone()),
        // Go's templates write large integers with an exponent.
        Yaml::Real(text) => Some(text.parse::<f64>().map_or(text.clone(), |it| it.to_string())),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(is_on) => Some(is_on.to_string()),
        Yaml::Array(all) => Some(all.iter().map(text_of).collect::<Option<Vec<_>>>()?.join(",")),
        Yaml::Null => Some(String::new()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_units::{parse_millis, parse_size};

    use super::*;

    #[test]
    fn a_quantity_is_a_number_or_has_a_unit() {
        let read = |name: &str, text: &str, parse| {
            let values = [(name.to_owned(), text.to_owned())].into();
            Flags { values, notes: Vec::new() }.quantity(name, parse)
        };
        let quota = |text| read("quota-backend-bytes", text, parse_size);
        assert_eq!(quota("8GiB").unwrap(), Some(8 << 30));
        assert_eq!(quota("8_000").unwrap(), Some(8_000));
        assert_eq!(quota("-1").unwrap(), Some(-1));
        assert!(quota("8 gigs").unwrap_err().message.contains("not a valid size"));
        assert_eq!(read("election-timeout", "5s", parse_millis).unwrap(), Some(5_000));
    }
}
