//! The settings of the listener for etcd clients.

use quorate_control::protocol::Failure;

use super::flags::{EtcdFlags, host_and_port};
use super::{File, Resolver, Setting, in_file};
use crate::cli::etcd::Listener;

const ADDRESS: Setting = Setting {
    name: "etcd",
    variable: "QUORATE_ETCD",
    flag: "--etcd",
    default: None,
    check: host_and_port,
};
const URL: Setting = Setting {
    name: "etcd_url",
    variable: "QUORATE_ETCD_URL",
    flag: "--etcd-url",
    default: None,
    check: url,
};
const CERTIFICATE: Setting = Setting {
    name: "etcd_certificate",
    variable: "QUORATE_ETCD_CERTIFICATE",
    flag: "--etcd-certificate",
    default: None,
    check: |path| Ok(path.to_owned()),
};
const KEY: Setting = Setting {
    name: "etcd_key",
    variable: "QUORATE_ETCD_KEY",
    flag: "--etcd-key",
    default: None,
    check: |path| Ok(path.to_owned()),
};
const CLIENT_CA: Setting = Setting {
    name: "etcd_client_ca",
    variable: "QUORATE_ETCD_CLIENT_CA",
    flag: "--etcd-client-ca",
    default: None,
    check: |path| Ok(path.to_owned()),
};
const AUTH: Setting = Setting {
    name: "etcd_auth",
    variable: "QUORATE_ETCD_AUTH",
    flag: "--etcd-auth",
    default: None,
    check: |mode| match mode {
        "token" | "none" => Ok(mode.to_owned()),
        _ => Err("expected `token` or `none`".to_owned()),
    },
};

fn url(text: &str) -> Result<String, String> {
    let address = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    let address = address.ok_or("expected a URL such as https://db1.example.org:2379")?;
    host_and_port(address).map(|_| text.to_owned())
}

/// Returns the listener's settings, or `None` if it is off.
pub(super) fn listener(
    found: &mut Resolver<'_>,
    flags: &EtcdFlags,
    file: &File,
) -> Result<Option<Listener>, Failure> {
    let address = found.one(&ADDRESS, flags.etcd.clone(), in_file(&file.etcd))?;
    let url = found.one(&URL, flags.etcd_url.clone(), in_file(&file.etcd_url))?;
    let certificate = found.path(
        &CERTIFICATE,
        flags.etcd_certificate.as_ref(),
        in_file(&file.etcd_certificate),
    )?;
    let key = found.path(&KEY, flags.etcd_key.as_ref(), in_file(&file.etcd_key))?;
    let client_ca =
        found.path(&CLIENT_CA, flags.etcd_client_ca.as_ref(), in_file(&file.etcd_client_ca))?;
    let needs_tokens = found
        .one(&AUTH, flags.etcd_auth.clone(), in_file(&file.etcd_auth))?
        .map(|it| it == "token");
    Ok(address.map(|address| Listener { address, url, certificate, key, client_ca, needs_tokens }))
}
