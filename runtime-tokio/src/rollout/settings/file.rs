//! The raw form of the settings file, in which each value carries its position in the text.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_machine::NodeId;
use quorate_quorum::nostr::PublicKey;
use quorate_quorum::signal::{Artifact, Version};
use quorate_quorum::waves::{MAX_WAVES, Policy};
use quorate_units::{parse_millis, parse_size};
use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use toml::Spanned;

use super::{
    ActionSettings, ArtifactSettings, CHECK_EVERY, FROZEN_AFTER, LIFETIME, MAX_ARTIFACT_BYTES,
    ParseError, Settings, Source, TIMEOUT, maintainers, network, nodes,
};
use crate::rollout::keys;
use crate::rollout::relay::{self, MAX_RELAYS, MIN_CHECK_EVERY};

/// The settings as written, before validation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    network: Spanned<String>,
    node: Option<Parsed<NodeId>>,
    follow: Spanned<Vec<Spanned<Parsed<PublicKey>>>>,
    quorum: Spanned<u32>,
    carriers: Option<Spanned<Vec<Carrier>>>,
    #[serde(default)]
    relays: Vec<Spanned<String>>,
    pub(super) key: Option<Spanned<PathBuf>>,
    check_interval: Option<Spanned<Parsed<Duration>>>,
    lifetime: Option<Parsed<Duration>>,
    frozen_after: Option<Parsed<Duration>>,
    artifact: ArtifactTable,
    action: ActionTable,
    installed: Option<Installed>,
    #[serde(default)]
    waves: WavesTable,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Carrier {
    Store,
    Relays,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ArtifactTable {
    source: Spanned<String>,
    place: Option<Spanned<String>>,
    max_bytes: Option<Spanned<toml::Value>>,
    timeout: Option<Parsed<Duration>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ActionTable {
    run: Spanned<Vec<String>>,
    undo: Option<Spanned<Vec<String>>>,
    timeout: Option<Parsed<Duration>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Installed {
    version: Parsed<Version>,
    hash: Parsed<Artifact>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct WavesTable {
    clusters: Option<Spanned<Vec<Vec<Listed>>>>,
    until_percent: Option<Spanned<Vec<u8>>>,
    enough_percent: Option<Spanned<u8>>,
    failures_max: Option<u32>,
    at_a_time: Option<Spanned<u32>>,
    soak: Option<Parsed<Duration>>,
}

/// A node ID in a cluster's list, with its position in the text.
type Listed = Spanned<Parsed<NodeId>>;

pub(super) fn read(text: &str) -> Result<File, ParseError> {
    toml::from_str(text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        ParseError::new(at, error.message().replace('\n', ", "))
    })
}

impl File {
    /// Validates the values and converts them to `Settings`.
    pub(super) fn check(self, folder: &Path) -> Result<Settings, ParseError> {
        let offsets = (self.follow.span().start, self.quorum.span().start);
        let follow = self.follow.into_inner().into_iter();
        let follow = follow.map(|key| (key.span().start, key.into_inner().0)).collect();
        let (store, relays) = carriers(self.carriers, self.relays)?;
        let waves = self.waves;
        let policy = policy(&waves)?;
        let clusters =
            waves.clusters.map(|clusters| (clusters.span().start, clusters.into_inner()));
        let (at_clusters, clusters) = clusters.unwrap_or_default();
        let of_cluster = |nodes: Vec<Listed>| {
            nodes.into_iter().map(|node| (node.span().start, node.into_inner().0)).collect()
        };
        let nodes = nodes(at_clusters, clusters.into_iter().map(of_cluster).collect())?;
        let node = self.node.map(|node| node.0);
        if let Some(node) = node.filter(|node| !nodes.is_empty() && !nodes.contains_key(node)) {
            let message = format!("the node {} itself is not in any of the clusters", node.short());
            return Err(ParseError::new(at_clusters, message));
        }
        let at_network = self.network.span().start;
        Ok(Settings {
            network: network(at_network, self.network.into_inner())?,
            maintainers: maintainers(follow, offsets, self.quorum.into_inner())?,
            node,
            store,
            relays,
            key: None,
            check_every: check_every(self.check_interval)?,
            lifetime: or_default(self.lifetime, LIFETIME),
            frozen_after: or_default(self.frozen_after, FROZEN_AFTER),
            installed: self.installed.map(|is| (is.version.0, is.hash.0)),
            nodes,
            policy,
            artifact: self.artifact.check(folder)?,
            action: self.action.check(folder)?,
        })
    }
}

impl ArtifactTable {
    fn check(self, folder: &Path) -> Result<ArtifactSettings, ParseError> {
        let at = self.source.span().start;
        let source = Source::parse(self.source.get_ref(), folder);
        let max_bytes = self.max_bytes.as_ref().map_or(Ok(MAX_ARTIFACT_BYTES), size_limit)?;
        Ok(ArtifactSettings {
            source: source.map_err(|error| ParseError::new(at, error.to_string()))?,
            place: self.place.map(|named| place(named, folder)).transpose()?,
            max_bytes,
            timeout: or_default(self.timeout, TIMEOUT),
        })
    }
}

/// Parses `max_bytes`, which is an integer or a size with a unit.
fn size_limit(value: &Spanned<toml::Value>) -> Result<u64, ParseError> {
    let at = value.span().start;
    let bytes = match value.get_ref() {
        toml::Value::Integer(bytes) => Ok(u64::try_from(*bytes).unwrap_or(0)),
        toml::Value::String(text) => parse_size(text),
        other => parse_size(&other.to_string()),
    };
    match bytes.map_err(|error| ParseError::new(at, error.to_string()))? {
        0 => Err(ParseError::new(at, "`max_bytes` must be at least 1")),
        bytes => Ok(bytes),
    }
}

impl ActionTable {
    fn check(self, folder: &Path) -> Result<ActionSettings, ParseError> {
        Ok(ActionSettings {
            run: command(self.run, folder)?,
            undo: self.undo.map(|undo| command(undo, folder)).transpose()?,
            timeout: or_default(self.timeout, TIMEOUT),
        })
    }
}

/// Validates the install path and resolves it against `folder`.
fn place(named: Spanned<String>, folder: &Path) -> Result<PathBuf, ParseError> {
    let (at, named) = (named.span().start, named.into_inner());
    if named.ends_with('/') || Path::new(&named).file_name().is_none() {
        return Err(ParseError::new(
            at,
            "`place` must be the path of a file, at which the artifact is installed",
        ));
    }
    Ok(folder.join(named))
}

/// Validates a command. A program path that contains a slash is resolved against `folder`.
fn command(words: Spanned<Vec<String>>, folder: &Path) -> Result<Vec<String>, ParseError> {
    let at = words.span().start;
    let mut words = words.into_inner();
    match words.first_mut() {
        Some(program) if !program.is_empty() => {
            if program.contains('/') {
                *program = folder.join(&*program).display().to_string();
            }
            Ok(words)
        }
        _ => {
            Err(ParseError::new(at, "a command must be a list of strings, with the program first"))
        }
    }
}

fn carriers(
    named: Option<Spanned<Vec<Carrier>>>,
    relays: Vec<Spanned<String>>,
) -> Result<(bool, Vec<String>), ParseError> {
    let at_relays = relays.first().map(|relay| relay.span().start);
    let mut urls: Vec<String> = Vec::new();
    for relay in relays {
        let at = relay.span().start;
        let url = relay.into_inner();
        relay::check_url(&url)
            .map_err(|why| ParseError::new(at, format!("invalid relay URL `{url}`: {why}")))?;
        if urls.contains(&url) {
            return Err(ParseError::new(at, format!("the relay `{url}` is listed twice")));
        }
        if urls.len() == MAX_RELAYS {
            return Err(ParseError::new(
                at,
                format!("a node can have at most {MAX_RELAYS} relays"),
            ));
        }
        urls.push(url);
    }
    let relays = urls;
    let Some(named) = named else { return Ok((true, relays)) };
    let (at, named) = (named.span().start, named.into_inner());
    if named.is_empty() {
        return Err(ParseError::new(
            at,
            "`carriers` must list at least one transport: store, relays or both",
        ));
    }
    match (named.contains(&Carrier::Relays), at_relays) {
        (true, None) => {
            Err(ParseError::new(at, "`carriers` includes relays, but `relays` is empty"))
        }
        (false, Some(at)) => {
            Err(ParseError::new(at, "`relays` is set, but `carriers` does not include relays"))
        }
        _ => Ok((named.contains(&Carrier::Store), relays)),
    }
}

fn policy(waves: &WavesTable) -> Result<Policy, ParseError> {
    let usual = Policy::default();
    let policy = Policy {
        until_percent: inner(waves.until_percent.as_ref(), usual.until_percent),
        enough_percent: inner(waves.enough_percent.as_ref(), usual.enough_percent),
        failures_max: waves.failures_max.unwrap_or(usual.failures_max),
        at_a_time: inner(waves.at_a_time.as_ref(), usual.at_a_time),
        soak_us: waves.soak.as_ref().map_or(usual.soak_us, |soak| micros(soak.0)),
    };
    let ends = &policy.until_percent;
    let ascending = ends.is_sorted_by(|a, b| a < b) && ends.last() == Some(&100);
    if !ascending || ends.len() > MAX_WAVES {
        let message = format!(
            "`until_percent` must be increasing, end at 100, and have at most {MAX_WAVES} values"
        );
        return Err(ParseError::new(start(waves.until_percent.as_ref()), message));
    }
    if policy.enough_percent > 100 {
        return Err(ParseError::new(
            start(waves.enough_percent.as_ref()),
            "`enough_percent` must be at most 100",
        ));
    }
    if policy.at_a_time == 0 {
        return Err(ParseError::new(
            start(waves.at_a_time.as_ref()),
            "`at_a_time` must be at least 1",
        ));
    }
    assert!(policy.is_valid(), "the checks above cover every invalid policy");
    Ok(policy)
}

fn check_every(interval: Option<Spanned<Parsed<Duration>>>) -> Result<Duration, ParseError> {
    let Some(interval) = interval else { return Ok(CHECK_EVERY) };
    let (at, every) = (interval.span().start, interval.into_inner().0);
    if every < MIN_CHECK_EVERY {
        let message = format!("`check_interval` must be at least {MIN_CHECK_EVERY:?}");
        return Err(ParseError::new(at, message));
    }
    Ok(every)
}

fn start<T>(value: Option<&Spanned<T>>) -> usize {
    value.map_or(0, |value| value.span().start)
}

fn inner<T: Clone>(value: Option<&Spanned<T>>, usual: T) -> T {
    value.map_or(usual, |value| value.get_ref().clone())
}

fn or_default(time: Option<Parsed<Duration>>, usual: Duration) -> Duration {
    time.map_or(usual, |time| time.0)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// A value that is parsed from a TOML string.
struct Parsed<T>(T);

/// Why a string is not a value of its setting.
#[derive(Debug, thiserror::Error)]
enum ValueError {
    #[error(transparent)]
    Key(#[from] keys::KeyError),
    #[error("`{0}` is not a node ID: expected 64 hexadecimal digits, as printed by `quorate id`")]
    NodeId(String),
    #[error("`{0}` is not a SHA-256 hash: expected 64 hexadecimal digits")]
    Hash(String),
    #[error("`{0}` is not a semantic version such as 1.2.0")]
    Version(String),
    #[error(transparent)]
    Unit(#[from] quorate_units::ParseError),
    #[error("`{0}` is too short: the minimum duration is 1ms")]
    TooShort(String),
    #[error("`{0}` is too long: the maximum duration is 36500d")]
    TooLong(String),
}

/// A type that can be parsed from a string, for use in [`Parsed`].
trait FromSetting: Sized {
    fn from_setting(text: &str) -> Result<Self, ValueError>;
}

impl<'de, T: FromSetting> Deserialize<'de> for Parsed<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Parsed<T>, D::Error> {
        struct StringVisitor<T>(std::marker::PhantomData<T>);
        impl<T: FromSetting> Visitor<'_> for StringVisitor<T> {
            type Value = Parsed<T>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<Parsed<T>, E> {
                T::from_setting(text).map(Parsed).map_err(E::custom)
            }
            fn visit_i64<E: Error>(self, number: i64) -> Result<Parsed<T>, E> {
                Err(E::invalid_type(Unexpected::Signed(number), &self))
            }
        }
        from.deserialize_str(StringVisitor(std::marker::PhantomData))
    }
}

impl FromSetting for PublicKey {
    fn from_setting(text: &str) -> Result<PublicKey, ValueError> {
        Ok(keys::parse_public(text)?)
    }
}

impl FromSetting for NodeId {
    fn from_setting(text: &str) -> Result<NodeId, ValueError> {
        // A node ID has the same hexadecimal format as an artifact's hash.
        let bytes = Artifact::from_hex(text).map(|bytes| NodeId(bytes.0));
        bytes.ok_or_else(|| ValueError::NodeId(text.to_owned()))
    }
}

impl FromSetting for Artifact {
    fn from_setting(text: &str) -> Result<Artifact, ValueError> {
        Artifact::from_hex(text).ok_or_else(|| ValueError::Hash(text.to_owned()))
    }
}

impl FromSetting for Version {
    fn from_setting(text: &str) -> Result<Version, ValueError> {
        Version::parse(text).map_err(|_| ValueError::Version(text.to_owned()))
    }
}

impl FromSetting for Duration {
    fn from_setting(text: &str) -> Result<Duration, ValueError> {
        // A limit of a century is effectively infinite, and prevents overflow in later sums.
        const MAX_MS: u64 = 36_500 * 86_400_000;
        match parse_millis(text)? {
            0 => Err(ValueError::TooShort(text.to_owned())),
            ms @ 1..=MAX_MS => Ok(Duration::from_millis(ms)),
            _ => Err(ValueError::TooLong(text.to_owned())),
        }
    }
}

/// Parses a positive duration with a unit, such as `500ms`, `1.5s`, `1h30m` or `14d`.
///
/// # Errors
///
/// Returns the reason why the text is not a valid duration.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    Duration::from_setting(text).map_err(|error| error.to_string())
}
