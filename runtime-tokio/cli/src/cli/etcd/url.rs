//! The URL of an etcd cluster.

use quorate_control::protocol::Failure;

const FORM: &str = "expected etcd://HOST:PORT[,HOST:PORT...], or etcds:// for TLS";

/// A parsed `etcd://HOST:PORT[,HOST:PORT...][/PATH]`. Each host may repeat the scheme, and `http` and
/// `https` are accepted too, so that etcd's own lists of endpoints work.
#[derive(Clone, Debug)]
pub(in crate::cli) struct EtcdUrl {
    pub(in crate::cli) members: Vec<String>,
    pub(in crate::cli) is_secure: bool,
    /// The path, without leading or trailing slashes.
    pub(in crate::cli) path: String,
}

impl EtcdUrl {
    pub(in crate::cli) fn parse(text: &str) -> Result<EtcdUrl, Failure> {
        let mut url = EtcdUrl { members: Vec::new(), is_secure: false, path: String::new() };
        if text.contains('@') {
            return Err(Failure::usage("the URL must not contain a user or a password"));
        }
        for (at, member) in text.split(',').map(str::trim).enumerate() {
            let rest = match member.split_once("://") {
                Some((scheme @ ("etcd" | "etcds" | "http" | "https"), rest)) => {
                    url.is_secure |= scheme.ends_with('s');
                    rest
                }
                None if at > 0 => member,
                _ => "",
            };
            let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
            let port = address.rsplit_once(':').map(|it| it.1).filter(|it| !it.ends_with(']'));
            let is_valid = port.is_none_or(|port| port.parse::<u16>().is_ok())
                && !rest.contains(['?', '#', ' ']);
            if address.is_empty() || !is_valid {
                return Err(Failure::usage(FORM));
            }
            if !url.path.is_empty() {
                return Err(Failure::usage("the key prefix must come once, after the last host"));
            }
            url.members.push(address.to_owned());
            path.trim_matches('/').clone_into(&mut url.path);
        }
        Ok(url)
    }
}
