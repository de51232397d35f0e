//! The settings of scheduled backups.

use std::path::Path;
use std::time::Duration;

use quorate_backup::Location;
use quorate_control::backup_state::Schedule;
use quorate_control::protocol::{Code, Failure};
use quorate_runtime_tokio::rollout::settings::parse_duration;

use super::flags::Up;
use super::{File, Origin, Resolver, Setting, in_file};
use crate::cli::backup::{check_location, passphrase, retention};

const BACKUP: Setting = Setting {
    name: "backup",
    variable: "QUORATE_BACKUP",
    flag: "--backup",
    default: None,
    check: |location| Ok(location.to_owned()),
};
const EVERY: Setting = Setting {
    name: "backup_every",
    variable: "QUORATE_BACKUP_EVERY",
    flag: "--backup-every",
    default: Some("1d"),
    check: |text| interval(text).map(|_| text.to_owned()),
};
const KEEP: Setting = Setting {
    name: "backup_keep",
    variable: "QUORATE_BACKUP_KEEP",
    flag: "--backup-keep",
    default: Some("14"),
    check: |text| retention(text).map(|_| text.to_owned()),
};
const PASSPHRASE_FILE: Setting = Setting {
    name: "backup_passphrase_file",
    variable: "QUORATE_BACKUP_PASSPHRASE_FILE",
    flag: "--backup-passphrase-file",
    default: None,
    check: |path| Ok(path.to_owned()),
};

fn interval(text: &str) -> Result<Duration, String> {
    let every = parse_duration(text)?;
    if every < Duration::from_secs(1) { Err("the minimum is one second".into()) } else { Ok(every) }
}

/// Returns the backup schedule, or `None` if no location is set.
pub(super) fn schedule(
    found: &mut Resolver<'_>,
    up: &Up,
    file: &File,
) -> Result<Option<Schedule>, Failure> {
    let location = found.one(&BACKUP, up.backup.clone(), in_file(&file.backup))?;
    let origin = found.origins.last().map_or(Origin::Default, |(_, _, origin)| origin.clone());
    let every = found.one(&EVERY, up.backup_every.clone(), in_file(&file.backup_every))?;
    let mut has_options = found.last_is_set();
    let keep = found.one(&KEEP, up.backup_keep.clone(), in_file(&file.backup_keep))?;
    has_options |= found.last_is_set();
    let secret = up.backup_passphrase_file.as_ref();
    let secret = found.path(&PASSPHRASE_FILE, secret, in_file(&file.backup_passphrase_file))?;
    let usage =
        |why: &dyn std::fmt::Display| Failure::new(Code::Usage, format!("{origin}: backup: {why}"));
    let Some(location) = location else {
        let why =
            "backup_every or backup_keep is set, but `backup` is not, so no backup would be made";
        return if has_options { Err(Failure::new(Code::Usage, why)) } else { Ok(None) };
    };
    let location = match &origin {
        Origin::File { path, .. } if !location.contains("://") => {
            path.parent().unwrap_or(Path::new("/")).join(location).into_os_string()
        }
        _ => location.into(),
    };
    let location = Location::parse(&location).map_err(|error| usage(&error))?;
    if matches!(location, Location::File(_)) {
        return Err(usage(&"scheduled backups need a folder or a bucket: end the path with `/`"));
    }
    check_location(&location).map_err(|failure| usage(&failure.message))?;
    Ok(Some(Schedule {
        location,
        every: interval(&every.unwrap_or_default()).map_err(|why| usage(&why))?,
        retention: retention(&keep.unwrap_or_default()).map_err(|why| usage(&why))?,
        passphrase: passphrase(secret.as_deref())?,
    }))
}
