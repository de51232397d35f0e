//! The options `--tag` and `--meta`.

use clap::Args;
use quorate_core::apps::service::catalog::Filter;
use quorate_core::apps::values::Name;

use crate::protocol::Failure;

/// The tags and metadata of a service instance, to register or to filter by.
#[derive(Args, Clone, Debug)]
pub(super) struct InstanceLabels {
    /// A tag that the instance has (repeatable)
    #[arg(long = "tag", value_name = "TAG")]
    pub(super) tags: Vec<String>,
    /// A metadata pair that the instance has (repeatable)
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    pub(super) meta: Vec<(String, String)>,
}

impl InstanceLabels {
    /// Returns the filter for the instances that have these labels.
    pub(super) fn filter(self, service: Option<Name>, is_well: bool) -> Filter {
        Filter { service, tags: self.tags, meta: self.meta, is_well }
    }
}

fn pair(text: &str) -> Result<(String, String), Failure> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let pair = pair.map(|(name, value)| (name.to_owned(), value.to_owned()));
    pair.ok_or_else(|| Failure::usage("expected NAME=VALUE, such as `version=7`"))
}
