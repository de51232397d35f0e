//! `quorate backup enable`

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use quorate_backup::{Error, Location, Passphrase, RecoveryKey, Repository};
use quorate_core::apps::values::Span;
use quorate_core::procedures::backup::plan;
use quorate_runtime_tokio::node::cluster::Read;
use quorate_units::format_millis;

use crate::backup::setting::{self, KeyText, Setting};
use crate::backup::{backups, cluster_failure, failure, probe, schedule, snapshots};
use crate::client::input;
use crate::declaration::prelude::*;
use crate::handles::NodeHandles;

pub(super) const DECLARATION: Declaration =
    declare::<Enable>().commands(&[runs::<EnableArgs>("backup enable", EXAMPLES)]);

const EXAMPLES: &[&str] = &[
    "quorate backup enable s3://acme-backups/prod",
    "# Continue at a location that has backups",
    "quorate backup enable s3://acme-backups/prod --passphrase-file recovery.key",
];

const MAX_KEY_FILE_BYTES: u64 = 8 << 10;
const DAY_MS: u64 = 86_400_000;

/// Tests a location from every node, and makes it the cluster's.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Enable {
    /// Its key is empty unless the caller has one, and `keep` takes the place of its retention.
    setting: Setting,
    keep: Option<Span>,
    show_key: bool,
}

impl Operation for Enable {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "enable";
    type Reply = EnabledDoc;

    fn properties(&self) -> Properties<'_> {
        let action =
            if self.show_key { "enable backups and read their key" } else { "enable backups" };
        change().online().audited(action, &self.setting.location)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<EnabledDoc>) -> Result<(), Failure> {
        let (handles, Enable { mut setting, keep, show_key }) = (context.handles, self);
        backups(handles)?;
        if keep.is_some_and(|it| !(DAY_MS..=3_650 * DAY_MS).contains(&it.0)) {
            return Err(Failure::usage("--keep must be between 1d and 3650d"));
        }
        let revision = plan::revision(&handles.node.cluster()).await;
        let revision = revision.map_err(|error| cluster_failure(handles, &error))?;
        let earlier = earlier(handles, &setting).await?;

        let known = earlier.as_ref().filter(|it| it.location == setting.location);
        let is_new_key = setting.key.0.is_empty() && known.is_none();
        if setting.key.0.is_empty() {
            let generate = || KeyText(RecoveryKey::generate().expose().to_owned());
            setting.key = known.map_or_else(generate, |it| it.key.clone());
        } else if known.is_some_and(|it| it.key != setting.key) {
            return Err(Failure::refused(
                "the backups at this location have another key: omit the passphrase to keep that one, or \
                 choose a new location for a new key",
            ));
        }
        setting.keep = keep.or(earlier.as_ref().map(|it| it.keep)).unwrap_or(setting.keep);

        schedule::check_not_replicated(handles, &setting.root()?).await?;
        let tested = Box::pin(probe::everywhere(handles, &setting)).await?;
        Box::pin(check_key(handles, &setting, is_new_key)).await?;
        setting::store_at(handles, &setting, revision).await?;

        let enabled = EnabledDoc {
            previous: earlier.map(|it| it.location).filter(|it| *it != setting.location),
            location: setting.location,
            keep: setting.keep,
            tested: tested.passed,
            untested: tested.silent,
            recovery_key: (is_new_key || show_key).then_some(setting.key),
        };
        replies.send(enabled).await
    }
}

/// Returns the present setting. One that this node cannot read has a key that must not be replaced by chance.
async fn earlier(handles: &NodeHandles, next: &Setting) -> Result<Option<Setting>, Failure> {
    let location = setting::plan(handles, Read::Linearizable).await?.and_then(|it| it.location);
    match setting::with_plan(handles, Read::Linearizable).await {
        Ok(found) => Ok(found.map(|(_, setting)| setting)),
        Err(why) if next.key.0.is_empty() && location.as_ref() == Some(&next.location) => Err(why),
        Err(_) => Ok(None),
    }
}

/// Refuses a key that does not open the backups which the location has already.
async fn check_key(handles: &NodeHandles, setting: &Setting, is_new: bool) -> Result<(), Failure> {
    let mut opened = opens(&setting.open_cluster().await?).await?;
    // The applications' backups may have begun before the cluster's.
    let view = snapshots::view(handles).await?;
    let names: Vec<_> = view.apps().map(|(name, _)| name.clone()).collect();
    for name in &names {
        if opened.is_none() {
            opened = opens(&setting.open_app(name).await?).await?;
        }
    }

    let location = &setting.location;
    match (opened, is_new) {
        (None | Some(true), _) => Ok(()),
        (Some(false), true) => Err(Failure::refused(format!(
            "{location} has backups already: give their recovery key with --passphrase-file FILE, or \
             choose a new location. To bring them back, use `quorate backup restore`"
        ))),
        (Some(false), false) => Err(Failure::refused(format!(
            "the key does not open the backups in {location}: give theirs, or choose a new location"
        ))),
    }
}

/// Returns whether the latest intact backup can be decrypted, if there is one.
async fn opens(repository: &Repository) -> Result<Option<bool>, Failure> {
    for id in repository.ids().await.map_err(failure)?.into_iter().rev() {
        match repository.manifest(&id).await {
            Ok(_) => return Ok(Some(true)),
            Err(Error::Passphrase(_)) => return Ok(Some(false)),
            Err(Error::Damaged(_) | Error::NotFound(_)) => {}
            Err(error) => return Err(failure(error)),
        }
    }
    Ok(None)
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupsEnabled")]
struct EnabledDoc {
    location: String,
    /// The location that this one has replaced.
    previous: Option<String>,
    keep: Span,
    /// The nodes that can write, read and delete there.
    tested: Vec<String>,
    /// The nodes that are down, or run an earlier version.
    untested: Vec<String>,
    /// Present if it is new, or was asked for.
    recovery_key: Option<KeyText>,
}

impl Document for EnabledDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "enabled");
}

impl Show for EnabledDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let keep = format_millis(self.keep.0);
        writeln!(out, "backups go to {}, and are kept for {keep}", self.location)?;
        writeln!(out, "{} can write, read and delete there", self.tested.join(", "))?;
        if !self.untested.is_empty() {
            let nodes = self.untested.join(", ");
            writeln!(out, "not tested, because they are down or run an earlier version: {nodes}")?;
        }
        if let Some(previous) = &self.previous {
            writeln!(out, "the backups in {previous} stay there, with their own key")?;
        }

        match &self.recovery_key {
            Some(KeyText(key)) => writeln!(
                out,
                "\nrecovery key: {key}\nNothing can be restored without it. Keep it away from this \
                 machine and the servers, such as in a password manager.\n"
            )?,
            None => {
                writeln!(out, "the recovery key is the one that you have; --show-key prints it")?;
            }
        }
        writeln!(out, "`quorate backup status` shows how far they reach")
    }
}

/// Back up the cluster and every application from now on, within seconds of each change
#[derive(Args)]
#[command(
    after_help = "The servers get the bucket's credentials from this machine: AWS_ACCESS_KEY_ID, \
AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL, or AWS_PROFILE. Run the command again to replace them."
)]
struct EnableArgs {
    /// s3://BUCKET/PREFIX, or a folder that all servers share
    location: OsString,
    /// How long old backups are kept [default: 30d, or as before]
    #[arg(long, value_name = "AGE")]
    keep: Option<Span>,
    /// The file with the recovery key of the backups that the location has [default: QUORATE_BACKUP_PASSPHRASE, or a new key]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Print the recovery key although it is not new
    #[arg(long)]
    show_key: bool,
}

impl EnableArgs {
    fn key(&self) -> Result<KeyText, Failure> {
        let given = match &self.passphrase_file {
            Some(file) => Some(input::read_secret(file, MAX_KEY_FILE_BYTES)?),
            None => std::env::var_os("QUORATE_BACKUP_PASSPHRASE").map(OsStringExt::into_vec),
        };
        let Some(given) = given else { return Ok(KeyText(String::new())) };

        let passphrase = Passphrase::new(&given).map_err(failure)?;
        let text = str::from_utf8(passphrase.expose()).ok().filter(|it| !it.contains('\0'));
        let text = text.ok_or_else(|| Failure::usage("the passphrase must be text in UTF-8"))?;
        Ok(KeyText(text.to_owned()))
    }
}

impl Command for EnableArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let location = match Location::parse(&self.location).map_err(failure)? {
            // A folder of the servers need not exist on this machine, and may have a dot in its name.
            Location::File(path) => Location::Folder(path),
            location => location,
        };
        let setting = Setting::from_environment(&location, self.key()?)?;
        client.ask(Enable { setting, keep: self.keep, show_key: self.show_key }).await
    }
}
