//! What gives access to a bucket, in a form that one machine can pass to others.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::Error;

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

impl Credentials {
    /// Reads them from this process's environment and AWS profile.
    ///
    /// # Errors
    ///
    /// Fails if there are none, or if they expire or depend on this machine.
    pub fn from_environment() -> Result<Credentials, Error> {
        #[cfg(feature = "s3")]
        return crate::bucket::capture();
        #[cfg(not(feature = "s3"))]
        Err(Error::Usage("this build has no S3 support: build with the feature `s3`".into()))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}
