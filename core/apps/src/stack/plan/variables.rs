//! A stack's variables, which stay in the cluster.
//!
//! They are merged like its files. A value that a checkout has not changed since its last deploy is left alone,
//! so an outdated `.env` does not undo `quorate env set` or a colleague's deploy.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Question, Topic};

/// Stands for the environment of the commands among the files.
pub const ENVIRONMENT: &str = "";
/// Stands for all checkouts, if a file is as their repository has it.
pub const REPOSITORY: &str = "repository";
/// Number of checkouts whose values are remembered for each file.
const MAX_CHECKOUTS: usize = 4;

/// Values by their names.
pub type Values = BTreeMap<String, String>;

/// The variables, by the files that they came from. They include passwords.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_debug_implementations, reason = "it has passwords")]
pub struct Variables {
    /// The current values.
    pub files: BTreeMap<String, Values>,
    /// What each checkout last had in a file, the latest checkout first.
    offered: BTreeMap<String, Vec<(String, Values)>>,
}

/// Whose values count if a new checkout's differ from the cluster's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The stored ones.
    Cluster,
    /// The file's.
    Checkout,
}

impl Variables {
    /// Merges the values that a checkout has in a file, and returns the names of those that change.
    ///
    /// # Errors
    ///
    /// Fails if the checkout is new and has other values, which may be a developer's, unless a `side` is chosen.
    pub fn merge(
        &mut self,
        file: &str,
        checkout: &str,
        offered: Values,
        side: Option<Side>,
    ) -> Result<Vec<String>, Question> {
        let known = self.offered.entry(file.into()).or_default();
        let last = known.iter().position(|(it, _)| it == checkout);
        let stored = self.files.entry(file.into()).or_default();
        let is_first = known.is_empty() && stored.is_empty();
        let differing = offered.iter().filter(|(name, it)| stored.get(*name) != Some(it));
        let mut changed: BTreeSet<&String> = differing.map(|(name, _)| name).collect();

        let base = last.map(|at| known[at].1.clone());
        if let Some(base) = &base {
            changed.retain(|name| {
                side == Some(Side::Checkout) || base.get(*name) != offered.get(*name)
            });
            changed.extend(base.keys().filter(|name| !offered.contains_key(*name)));
        } else if !changed.is_empty() && !is_first && side.is_none() {
            let names = changed.iter().map(|it| it.as_str()).collect::<Vec<_>>().join(", ");
            return Err(Question::new(Topic::OtherValues, vec![file.into()], names));
        }

        let changed = changed.into_iter().filter(|_| side != Some(Side::Cluster));
        let changed: Vec<String> = changed.cloned().collect();
        for name in &changed {
            match offered.get(name) {
                Some(value) => stored.insert(name.clone(), value.clone()),
                None => stored.remove(name),
            };
        }

        match last {
            Some(at) => known[at].1 = offered,
            None => known.insert(0, (checkout.into(), offered)),
        }
        known.truncate(MAX_CHECKOUTS);
        Ok(changed)
    }

    /// Lets a checkout that has edited the repository's file begin with the values that the repository had.
    pub fn branch_off(&mut self, file: &str, checkout: &str) {
        let Some(known) = self.offered.get_mut(file) else { return };
        let shared = known.iter().find(|(it, _)| it == REPOSITORY).map(|(_, it)| it.clone());
        if let Some(values) = shared.filter(|_| known.iter().all(|(it, _)| it != checkout)) {
            known.insert(0, (checkout.into(), values));
        }
    }

    /// Forgets the files that the project no longer uses.
    pub fn retain(&mut self, is_used: impl Fn(&str) -> bool) {
        self.files
            .retain(|file, values| is_used(file) || file == ENVIRONMENT && !values.is_empty());
        self.offered.retain(|file, _| is_used(file));
    }

    /// Returns the values of these files. Those of later ones count.
    pub fn of<'a>(&self, files: impl IntoIterator<Item = &'a str>) -> Values {
        let all = files.into_iter().filter_map(|it| self.files.get(it)).flatten();
        all.map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}
