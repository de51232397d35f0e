//! The settings of a mirror.

use quorate_control::protocol::{Code, Failure};
use quorate_core::mirror::books::{NEW_STORE_BYTES, Terms};
use quorate_runtime_tokio::rollout::settings::parse_duration;
use quorate_units::parse_size;

use super::flags::{MirrorFlags, age};
use super::{File, Resolver, Setting, in_file, yes_or_no};

const MIRROR: Setting = Setting {
    name: "mirror",
    variable: "QUORATE_MIRROR",
    flag: "mirror serve",
    default: Some("false"),
    check: yes_or_no,
};
const QUOTA: Setting = Setting {
    name: "mirror_quota",
    variable: "QUORATE_MIRROR_QUOTA",
    flag: "--quota",
    default: Some("25GB"),
    check: |size| parse_quota(size).map(|_| size.to_owned()),
};
const OWNER_QUOTA: Setting = Setting {
    name: "mirror_owner_quota",
    variable: "QUORATE_MIRROR_OWNER_QUOTA",
    flag: "--owner-quota",
    default: None,
    check: |size| parse_quota(size).map(|_| size.to_owned()),
};
const LEASE: Setting = Setting {
    name: "mirror_lease",
    variable: "QUORATE_MIRROR_LEASE",
    flag: "--lease",
    default: Some("31d"),
    check: age,
};
const GRACE: Setting = Setting {
    name: "mirror_grace",
    variable: "QUORATE_MIRROR_GRACE",
    flag: "--grace",
    default: Some("10m"),
    check: age,
};

/// Returns the quotas and lease terms, or `None` if the node is not a mirror.
pub(super) fn terms(
    found: &mut Resolver<'_>,
    flags: Option<&MirrorFlags>,
    file: &File,
) -> Result<Option<Terms>, Failure> {
    let is_mirror = found.one(&MIRROR, flags.map(|_| true.to_string()), in_file(&file.mirror))?;
    let MirrorFlags { quota, owner_quota, lease, grace, .. } = flags.cloned().unwrap_or_default();
    let bytes = |size: Option<String>| parse_quota(&size?).ok();
    let millis =
        |time: Option<String>| u64::try_from(parse_duration(&time?).ok()?.as_millis()).ok();
    let quota = bytes(found.one(&QUOTA, quota, in_file(&file.mirror_quota))?);
    let defaults = Terms::of(quota.expect("the setting has a default"));
    let owner_quota = found.one(&OWNER_QUOTA, owner_quota, in_file(&file.mirror_owner_quota))?;
    let lease = found.one(&LEASE, lease, in_file(&file.mirror_lease))?;
    let grace = found.one(&GRACE, grace, in_file(&file.mirror_grace))?;
    let terms = Terms {
        owner_quota_bytes: bytes(owner_quota).unwrap_or(defaults.owner_quota_bytes),
        lease_ms: millis(lease).unwrap_or(defaults.lease_ms),
        grace_ms: millis(grace).unwrap_or(defaults.grace_ms),
        ..defaults
    };
    if terms.owner_quota_bytes > terms.quota_bytes {
        let message = "the per-owner quota exceeds the mirror's quota: lower --owner-quota \
                       (`mirror_owner_quota`) or raise --quota (`mirror_quota`)";
        return Err(Failure::new(Code::Usage, message));
    }
    Ok(is_mirror.filter(|it| it == "true").map(|_| terms))
}

/// Parses a quota, which must be large enough for one new store.
pub(in crate::cli) fn parse_quota(text: &str) -> Result<u64, String> {
    let bytes = parse_size(text)?;
    if bytes >= NEW_STORE_BYTES {
        return Ok(bytes);
    }
    Err(format!("`{text}` is too small for any store: the minimum is {NEW_STORE_BYTES} bytes"))
}

const BUCKET: Setting = Setting {
    name: "mirror_bucket",
    variable: "QUORATE_MIRROR_BUCKET",
    flag: "--bucket",
    default: None,
    check: |url| crate::cli::bucket::parse(url).map(|_| url.to_owned()),
};

/// Returns the location of the mirror's bucket, if it has one.
pub(super) fn bucket(
    found: &mut Resolver<'_>,
    flags: Option<&MirrorFlags>,
    file: &File,
) -> Result<Option<String>, Failure> {
    found.one(&BUCKET, flags.and_then(|it| it.bucket.clone()), in_file(&file.mirror_bucket))
}
