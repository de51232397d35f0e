//! Keeps an application away from the nodes on which its commits could not wait for the replicas.

use alloc::format;

use crate::definition::Definition;
use crate::record::View;
use crate::values::ValidationError;

/// The prefix of a node feature whose remainder is the reason why that node has no commit gate.
pub const UNSUPPORTED: &str = "no-commit-gate: ";

impl View {
    /// Returns whether 0.3.0 has accepted `definition`. It only warned of data that it could not replicate,
    /// and such a version keeps running until it is replaced.
    #[must_use]
    pub fn predates_refusals(&self, definition: &Definition) -> bool {
        self.deploys(&definition.name).any(|it| !it.is_strict && it.definition == *definition)
    }

    /// Returns why `node` cannot run `definition` behind a commit gate, if that is required.
    pub(crate) fn gate_obstacle(
        &self,
        node: quorate_machine::NodeId,
        definition: &Definition,
    ) -> Option<&str> {
        let why = self.feature(node, UNSUPPORTED)?.strip_prefix(UNSUPPORTED)?;
        // A unit or a container is not in the node's sandbox, and does not start without a gate of its own.
        let must_wait = !definition.run.is_empty()
            && definition.own_databases().next().is_some()
            && definition.max_lag.is_none()
            && !self.predates_refusals(definition);
        (must_wait || !definition.files.is_empty()).then_some(why)
    }
}

/// Refuses a definition that no running node could put behind a commit gate.
pub(crate) fn check(view: &View, definition: &Definition) -> Result<(), ValidationError> {
    let mut obstacles = view.running_nodes().map(|node| view.gate_obstacle(node, definition));
    let Some(why) = obstacles.next().flatten().filter(|_| obstacles.all(|it| it.is_some())) else {
        return Ok(());
    };
    let way_out = match definition.files.is_empty() {
        true => "keep the database in a `volume`, or set `max_lag` to accept that",
        false => "use a `volume` instead of `files`",
    };
    Err(ValidationError(format!(
        "no node can have the commit gate ({why}), so a failover would lose acknowledged writes: allow \
         the nodes to use `seccomp`, {way_out}"
    )))
}

#[cfg(test)]
mod tests {
    use quorate_machine::NodeId;

    use super::*;
    use crate::deploy::eligible_nodes;
    use crate::record::{deploy, encode, features_key};

    const DATABASE: &str = r#""run":["/bin/till"],"database":{"sales":{"path":"s.db"}}"#;

    fn till(settings: &str) -> Definition {
        serde_json::from_str(&format!(r#"{{"name":"till",{settings}}}"#)).unwrap()
    }

    fn cluster(has_gate: [bool; 2]) -> View {
        let mut view = View::default();
        for (number, has_gate) in (0..).zip(has_gate) {
            let feature = if has_gate { "other".into() } else { format!("{UNSUPPORTED}denied") };
            view.take(features_key(NodeId([number; 32])).as_bytes(), Some(&encode(&[feature])));
        }
        view
    }

    #[test]
    fn only_max_lag_admits_a_node_without_the_gate() {
        let lagging = till(&format!(r#"{DATABASE},"max_lag":"2s""#));
        let files = till(&format!(r#"{DATABASE},"max_lag":"2s","files":["receipts"]"#));
        let (none, one) = (cluster([false, false]), cluster([false, true]));
        assert!(check(&none, &till(DATABASE)).unwrap_err().0.contains("max_lag"));
        assert!(check(&none, &files).unwrap_err().0.contains("instead of `files`"));
        assert_eq!((check(&none, &lagging), check(&one, &till(DATABASE))), (Ok(()), Ok(())));
        assert_eq!(eligible_nodes(one.clone(), &till(DATABASE)), [NodeId([1; 32])]);
        assert_eq!(eligible_nodes(one, &lagging).len(), 2);
    }

    #[test]
    fn a_version_of_the_last_release_keeps_running() {
        let (mut view, old) = (cluster([false, false]), till(DATABASE));
        let record = format!(
            r#"{{"number":1,"kind":"deploy","replaces":0,"requested_ms":1,"phase":"ready",
                "definition":{{"name":"till",{DATABASE}}}}}"#
        );
        view.take(deploy::key(&old.name, 1).as_bytes(), Some(record.as_bytes()));
        assert_eq!(eligible_nodes(view.clone(), &old).len(), 2);
        assert!(check(&view, &till(&format!(r#"{DATABASE},"ttl":"9s""#))).is_err());
    }
}
