//! What gives access to a bucket, in a form that one machine can pass to others.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The keys, region and endpoint of a bucket. They replace the `AWS_` variables and profiles.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BucketCredentials")]
pub struct Credentials {
    /// By the names of the variables, in lower case.
    pub(crate) settings: BTreeMap<String, String>,
    /// The only certificate authorities to trust, in PEM format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) authorities: Option<String>,
}

#[cfg(not(feature = "s3"))]
impl Credentials {
    /// Stands in for the function that reads them from the environment.
    ///
    /// # Errors
    ///
    /// Always fails in this build.
    pub fn from_environment() -> Result<Credentials, crate::error::Error> {
        Err(crate::error::Error::Usage(
            "this build has no S3 support: build with the feature `s3`".into(),
        ))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}
