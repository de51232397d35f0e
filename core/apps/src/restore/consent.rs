//! Decides what a restore may overwrite.
//!
//! A whole backup is restored only on an empty node. One store or application may replace existing
//! data, but only with the operator's consent. The host asks once before it starts, and again with
//! fresh facts before it writes, because clients keep writing in the meantime.

use crate::record::App;

/// The state of the destination of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// The restore of a whole backup was interrupted on this node.
    Unfinished {
        /// The request is for the whole of the same backup.
        is_repeated: bool,
    },
    /// A node, for a whole backup.
    Node {
        /// It is a member of a cluster.
        in_cluster: bool,
        /// One of its stores has users' keys.
        has_keys: bool,
    },
    /// One store or application.
    Part {
        /// The store has users' keys, or the application is defined.
        has_data: bool,
    },
}

/// The reason why a restore is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Another restore is unfinished.
    Unfinished,
    /// The node is in a cluster, and a restore creates a new one.
    InCluster,
    /// The node is not empty.
    NotEmpty,
    /// Data would be overwritten, and the operator has not agreed.
    NeedsConsent,
    /// Another zone runs the application.
    OtherZone,
}

/// How a restore writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// It adds to a destination that has nothing else.
    Fill,
    /// It replaces existing data, and deletes what the backup does not have.
    Replace,
}

impl Destination {
    /// Returns how a restore may write here.
    ///
    /// # Errors
    ///
    /// Returns why it must not.
    pub fn admit(self, has_consent: bool) -> Result<Method, Refusal> {
        match self {
            Destination::Unfinished { is_repeated: false } => Err(Refusal::Unfinished),
            Destination::Node { in_cluster: true, .. } => Err(Refusal::InCluster),
            Destination::Node { has_keys: true, .. } => Err(Refusal::NotEmpty),
            Destination::Part { has_data: true } if has_consent => Ok(Method::Replace),
            Destination::Part { has_data: true } => Err(Refusal::NeedsConsent),
            Destination::Unfinished { .. }
            | Destination::Node { .. }
            | Destination::Part { .. } => Ok(Method::Fill),
        }
    }
}

/// What happens to an application after it was restored into a running cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Afterwards {
    /// It is started.
    Start,
    /// It stays stopped, as the backup or the operator specifies.
    StayStopped,
    /// It stays stopped, because a zone that this cluster does not know may be running it.
    AwaitZones,
}

/// Decides whether `saved` may replace `current` in a running cluster, and whether it then starts.
///
/// # Errors
///
/// Returns why it must not be restored.
pub fn admit_app(
    saved: &App,
    current: Option<&App>,
    has_consent: bool,
    stay_stopped: bool,
) -> Result<Afterwards, Refusal> {
    if current.and_then(|app| app.zone.as_ref()).is_some_and(|zone| !zone.runs()) {
        return Err(Refusal::OtherZone);
    }
    Ok(match (Destination::Part { has_data: current.is_some() }).admit(has_consent)? {
        Method::Fill if saved.zone.is_some() => Afterwards::AwaitZones,
        _ if stay_stopped || saved.stopped => Afterwards::StayStopped,
        _ => Afterwards::Start,
    })
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    /// Runs every sequence of five events on a node with one store.
    #[test]
    fn no_sequence_of_restores_overwrites_a_clients_data_without_consent() {
        for mut events in 0..6_u32.pow(5) {
            // The interrupted backup, and who wrote what the store has.
            let (mut unfinished, mut has_own, mut has_restored) = (None, false, false);
            for _ in 0..5 {
                let event = events % 6;
                events /= 6;
                let (is_whole, has_consent) = (event <= 3, event % 2 == 1);
                // Event 1 restores backup A, 2 does so and is interrupted, and 3 restores backup B.
                let backup = event == 3;
                if event == 0 {
                    has_own |= unfinished.is_none();
                    continue;
                }
                let has_keys = has_own || has_restored;
                let destination = match unfinished {
                    Some(other) => {
                        Destination::Unfinished { is_repeated: is_whole && other == backup }
                    }
                    None if is_whole => Destination::Node { in_cluster: false, has_keys },
                    None => Destination::Part { has_data: has_keys },
                };
                let Ok(method) = destination.admit(has_consent) else {
                    assert!(has_keys, "an empty node accepts any restore");
                    assert!(!is_whole || unfinished != Some(backup), "a restore can be resumed");
                    continue;
                };
                let replaces = method == Method::Replace;
                assert!(!replaces || (has_consent && !is_whole), "{destination:?}");
                assert!(replaces || !has_keys || unfinished == Some(backup), "{destination:?}");
                assert!(is_whole || unfinished.is_none(), "two backups must not be mixed");
                (unfinished, has_own, has_restored) = ((event == 2).then_some(backup), false, true);
            }
        }
    }

    #[test]
    fn a_restored_application_never_runs_beside_another_zone() {
        let app = |owner: Option<u8>| -> App {
            let zone = owner.map(|owner| {
                let (own, owner) = ("01".repeat(16), format!("{owner:02}").repeat(16));
                format!(r#","zone":{{"own":"{own}","secret":"s","claim":{{"epoch":1,"zone":"{owner}"}},"gates":{{}}}}"#)
            });
            let (definition, zone) =
                (r#"{"name":"shop","run":["/bin/shop"]}"#, zone.unwrap_or_default());
            serde_json::from_str(&format!(r#"{{"definition":{definition},"build":7{zone}}}"#))
                .unwrap()
        };
        let (plain, primary, standby) = (app(None), app(Some(1)), app(Some(2)));
        assert_eq!(admit_app(&plain, None, false, false), Ok(Afterwards::Start));
        assert_eq!(admit_app(&plain, Some(&plain), false, false), Err(Refusal::NeedsConsent));
        assert_eq!(admit_app(&primary, None, true, false), Ok(Afterwards::AwaitZones));
        assert_eq!(admit_app(&primary, Some(&standby), true, false), Err(Refusal::OtherZone));
    }
}
