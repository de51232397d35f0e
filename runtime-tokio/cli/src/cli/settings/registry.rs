//! The settings of a registry in an external etcd cluster.

use quorate_control::protocol::{Code, Failure};

use super::flags::Up;
use super::{DiscoveryConfig, File, Resolver, Setting, in_file};
use crate::cli::etcd::{EtcdUrl, Registry};

const fn text(name: &'static str, variable: &'static str, flag: &'static str) -> Setting {
    Setting { name, variable, flag, default: None, check: |text| Ok(text.to_owned()) }
}

const URL: Setting = Setting {
    check: |text| EtcdUrl::parse(text).map(|_| text.to_owned()),
    ..text("registry", "QUORATE_REGISTRY", "--registry")
};
const CA: Setting = text("registry_ca", "QUORATE_REGISTRY_CA", "--registry-ca");
const CERTIFICATE: Setting =
    text("registry_certificate", "QUORATE_REGISTRY_CERTIFICATE", "--registry-certificate");
const KEY: Setting = text("registry_key", "QUORATE_REGISTRY_KEY", "--registry-key");
const USER: Setting = text("registry_user", "QUORATE_REGISTRY_USER", "--registry-user");
const PASSWORD_FILE: Setting =
    text("registry_password_file", "QUORATE_REGISTRY_PASSWORD_FILE", "--registry-password-file");

/// Returns the registry's settings, or `None` if it is Quorate's own.
pub(super) fn external(
    found: &mut Resolver<'_>,
    Up { registry: flags, .. }: &Up,
    file: &File,
    discovery: &DiscoveryConfig,
) -> Result<Option<Registry>, Failure> {
    let text = found.one(&URL, flags.registry.clone(), in_file(&file.registry))?;
    let ca = found.path(&CA, flags.registry_ca.as_ref(), in_file(&file.registry_ca))?;
    let certificate = found.path(
        &CERTIFICATE,
        flags.registry_certificate.as_ref(),
        in_file(&file.registry_certificate),
    )?;
    let key = found.path(&KEY, flags.registry_key.as_ref(), in_file(&file.registry_key))?;
    let name = found.one(&USER, flags.registry_user.clone(), in_file(&file.registry_user))?;
    let password = found.path(
        &PASSWORD_FILE,
        flags.registry_password_file.as_ref(),
        in_file(&file.registry_password_file),
    )?;
    let why = match text {
        _ if name.is_some() != password.is_some() => {
            "registry_user and registry_password_file must be set together"
        }
        _ if key.is_some() && certificate.is_none() => {
            "registry_key is set, but registry_certificate is not"
        }
        None if ca.is_some() || certificate.is_some() || name.is_some() => {
            "its TLS files or its user are set, but its URL is not"
        }
        None => return Ok(None),
        Some(_) if discovery.etcd.is_some() => {
            "a node whose registry is in etcd cannot serve etcd clients: remove the setting `etcd`"
        }
        Some(text) => {
            let url = EtcdUrl::parse(&text).expect("the setting was checked");
            return Ok(Some(Registry {
                text,
                url,
                ca,
                certificate,
                key,
                user: name.zip(password),
            }));
        }
    };
    Err(Failure::new(Code::Usage, format!("registry: {why}")))
}
