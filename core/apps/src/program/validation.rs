//! Validates the settings that control how a program runs: its user, stop signal, resource limits, container
//! network and replication lag.
//!
//! A node cannot decode a definition with a setting of a later version. Such a setting is omitted when
//! unset, and accepted only once every node advertises its feature.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_machine::NodeId;

use crate::definition::{Definition, is_path};
use crate::program::backend::Backend;
use crate::record::View;
use crate::values::{Mode, Span, ValidationError};

/// Maximum `max_lag`, in milliseconds.
pub const MAX_LAG_MS: u64 = 60_000;
/// Maximum length of a user's, a network's or a host's name, in bytes.
pub const MAX_NAME_BYTES: usize = 64;

impl Definition {
    /// Returns the network that a container joins.
    #[doc(hidden)]
    #[must_use]
    pub fn container_network(&self) -> &str {
        self.network.as_deref().unwrap_or(if self.ports.is_empty() { "host" } else { "bridge" })
    }

    /// Returns the host name that the program has on every node, if it has one. An engine would give a
    /// container with its own network another name at each start, so a singleton gets the application's.
    #[doc(hidden)]
    #[must_use]
    pub fn fixed_host_name(&self) -> Option<&str> {
        let has_network = self.image.is_some() && self.container_network() != "host";
        let default = (has_network && self.mode == Mode::Singleton).then(|| self.name.as_str());
        self.hostname.as_deref().or(default)
    }

    /// Returns whether the node itself must give a command the `hostname`, and not only systemd or a
    /// container engine.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_namespaces(&self) -> bool {
        let has_commands = match self.backend() {
            Backend::Process(_) => true,
            Backend::Unit(_) => self.health.values().any(|check| !check.run.is_empty()),
            Backend::Container(_) => false,
        };
        self.hostname.is_some() && (has_commands || self.hooks.is_some())
    }

    pub(crate) fn check_settings(&self) -> Result<(), ValidationError> {
        let wrong = |why: &str| Err(ValidationError(why.to_string()));
        let is_container = matches!(self.backend(), Backend::Container(_));
        if let Some(user) = &self.user {
            // SSSD and winbind have accounts such as `svc@corp` and `CORP\svc$`.
            check_name("user", user, if is_container { b"_-.:" } else { b"_-.@\\$" })?;
            // In a unit's file, that would continue the line.
            if user.ends_with('\\') {
                return wrong("`user` cannot end with a backslash");
            }
            if self.mode == Mode::Ring {
                return wrong(
                    "`user` cannot be set for a ring: its program needs the node's socket",
                );
            }
        }
        self.hostname.as_deref().map_or(Ok(()), check_host_name)?;
        if let Some(network) = &self.network {
            check_name("network", network, b"_-.")?;
            if !is_container {
                return wrong("`network` applies only to containers: set `image`, or remove it");
            }
            if ["host", "none"].contains(&network.as_str()) && !self.ports.is_empty() {
                return wrong(
                    "`ports` cannot be published from this `network`: remove one of them",
                );
            }
        }
        if let Some(data) = &self.partition_data {
            if self.mode != Mode::Ring {
                return wrong("`partition_data` applies only to a ring: a singleton has `files`");
            }
            if !is_path(&data.path) {
                return wrong(
                    "`partition_data.path` is not a valid directory, such as \"/var/lib/carts\"",
                );
            }
        }
        self.confine.iter().try_for_each(|it| it.check(&self.name))?;
        self.zones.iter().try_for_each(|it| it.check(self.mode))?;
        self.hooks.iter().try_for_each(|hooks| hooks.check(self.mode))?;
        self.snapshots.iter().try_for_each(|it| it.check(!self.database.is_empty()))?;
        match self.max_lag {
            Some(_) if !self.needs_commit_gate() => {
                wrong("`max_lag` applies only to a `database`: add one, or remove it")
            }
            Some(Span(ms)) if !(1..=MAX_LAG_MS).contains(&ms) => Err(ValidationError(format!(
                "`max_lag` must be between 1ms and {}: without it, every commit waits for the replicas",
                Span(MAX_LAG_MS)
            ))),
            _ => Ok(()),
        }
    }

    /// Returns the key of a setting that only a definition for deploys has, if one is used.
    pub(crate) fn deploy_setting(&self) -> Option<&'static str> {
        let used = [
            ("artifact", self.artifact.is_some()),
            ("release", !self.release.is_empty()),
            ("secrets", self.program_secrets().next().is_some()),
            ("http", self.http.is_some()),
            ("tcp", !self.tcp.is_empty()),
            ("job", !self.job.is_empty()),
            ("entrypoint", self.entrypoint.is_some()),
            ("devices", !self.devices.is_empty()),
            ("mounts", self.has_container_options()),
            ("user", self.user.as_ref().is_some_and(|it| it.contains(['@', '\\', '$']))),
            ("${QUORATE_…}", self.has_variables()),
        ];
        used.into_iter().find(|(_, is_used)| *is_used).map(|(key, _)| key)
    }

    /// Checks that all nodes can run this definition. `unreachable` are the members of the
    /// cluster that do not respond, and whose version is unknown.
    ///
    /// # Errors
    ///
    /// Names the setting, and the nodes that may not support it.
    pub fn check_supported(
        &self,
        view: &View,
        unreachable: &[NodeId],
    ) -> Result<(), ValidationError> {
        if let Some(node) = view.too_old_node() {
            let node = node.short();
            return Err(ValidationError(format!(
                "{node} runs a version older than 0.3.0: upgrade it"
            )));
        }

        self.check_feature(view, unreachable, crate::stack::plan::FEATURE, |it| {
            it.stack.as_ref()?.plan.as_ref().and(Some("stack.plan"))
        })?;
        self.check_feature(view, unreachable, crate::definition::confinement::FEATURE, |it| {
            let is_new = it.confine.as_ref()?.needs_feature(it.user.as_deref(), it.image.is_some());
            is_new.then_some("confine")
        })?;
        self.check_feature(view, unreachable, crate::definition::sealed_env::FEATURE, |it| {
            it.sealed_env.as_ref().and(Some("env_file"))
        })?;
        self.check_feature(view, unreachable, crate::definition::volumes::FILE_REPLIES, |it| {
            it.sync_replies.filter(|_| it.volume.is_empty()).and(Some("sync_replies"))
        })
    }

    /// `setting` returns the key for which a definition needs `feature`.
    fn check_feature(
        &self,
        view: &View,
        unreachable: &[NodeId],
        feature: &str,
        setting: fn(&Definition) -> Option<&'static str>,
    ) -> Result<(), ValidationError> {
        let Some(key) = setting(self) else { return Ok(()) };
        // All members were checked when the first such definition was applied. An outage must not
        // prevent later changes.
        let is_first = view.apps().all(|(_, app)| setting(&app.definition).is_none());
        let unknown = unreachable.iter().filter(|node| is_first && !view.is_up(**node));
        let causes: Vec<String> = (view.lacking(feature))
            .map(|node| format!("{} runs an older version", node.short()))
            .chain(unknown.map(|node| format!("{} is unreachable", node.short())))
            .collect();
        if causes.is_empty() {
            return Ok(());
        }
        Err(ValidationError(format!(
            "`{key}` needs this version on every node, but {}: start these nodes with this version, \
             or remove them from the cluster",
            causes.join(", ")
        )))
    }
}

fn check_host_name(name: &str) -> Result<(), ValidationError> {
    let is_label = |label: &str| {
        label.starts_with(|char: char| char.is_ascii_alphanumeric())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    // A resolver would take it for an address.
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    if name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label) && !is_number {
        return Ok(());
    }
    Err(ValidationError(format!(
        "`hostname`: `{}` is not a valid host name of up to {MAX_NAME_BYTES} bytes, such as \"shop\"",
        name.escape_debug()
    )))
}

fn check_name(key: &str, name: &str, punctuation: &[u8]) -> Result<(), ValidationError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
    let starts_well = name.starts_with(|char: char| char.is_ascii_alphanumeric() || char == '_');
    if starts_well && name.len() <= MAX_NAME_BYTES && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(ValidationError(format!(
        "`{key}`: `{}` is not a valid name, such as \"shop\"",
        name.escape_debug()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{App, FEATURES, Key, encode, features_key};

    const PROCESS: &str = r#""run":["x"],"database":{"main":{"path":"a"}}"#;
    const CONTAINER: &str = r#""image":"x","ports":["80:80"]"#;

    fn read(base: &str, setting: &str) -> Result<Definition, String> {
        let text = format!(r#"{{"name":"shop",{base},{setting}}}"#);
        let definition: Definition = serde_json::from_str(&text).map_err(|it| it.to_string())?;
        definition.check().map_err(|it| it.to_string()).map(|()| definition)
    }

    #[test]
    fn a_definition_without_these_settings_is_encoded_as_before() {
        let encoded = serde_json::to_string(&read(PROCESS, r#""limits":{}"#).unwrap()).unwrap();
        let released = concat!(
            r#"{"name":"shop","mode":"singleton","run":["x"],"ready":"started","#,
            r#""check":{"every":"5s","within":"2s","failures":3},"ttl":"5s","start_within":"1m","#,
            r#""stop_within":"90s","place":{},"size":1,"database":{"main":{"path":"a","copies":2}}}"#
        );
        assert_eq!(encoded, released);
    }

    #[test]
    fn exclusions_lie_in_files() {
        let with =
            |pattern| read(PROCESS, &format!(r#""files":["/srv/a"],"exclude":["{pattern}"]"#));
        for wrong in
            ["/srv/ab/x", "cache/x", "/srv/a", "**/x", "?.tmp", "", "!*.db", "*", "/srv/a/*"]
        {
            assert!(with(wrong).unwrap_err().contains("`exclude`"), "{wrong}");
        }
        assert!(read(PROCESS, r#""exclude":["x"]"#).is_err());
        for pattern in ["*.tmp", "cache/", "/srv/a/*/log"] {
            with(pattern).unwrap();
        }
    }

    #[test]
    fn a_host_name_is_validated() {
        let with = |name: &str| read(PROCESS, &format!(r#""hostname":"{name}""#));
        for wrong in ["", "a b", "a..b", "a.", "-a", "10.0.0.1", "7", "a\\nb", &"a".repeat(65)] {
            assert!(with(wrong).unwrap_err().contains("`hostname`"), "{wrong}");
        }
        with("Queue_1.example").unwrap();
    }

    #[test]
    fn a_singleton_in_its_own_network_is_named_after_the_application() {
        let name = |base, setting| read(base, setting).unwrap().fixed_host_name().map(String::from);
        assert_eq!(name(CONTAINER, r#""size":1"#).unwrap(), "shop");
        assert_eq!(name(CONTAINER, r#""hostname":"mq""#).unwrap(), "mq");
        assert_eq!(name(CONTAINER, r#""mode":"pool""#), None);
        assert_eq!(name(r#""image":"x""#, r#""size":1"#), None);
        assert_eq!(name(PROCESS, r#""size":1"#), None);
    }

    #[test]
    fn a_node_of_version_0_2_holds_back_every_definition() {
        let (definition, node) = (read(PROCESS, r#""size":1"#).unwrap(), NodeId([1; 32]));
        let mut view = View::default();
        let features = ["settings", "exclude", "deploys", "service-checks"];
        view.take(features_key(node).as_bytes(), Some(&encode(&features)));
        assert!(definition.check_supported(&view, &[]).unwrap_err().0.contains("upgrade it"));
        view.take(features_key(node).as_bytes(), Some(&encode(&FEATURES)));
        assert_eq!(definition.check_supported(&view, &[]), Ok(()));
    }

    #[test]
    fn a_check_of_a_service_needs_that_service() {
        let health = r#""health":{"a":{"probe":"tcp:80","services":["web"]}}"#;
        assert!(read(PROCESS, health).unwrap_err().contains("add `service.web`"));
        let service = r#""service":{"web":{"port":80}}"#;
        read(PROCESS, &format!("{health},{service}")).unwrap();
    }

    #[test]
    fn a_new_setting_needs_all_members_to_support_it() {
        let [new, old, down] = [1, 2, 3].map(|n| NodeId([n; 32]));
        let mut upgraded = View::default();
        upgraded.take(
            features_key(new).as_bytes(),
            Some(&encode(&[crate::definition::volumes::FILE_REPLIES])),
        );
        let mut mixed = upgraded.clone();
        mixed.take(features_key(old).as_bytes(), Some(&encode(&FEATURES)));
        assert_eq!(read(PROCESS, r#""size":2"#).unwrap().check_supported(&mixed, &[down]), Ok(()));

        let definition = read(PROCESS, r#""files":["/srv/a"],"sync_replies":"writes""#).unwrap();
        assert_eq!(definition.check_supported(&upgraded, &[]), Ok(()));
        let ValidationError(why) = definition.check_supported(&mixed, &[down]).unwrap_err();
        let is_named = [new, old, down].map(|node| why.contains(&node.short().to_string()));
        assert_eq!(is_named, [false, true, true], "{why}");

        let (mut in_use, key) = (upgraded, Key::App(definition.name.clone()));
        let app = App { definition, build: 1, stopped: false, moved: None, zone: None };
        in_use.take(key.text().as_bytes(), Some(&encode(&app)));
        assert_eq!(app.definition.check_supported(&in_use, &[down]), Ok(()));
    }

    #[test]
    fn each_setting_round_trips() {
        for (base, setting) in [
            (PROCESS, r#""user":"www-data""#),
            (CONTAINER, r#""user":"1000:1000""#),
            (PROCESS, r#""stop_signal":"SIGQUIT""#),
            (PROCESS, r#""limits":{"memory":"1536M"}"#),
            (PROCESS, r#""limits":{"memory":"2G","cpu":"150%"}"#),
            (CONTAINER, r#""network":"back_end""#),
            (PROCESS, r#""max_lag":"1m""#),
            (PROCESS, r#""files":["/srv/a","/srv/ab"]"#),
            (PROCESS, r#""hooks":{"after_move":["x"],"within":"5s"}"#),
            (r#""size":1"#, r#""backend":{"start":["a"],"stop":["b"],"status":["c"]}"#),
            (CONTAINER, r#""database":{"main":{"path":"a","copies":2}}"#),
        ] {
            let definition = read(base, setting).unwrap();
            assert!(serde_json::to_string(&definition).unwrap().contains(setting), "{setting}");
        }
    }

    #[test]
    fn invalid_settings_are_rejected_with_a_reason() {
        for (base, setting, why) in [
            (PROCESS, r#""user":"""#, "not a valid name"),
            (PROCESS, r#""user":"a\nExecStart=b""#, "not a valid name"),
            (PROCESS, r#""user":"a:b""#, "not a valid name"),
            (r#""run":["x"],"mode":"ring""#, r#""user":"a""#, "for a ring"),
            (PROCESS, r#""stop_signal":"SIGKILL""#, "one of SIGTERM"),
            (PROCESS, r#""limits":{"memory":"5M"}"#, "from 6M"),
            (PROCESS, r#""limits":{"memory":"512"}"#, "`512M`"),
            (PROCESS, r#""limits":{"memory":"1025T"}"#, "memory limit"),
            (PROCESS, r#""limits":{"cpu":"0%"}"#, "CPU limit"),
            (PROCESS, r#""network":"a""#, "only to containers"),
            (CONTAINER, r#""network":"container:a""#, "not a valid name"),
            (CONTAINER, r#""network":"host""#, "cannot be published"),
            (CONTAINER, r#""max_lag":"1s""#, "only to a `database`"),
            (PROCESS, r#""files":["/a/b","/a/"]"#, "already included"),
            (PROCESS, r#""files":["/"]"#, "not a valid directory"),
            (PROCESS, r#""health":{"a":{}}"#, "exactly one"),
            (PROCESS, r#""health":{"a":{"image":true}}"#, "only to containers"),
            (PROCESS, r#""health":{"a":{"run":["x"],"after":["a"]}}"#, "cycle"),
            (PROCESS, r#""hooks":{"misplaced":["./x"]}"#, "absolute path"),
            (PROCESS, r#""snapshots":{"to":"s3://"}"#, "BUCKET"),
            (
                r#""size":1"#,
                r#""backend":{"start":[],"stop":["b"],"status":["c"]}"#,
                "`backend.start`",
            ),
            (PROCESS, r#""max_lag":"0s""#, "between 1ms and 1m"),
            (PROCESS, r#""max_lag":"61s""#, "between 1ms and 1m"),
        ] {
            let refusal = read(base, setting).unwrap_err();
            assert!(refusal.contains(why), "{setting}: {refusal}");
        }
    }
}
