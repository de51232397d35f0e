//! Reads OpenTelemetry's environment variables. The SDK would silently replace an invalid value
//! with a default, which for the sampler means tracing every request.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use opentelemetry_sdk::trace::Sampler;
use percent_encoding::percent_decode_str;
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};

const DEFAULT_ENDPOINT: &str = "http://localhost:4318";
/// Default and maximum number of spans that wait for the collector. Further spans are dropped.
const DEFAULT_QUEUE_SPANS: u64 = 2_048;
const MAX_QUEUE_SPANS: u64 = 1 << 18;
const DEFAULT_BATCH_SPANS: u64 = 512;
const DEFAULT_DELAY_MS: u64 = 5_000;
const DEFAULT_TIMEOUT_MS: u64 = 10_000;
const MAX_DURATION_MS: u64 = 3_600_000;

/// The validated configuration of an [`Exporter`](crate::Exporter).
pub struct Config {
    pub(crate) endpoint: Url,
    pub(crate) timeout: Duration,
    /// The exporter reads these too, but takes an empty variable for traces for one that is set.
    pub(crate) headers: HeaderMap,
    /// The file of the certificate authorities that are trusted instead of the system's.
    pub(crate) certificate: Option<PathBuf>,
    /// The files of the client's certificate and key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    /// Whether a client's sampling decision takes precedence over `sampler`.
    pub(crate) follows_parent: bool,
    pub(crate) sampler: Sampler,
    pub(crate) resource: Vec<(String, String)>,
    pub(crate) queue_spans: usize,
    pub(crate) batch_spans: usize,
    pub(crate) delay: Duration,
}

impl Config {
    /// Reads the environment. Returns `None` if it does not ask for traces.
    ///
    /// # Errors
    ///
    /// Names the variable that is invalid or unsupported, without any secret that it contains.
    pub fn from_env() -> Result<Option<Config>, String> {
        Variables(&|name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()))
            .config()
            .map_err(|error| error.to_string())
    }

    /// Returns the endpoint without the parts that may hold credentials.
    pub(crate) fn public_endpoint(&self) -> String {
        format!("{}{}", self.endpoint.origin().ascii_serialization(), self.endpoint.path())
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("endpoint", &self.public_endpoint()).finish_non_exhaustive()
    }
}

/// A variable that is invalid or unsupported. Values that may have a secret are not quoted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("{0}, but must be `{choices}`", choices = .1.join("` or `"))]
    Choice(Variable, &'static [&'static str]),
    #[error("{0}, but must be `http/protobuf`, which collectors usually serve on port 4318")]
    Protocol(Variable),
    #[error(
        "{0}, but must be `always_on`, `always_off` or `traceidratio`, optionally after \
         `parentbased_`"
    )]
    Sampler(Variable),
    #[error("{0}, but must be from 0 to 1")]
    Ratio(Variable),
    #[error("{0}, but must be an integer from 1 to {1}")]
    Integer(Variable, u64),
    #[error("{0} must be a list such as `name=value,other=a%20b`")]
    List(String),
    #[error("{0} must be a URL such as {DEFAULT_ENDPOINT}")]
    Url(String),
    #[error("{0} needs a key")]
    NoKey(String),
    #[error("{0} needs a certificate")]
    NoCertificate(String),
}

/// A variable that is set and not empty.
#[derive(Debug)]
pub(crate) struct Variable {
    name: String,
    value: String,
}

impl fmt::Display for Variable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is `{}`", self.name, self.value)
    }
}

impl Variable {
    /// Returns the value in lower case, if it is one of `choices`.
    fn one_of(self, choices: &'static [&'static str]) -> Result<String, ConfigError> {
        let value = Some(self.value.to_lowercase()).filter(|value| choices.contains(&&**value));
        value.ok_or(ConfigError::Choice(self, choices))
    }

    /// Parses a list of `key=value` pairs with percent-encoded values.
    fn pairs(&self) -> Option<Vec<(String, String)>> {
        let pair = |item: &str| {
            let (key, value) = item.split_once('=').filter(|(key, _)| !key.trim().is_empty())?;
            let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
            Some((key.trim().to_owned(), value.into_owned()))
        };
        self.value.split(',').filter(|item| !item.trim().is_empty()).map(pair).collect()
    }
}

struct Variables<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Variables<'_> {
    fn get(&self, name: &str) -> Option<Variable> {
        let value = self.0(name)?.trim().to_owned();
        (!value.is_empty()).then(|| Variable { name: name.to_owned(), value })
    }

    /// Returns an option of the OTLP exporter. The variable for traces overrides the general one.
    fn otlp(&self, option: &str) -> Option<Variable> {
        self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}"))
            .or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{option}")))
    }

    fn is_on(&self) -> Result<bool, ConfigError> {
        let exporter = self.get("OTEL_TRACES_EXPORTER");
        if exporter.is_none() && self.otlp("ENDPOINT").is_none() {
            return Ok(false);
        }
        if let Some(disabled) = self.get("OTEL_SDK_DISABLED")
            && disabled.one_of(&["true", "false"])? == "true"
        {
            return Ok(false);
        }
        exporter.map_or(Ok(true), |exporter| Ok(exporter.one_of(&["otlp", "none"])? == "otlp"))
    }

    fn config(&self) -> Result<Option<Config>, ConfigError> {
        if !self.is_on()? {
            return Ok(None);
        }
        self.check_transport()?;
        let (follows_parent, sampler) = self.sampler()?;
        let mut resource = match self.get("OTEL_RESOURCE_ATTRIBUTES") {
            Some(list) => list.pairs().ok_or(ConfigError::List(list.name))?,
            None => Vec::new(),
        };
        resource.extend(self.get("OTEL_SERVICE_NAME").map(|it| ("service.name".into(), it.value)));
        let identity = match (self.otlp("CLIENT_CERTIFICATE"), self.otlp("CLIENT_KEY")) {
            (Some(certificate), Some(key)) => Some((certificate.value.into(), key.value.into())),
            (Some(certificate), None) => return Err(ConfigError::NoKey(certificate.name)),
            (None, Some(key)) => return Err(ConfigError::NoCertificate(key.name)),
            (None, None) => None,
        };
        let spans = |name, default| number(self.get(name), default, MAX_QUEUE_SPANS);
        let time = |it, default| number(it, default, MAX_DURATION_MS).map(Duration::from_millis);
        Ok(Some(Config {
            endpoint: self.endpoint()?,
            headers: self.headers()?,
            timeout: time(self.otlp("TIMEOUT"), DEFAULT_TIMEOUT_MS)?,
            certificate: self.otlp("CERTIFICATE").map(|path| path.value.into()),
            identity,
            follows_parent,
            sampler,
            resource,
            queue_spans: spans("OTEL_BSP_MAX_QUEUE_SIZE", DEFAULT_QUEUE_SPANS)? as usize,
            batch_spans: spans("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", DEFAULT_BATCH_SPANS)? as usize,
            delay: time(self.get("OTEL_BSP_SCHEDULE_DELAY"), DEFAULT_DELAY_MS)?,
        }))
    }

    /// Checks the variables that the OTLP exporter reads by itself.
    fn check_transport(&self) -> Result<(), ConfigError> {
        if let Some(protocol) = self.otlp("PROTOCOL")
            && protocol.value.to_lowercase() != "http/protobuf"
        {
            return Err(ConfigError::Protocol(protocol));
        }
        self.otlp("COMPRESSION").map(|it| it.one_of(&["gzip", "none"])).transpose()?;
        Ok(())
    }

    fn headers(&self) -> Result<HeaderMap, ConfigError> {
        let Some(list) = self.otlp("HEADERS") else { return Ok(HeaderMap::new()) };
        let header = |(name, value): (String, String)| {
            let mut value = value.parse::<HeaderValue>().ok()?;
            value.set_sensitive(true);
            Some((name.parse::<HeaderName>().ok()?, value))
        };
        let headers = list.pairs().and_then(|pairs| pairs.into_iter().map(header).collect());
        headers.ok_or(ConfigError::List(list.name))
    }

    fn endpoint(&self) -> Result<Url, ConfigError> {
        let default = || Variable { name: String::new(), value: DEFAULT_ENDPOINT.to_owned() };
        let Variable { name, value } = self.otlp("ENDPOINT").unwrap_or_else(default);
        let url = Url::parse(&value).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let mut url = url.ok_or_else(|| ConfigError::Url(name.clone()))?;
        if name != "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT" {
            url.set_path(&format!("{}/v1/traces", url.path().trim_end_matches('/')));
        }
        Ok(url)
    }

    fn sampler(&self) -> Result<(bool, Sampler), ConfigError> {
        let Some(variable) = self.get("OTEL_TRACES_SAMPLER") else {
            return Ok((true, Sampler::AlwaysOn));
        };
        let name = variable.value.to_lowercase();
        let root = name.strip_prefix("parentbased_");
        let sampler = match (root.unwrap_or(&name), self.get("OTEL_TRACES_SAMPLER_ARG")) {
            ("always_on", _) | ("traceidratio", None) => Sampler::AlwaysOn,
            ("always_off", _) => Sampler::AlwaysOff,
            ("traceidratio", Some(argument)) => {
                let ratio = argument.value.parse().ok().filter(|it| (0.0..=1.0).contains(it));
                Sampler::TraceIdRatioBased(ratio.ok_or(ConfigError::Ratio(argument))?)
            }
            _ => return Err(ConfigError::Sampler(variable)),
        };
        Ok((root.is_some(), sampler))
    }
}

fn number(variable: Option<Variable>, default: u64, max: u64) -> Result<u64, ConfigError> {
    let Some(variable) = variable else { return Ok(default) };
    let number = variable.value.parse().ok().filter(|number| (1..=max).contains(number));
    number.ok_or(ConfigError::Integer(variable, max))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://user:pw@otel/a/?key=k");

    pub(crate) fn read(variables: &[(&str, &str)]) -> Result<Option<Config>, ConfigError> {
        let get = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
        Variables(&get).config()
    }

    fn endpoint(variables: &[(&str, &str)]) -> Option<String> {
        read(variables).unwrap().map(|config| config.public_endpoint())
    }

    #[test]
    fn tracing_is_off_unless_it_is_requested() {
        assert_eq!(endpoint(&[("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")]), None);
        assert_eq!(endpoint(&[(ENDPOINT.0, "")]), None);
        assert_eq!(endpoint(&[ENDPOINT, ("OTEL_SDK_DISABLED", "TRUE")]), None);
        assert_eq!(endpoint(&[ENDPOINT, ("OTEL_TRACES_EXPORTER", "none")]), None);
    }

    #[test]
    fn only_the_general_endpoint_gets_a_path() {
        assert_eq!(endpoint(&[ENDPOINT]).unwrap(), "https://otel/a/v1/traces");
        let own = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://otel:1/spans");
        assert_eq!(endpoint(&[ENDPOINT, own]).unwrap(), own.1);
        let default = endpoint(&[("OTEL_TRACES_EXPORTER", "otlp")]);
        assert_eq!(default.unwrap(), "http://localhost:4318/v1/traces");
    }

    #[test]
    fn an_error_names_the_variable_and_no_secret() {
        for wrong in [
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "user:secret@otel:4318"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "Authorization: secret"),
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "key=secret%0A"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "zstd"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", "key.pem"),
            ("OTEL_TRACES_EXPORTER", "zipkin"),
            ("OTEL_TRACES_SAMPLER", "xray"),
            ("OTEL_TRACES_SAMPLER_ARG", "1.5"),
            ("OTEL_TRACES_SAMPLER_ARG", "NaN"),
            ("OTEL_RESOURCE_ATTRIBUTES", "zone"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "0"),
            ("OTEL_SDK_DISABLED", "1"),
        ] {
            let error = read(&[wrong, ENDPOINT, ("OTEL_TRACES_SAMPLER", "traceidratio")])
                .unwrap_err()
                .to_string();
            assert!(error.starts_with(wrong.0) && !error.contains("secret"), "{error}");
        }
    }
}
