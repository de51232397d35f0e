//! The documents about an application's requests through the ingress.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An application's requests in the last ten minutes, summed over every ingress.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TrafficDoc {
    /// The time that each sample covers, in milliseconds.
    pub interval_ms: u64,
    /// The samples, oldest first.
    pub samples: Vec<TrafficSampleDoc>,
    /// The same numbers for all of them together.
    pub total: TrafficSampleDoc,
    /// Why the requests of some nodes are not included.
    pub problems: Vec<String>,
}

/// The responses in one interval. Latency is the time until a response begins, estimated from a histogram.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TrafficSampleDoc {
    /// The end of the interval, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Their number.
    pub requests: u64,
    /// The number with a status of 4xx.
    pub client_errors: u64,
    /// The number with a status of 5xx.
    pub server_errors: u64,
    /// The median latency, in microseconds.
    pub p50_us: Option<u64>,
    /// The 95th percentile of the latency.
    pub p95_us: Option<u64>,
    /// The 99th percentile of the latency.
    pub p99_us: Option<u64>,
}

/// An entry of the access log. It has no query, cookie or other credential.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AccessDoc {
    /// When the response ended, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The number of the request among all of its ingress, since that node started.
    pub sequence: u64,
    /// The client's address, as the program gets it in `X-Real-IP`.
    pub client: String,
    pub method: String,
    /// `http` or `https`.
    pub scheme: String,
    pub host: String,
    /// The path as the client sent it, without the query.
    pub path: String,
    /// The version of HTTP, such as `HTTP/1.1`.
    pub protocol: String,
    /// The response's status, or 499 if the client has left before it.
    pub status: u16,
    /// The size of the response's body, as far as it was sent.
    pub bytes: u64,
    /// The time until the response ended, in microseconds.
    pub duration_us: u64,
    /// The `Referer` header, without its query and its user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub referer: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_agent: Option<String>,
    /// The beginning of the ID of the node whose instance has answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The status of a gRPC call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc_status: Option<u8>,
    /// Why the program's response is missing or incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
