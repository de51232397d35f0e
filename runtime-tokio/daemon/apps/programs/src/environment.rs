//! The environment of a program, a hook or a health check.
//!
//! Quorate's binary runs first, possibly as root, and then switches the user. Variables such as
//! `LD_PRELOAD` must not affect it, so a definition's variables travel under a prefix, and get their
//! names back when the program is executed. An operator can give a node variables with that prefix too.
//!
//! The node's other variables may be its credentials, so a program gets only a fixed list of them.

use std::env;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

const PREFIX: &str = "QUORATE_PROGRAM_";

/// The node's variables that a program inherits, besides those of the locale.
const INHERITED: [&str; 8] = [
    "LANG",
    "LANGUAGE",
    "PATH",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "TERM",
    "TZ",
    quorate_platform::PORTABLE,
];
/// Addresses, which it inherits unless they contain credentials. Their case is ignored.
const ADDRESSES: [&str; 4] =
    ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "OTEL_EXPORTER_OTLP_ENDPOINT"];
/// The variables that describe the node's user, and would mislead a program of any other.
const OF_USER: [&str; 5] = ["HOME", "LOGNAME", "TMPDIR", "USER", "XDG_RUNTIME_DIR"];

/// Passes variables through the process that `command` starts, to the program that it executes.
pub fn pass<K: AsRef<str>, V: AsRef<OsStr>>(
    command: &mut Command,
    variables: impl IntoIterator<Item = (K, V)>,
) {
    for (name, value) in variables {
        command.env(format!("{PREFIX}{}", name.as_ref()), value);
    }
}

/// Returns a variable that was passed to this process.
#[must_use]
pub fn passed(name: &str) -> Option<String> {
    env::var(format!("{PREFIX}{name}")).ok()
}

/// Gives `command` the variables that were passed to this process, and those that it inherits.
pub(crate) fn apply(command: &mut Command) {
    command.env_clear();
    let mut passed = Vec::new();
    for (name, value) in env::vars_os() {
        if let Some(name) = name.as_bytes().strip_prefix(PREFIX.as_bytes()) {
            passed.push((OsStr::from_bytes(name).to_owned(), value));
        } else if is_inherited(&name, &value) {
            command.env(name, value);
        }
    }
    command.envs(passed);
}

/// Describes the node's user to a program that runs as that user.
pub(crate) fn describe_own_user(command: &mut Command) -> std::io::Result<()> {
    for name in OF_USER {
        if command.get_envs().all(|(defined, _)| defined != name) {
            command.envs(env::var_os(name).map(|value| (name, value)));
        }
    }

    // A node keeps root's variables after it has switched to the owner of its data directory.
    let uid = nix::unistd::geteuid();
    let has = |name: &str, value: &str| {
        command.get_envs().any(|it| it == (name.as_ref(), Some(value.as_ref())))
    };
    let is_roots = [has("HOME", "/root"), has("USER", "root"), has("LOGNAME", "root")];
    if uid.is_root() || !is_roots.contains(&true) {
        return Ok(());
    }
    let Some(own) = quorate_platform::users::find(&uid.to_string())? else { return Ok(()) };
    let name: &OsStr = own.name.as_ref();
    let variables = [("HOME", own.home.as_os_str()), ("USER", name), ("LOGNAME", name)];
    command.envs(variables.into_iter().zip(is_roots).filter_map(|(it, is)| is.then_some(it)));
    Ok(())
}

fn is_inherited(name: &OsStr, value: &OsStr) -> bool {
    let is_address = ADDRESSES.iter().any(|it| name.eq_ignore_ascii_case(it));
    let has_credentials = value.as_bytes().iter().any(|byte| b"@?".contains(byte));
    INHERITED.iter().any(|it| name == *it)
        || name.as_bytes().starts_with(b"LC_")
        || (is_address && !has_credentials)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_inherits_no_credentials() {
        let inherits = |name: &str, value: &str| is_inherited(name.as_ref(), value.as_ref());
        assert!(inherits("PATH", "/bin") && inherits("LC_TIME", "de_DE@euro"));
        assert!(inherits("https_proxy", "http://proxy:3128"));
        assert!(!inherits("https_proxy", "http://me:secret@proxy:3128"));
        assert!(!inherits("OTEL_EXPORTER_OTLP_ENDPOINT", "https://collector/?key=secret"));
        assert!(
            !inherits("AWS_CONTAINER_AUTHORIZATION_TOKEN", "x") && !inherits("VAULT_TOKEN", "x")
        );
    }
}
