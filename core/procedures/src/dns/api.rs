//! Requests to a provider's JSON API.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::de::DeserializeOwned;
use serde_json::Value as Json;

/// Maximum number of pages of one listing.
pub(super) const MAX_PAGES: u64 = 100;

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Response {
    /// Its status.
    pub status: u16,
    /// Its body.
    pub body: Vec<u8>,
}

/// An HTTP client that has the API's address and token.
pub trait Api {
    /// Sends a POST with `body`, or a GET without one. The error says why there is no response.
    async fn send(&self, path: &str, body: Option<String>) -> Result<Response, String>;
    /// Waits for this many milliseconds.
    async fn sleep(&self, ms: u64);
}

/// Why a provider has not carried out a plan.
#[derive(Clone, Debug)]
pub enum ProviderError {
    /// There is no response, for this reason.
    Unanswered(String),
    /// The response is an error.
    Refused {
        /// The HTTP status.
        status: u16,
        /// The provider's code for it.
        code: String,
        /// The provider's explanation.
        message: String,
    },
    /// The response is not what the API's reference describes.
    Malformed,
    /// A listing has too many pages.
    TooLong,
    /// The account is not as it must be. The text has the remedy.
    Unsuitable(String),
}

impl fmt::Display for ProviderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ProviderError::Unanswered(why) | ProviderError::Unsuitable(why) => f.write_str(why),
            ProviderError::Refused { status, message, .. } => {
                write!(f, "it has answered {status}")?;
                if !message.is_empty() {
                    write!(f, " ({message})")?;
                }
                if matches!(status, 401 | 403) {
                    f.write_str(", so the token is wrong or lacks a permission")?;
                }
                Ok(())
            }
            ProviderError::Malformed => f.write_str("its answer is not that of its API"),
            ProviderError::TooLong => write!(f, "it lists more than {MAX_PAGES} pages"),
        }
    }
}

/// Makes a request. `error_at` is the JSON pointer to the `code` and the `message` of an error.
pub(super) async fn call<T: DeserializeOwned>(
    api: &impl Api,
    path: &str,
    body: Option<Json>,
    error_at: &str,
) -> Result<T, ProviderError> {
    let response = api.send(path, body.map(|it| it.to_string())).await;
    let Response { status, body } = response.map_err(ProviderError::Unanswered)?;
    let json: Json = serde_json::from_slice(&body).unwrap_or_default();
    let error = json.pointer(error_at).unwrap_or(&Json::Null);
    if (200..300).contains(&status) && error.is_null() {
        return serde_json::from_value(json).map_err(|_| ProviderError::Malformed);
    }

    let text = |field: &str| error[field].as_str().unwrap_or_default().to_string();
    Err(ProviderError::Refused { status, code: text("code"), message: text("message") })
}
