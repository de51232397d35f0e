//! The settings of joining.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::path::PathBuf;

use quorate_control::joining::{JoinConfig, Secret};
use quorate_control::protocol::Failure;
use quorate_core::bootstrap::MAX_SEEDS;

use super::resolver::Resolver;
use super::table;
use super::values::{host_and_port, hosts};
use crate::cli::input;

/// Maximum size of a secret file, in bytes.
const MAX_SECRET_BYTES: u64 = 4 << 10;

/// Reads the settings. Hosts without a port get the port of `listen`.
pub(super) fn config(found: &mut Resolver<'_>, listen: &str) -> Result<JoinConfig, Failure> {
    let lists = found.all(&table::JOIN)?;
    let bootstrap = found.optional(&table::BOOTSTRAP)?;
    let path = found.path(&table::SECRET_FILE);
    let name = found.optional(&table::NODE_NAME)?;
    let no_auto_name = found.one(&table::NO_AUTO_NAME)?;
    let port = listen.rsplit(':').next().filter(|port| *port != "0").unwrap_or("4470");
    let seeds: BTreeSet<String> =
        lists.iter().flat_map(|list| hosts(list)).map(|host| with_port(host, port)).collect();
    // Users delete a join token after use, which must not keep the node from restarting.
    let is_missing = |path: &PathBuf| matches!(path.try_exists(), Ok(false));
    let missing_secret = (path.as_ref().filter(|path| is_missing(path)))
        .map(|path| format!("--secret-file {} does not exist", path.display()));
    let secret = path.filter(|_| missing_secret.is_none()).map(|path| {
        let invalid = |why| Failure::usage(format!("--secret-file {}: {why}", path.display()));
        Secret::parse(&input::read_secret(&path, MAX_SECRET_BYTES)?).map_err(invalid)
    });
    let takes_name = !no_auto_name || !seeds.is_empty();
    let config = JoinConfig {
        seeds: seeds.into_iter().collect(),
        bootstrap: bootstrap.is_some(),
        secret: secret.transpose()?,
        missing_secret,
        name: name.or_else(quorate_platform::host_name).filter(|_| takes_name),
        policy: None,
    };
    let count = config.seeds.len();
    match (&config.secret, bootstrap) {
        (_, Some(expected)) if expected != count => Err(Failure::usage(format!(
            "--bootstrap {expected} needs exactly {expected} different hosts in --join, this one \
             included, but {count} are given"
        ))),
        (None, _) if count > 0 && config.missing_secret.is_none() => Err(Failure::usage(
            "--join needs --secret-file, with the hosts' shared secret or a join token",
        )),
        (None, _) if count == 0 && config.missing_secret.is_some() => {
            Err(Failure::usage(config.missing_secret.unwrap_or_default()))
        }
        _ if count > MAX_SEEDS => {
            Err(Failure::usage(format!("--join takes at most {MAX_SEEDS} hosts")))
        }
        _ => Ok(config),
    }
}

/// Normalizes an address, so that all hosts sort the same list in the same way.
fn with_port(host: &str, port: &str) -> String {
    let host = host.to_ascii_lowercase();
    if host_and_port(&host).is_ok() {
        host
    } else if host.parse::<Ipv6Addr>().is_ok() {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_get_the_default_port() {
        let found = hosts("DB1, db2:1,::1,[::2],[::3]:2,").map(|host| with_port(host, "9"));
        assert_eq!(Vec::from_iter(found), ["db1:9", "db2:1", "[::1]:9", "[::2]:9", "[::3]:2"]);
    }
}
