//! The settings that are checked and used together.

use std::path::Path;

use quorate_backup::Location;
use quorate_control::backup_state::Schedule;
use quorate_control::protocol::Failure;
use quorate_core::content::scrub::Pace;
use quorate_core::mirror::accounting::Terms;
use quorate_http::Certificate;
use quorate_runtime_tokio::node::cluster::TimingBounds;

use super::resolver::{Origin, Resolver};
use super::table;
use super::values::{OFF, millis};
use crate::cli::backup::{check_location, passphrase};
use crate::cli::discovery::DiscoveryConfig;
use crate::cli::etcd::{Listener, Options, Registry};
use crate::cli::ingress;

fn usage<T>(message: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::usage(message))
}

pub(super) fn certificate(found: &mut Resolver<'_>) -> Result<Option<Certificate>, Failure> {
    let chain = found.path(&table::HTTP_CERTIFICATE);
    let key = found.path(&table::HTTP_KEY);
    if chain.is_none() && key.is_some() {
        let origin = found.origin();
        return usage(format!(
            "{origin}: http_key: http_certificate is missing, so nothing would be encrypted"
        ));
    }
    // The key defaults to the certificate's file, since both are often stored together.
    Ok(chain.map(|chain| Certificate { key: key.unwrap_or_else(|| chain.clone()), chain }))
}

/// Returns the settings of the ingress, or `None` if it is off.
pub(super) fn ingress(found: &mut Resolver<'_>) -> Result<Option<ingress::Options>, Failure> {
    let is_on = found.one(&table::INGRESS)?;
    let address = |given: Option<String>, port: u16| {
        given.or_else(|| is_on.then(|| format!("[::]:{port}"))).filter(|address| address != OFF)
    };
    let key_id = found.optional(&table::ACME_EAB_KEY_ID)?;
    let key_file = found.path(&table::ACME_EAB_KEY_FILE);
    if key_id.is_some() != key_file.is_some() {
        return usage(
            "an external account binding needs both acme_eab_key_id and acme_eab_key_file"
                .to_owned(),
        );
    }
    let options = ingress::Options {
        http: address(found.optional(&table::INGRESS_HTTP)?, 80),
        https: address(found.optional(&table::INGRESS_HTTPS)?, 443),
        proxies: found.all(&table::INGRESS_PROXIES)?,
        proxy_headers: found.all(&table::INGRESS_PROXY_HEADERS)?,
        proxy_protocol: found.all(&table::INGRESS_PROXY_PROTOCOL)?,
        acme_binding: key_id.zip(key_file),
        acme_directory: found.one(&table::ACME_DIRECTORY)?,
        acme_ca: found.path(&table::ACME_CA),
        acme_email: found.optional(&table::ACME_EMAIL)?,
    };
    Ok((options.http.is_some() || options.https.is_some()).then_some(options))
}

/// Returns the settings of the listener for etcd clients, or `None` if it is off.
pub(super) fn etcd_listener(found: &mut Resolver<'_>) -> Result<Option<Options>, Failure> {
    let addresses = found.all(&table::ETCD)?;
    let url = found.optional(&table::ETCD_URL)?;
    let certificate = found.path(&table::ETCD_CERTIFICATE);
    let key = found.path(&table::ETCD_KEY);
    let client_ca = found.path(&table::ETCD_CLIENT_CA);
    let needs_tokens = found.optional(&table::ETCD_AUTH)?;
    let monitoring = found.optional(&table::ETCD_METRICS)?;
    let snapshot = found.path(&table::ETCD_SNAPSHOT);
    if addresses.is_empty() {
        let is_used = monitoring.is_some() || snapshot.is_some();
        return if is_used {
            usage("etcd_metrics and etcd_snapshot need `etcd`")
        } else {
            Ok(None)
        };
    }
    let listener = Listener {
        addresses,
        monitoring,
        snapshot,
        url,
        certificate,
        key,
        client_ca,
        needs_tokens,
    };
    Ok(Some(Options::from(listener)))
}

/// Returns the backup schedule, or `None` if no location is set.
pub(super) fn backup_schedule(found: &mut Resolver<'_>) -> Result<Option<Schedule>, Failure> {
    let location = found.optional(&table::BACKUP)?;
    let origin = found.origin();
    let every = found.one(&table::BACKUP_EVERY)?;
    let mut has_options = found.origin() != Origin::Default;
    let retention = found.one(&table::BACKUP_KEEP)?;
    has_options |= found.origin() != Origin::Default;
    let secret = found.path(&table::BACKUP_PASSPHRASE_FILE);
    let invalid = |why: &dyn std::fmt::Display| Failure::usage(format!("{origin}: backup: {why}"));
    let Some(location) = location else {
        let why =
            "backup_every or backup_keep is set, but `backup` is not, so no backup would be made";
        return if has_options { usage(why) } else { Ok(None) };
    };
    let location = match &origin {
        Origin::File { path, .. } if !location.contains("://") => {
            let misspelled = |why| invalid(&format!("`{}` {why}", location.escape_debug()));
            quorate_backup::check_spelling(location.as_ref()).map_err(misspelled)?;
            path.parent().unwrap_or(Path::new("/")).join(location).into_os_string()
        }
        _ => location.into(),
    };
    let location = Location::parse(&location).map_err(|error| invalid(&error))?;
    if matches!(location, Location::File(_)) {
        return Err(invalid(&"scheduled backups need a folder or a bucket: end the path with `/`"));
    }
    check_location(&location).map_err(|failure| invalid(&failure.message))?;
    Ok(Some(Schedule { location, every, retention, passphrase: passphrase(secret.as_deref())? }))
}

/// Returns the quotas and lease terms, or `None` if the node is not a mirror.
pub(super) fn mirror_terms(found: &mut Resolver<'_>) -> Result<Option<Terms>, Failure> {
    let is_mirror = found.one(&table::MIRROR)?;
    let defaults = Terms::of(found.one(&table::MIRROR_QUOTA)?);
    let terms = Terms {
        owner_quota_bytes: found
            .optional(&table::MIRROR_OWNER_QUOTA)?
            .unwrap_or(defaults.owner_quota_bytes),
        lease_ms: millis(found.one(&table::MIRROR_LEASE)?),
        grace_ms: millis(found.one(&table::MIRROR_GRACE)?),
        ..defaults
    };
    if terms.owner_quota_bytes > terms.quota_bytes {
        return usage(
            "the per-owner quota exceeds the mirror's quota: lower --owner-quota \
             (`mirror_owner_quota`) or raise --quota (`mirror_quota`)",
        );
    }
    Ok(is_mirror.then_some(terms))
}

/// Returns the settings of a registry in etcd, or `None` if it is Quorate's own.
pub(super) fn external_registry(
    found: &mut Resolver<'_>,
    discovery: &DiscoveryConfig,
) -> Result<Option<Registry>, Failure> {
    let url = found.optional(&table::REGISTRY)?;
    let ca = found.path(&table::REGISTRY_CA);
    let certificate = found.path(&table::REGISTRY_CERTIFICATE);
    let key = found.path(&table::REGISTRY_KEY);
    let name = found.optional(&table::REGISTRY_USER)?;
    let password = found.path(&table::REGISTRY_PASSWORD_FILE);
    let why = match url {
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
        Some((text, url)) => {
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
    usage(format!("registry: {why}"))
}

/// Returns the pace of background scrubbing, unless it is off.
pub(super) fn scrub_pace(found: &mut Resolver<'_>) -> Result<Option<Pace>, Failure> {
    let bytes_per_s = found.one(&table::SCRUB_RATE)?;
    let every_ms = millis(found.one(&table::SCRUB_EVERY)?);
    Ok(bytes_per_s.map(|bytes_per_s| Pace::new(bytes_per_s, every_ms)))
}

pub(super) fn timing_bounds(found: &mut Resolver<'_>) -> Result<TimingBounds, Failure> {
    let min_us = found.one(&table::MIN_ELECTION_TIMEOUT)?;
    let max_us = found.one(&table::MAX_ELECTION_TIMEOUT)?;
    TimingBounds::new(min_us, max_us)
        .map_or_else(|| usage("min_election_timeout is above max_election_timeout"), Ok)
}
