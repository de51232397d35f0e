//! Converts the definitions that earlier releases have stored, whenever one is deserialized.
//!
//! In a cluster of one node, 0.3.0 lowered the `copies` of a stack and marked it with an option. A
//! definition now keeps its number, and the in-sync set has the [limit](crate::data::copies).

use super::Definition;
use super::replication_defaults::two;

/// The option with which 0.3.0 marked a stack whose `copies` it had lowered for a cluster of one node.
const LOWERED: &str = "single_copy";

impl Definition {
    /// Gives a stack that 0.3.0 has lowered its default `copies` back. Deserialization does this.
    pub(super) fn migrate_copies(&mut self) {
        if self.stack.as_mut().is_some_and(|it| it.options.remove(LOWERED).is_some()) {
            self.volume.values_mut().for_each(|it| it.copies = it.copies.max(two()));
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    #[test]
    fn only_a_stack_that_was_lowered_gets_its_default_back() {
        let copies = |options: &str| {
            let stack = format!(r#"{{"project":"P","services":{{}},"options":{{{options}}}}}"#);
            let volume = r#"{"stack":{"path":"/stack","copies":1}}"#;
            let text = format!(r#"{{"name":"wiki","stack":{stack},"volume":{volume}}}"#);
            let definition: Definition = serde_json::from_str(&text).unwrap();
            assert!(definition.stack.unwrap().options.is_empty());
            definition.database.values().map(|it| it.copies).max()
        };
        assert_eq!([copies(r#""single_copy":["true"]"#), copies("")], [Some(2), Some(1)]);
    }
}
