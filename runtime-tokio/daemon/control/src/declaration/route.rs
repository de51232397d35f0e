//! The HTTP routes of an operation: their permissions, their parameters and their OpenAPI documentation.
//!
//! Nothing here depends on a server. The comments on request bodies are their descriptions in OpenAPI.

use std::convert::Infallible;
use std::fmt::Display;
use std::str::FromStr;

use bytes::Bytes;
pub use quorate_access::Permission;
use schemars::{JsonSchema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::operation::Operation;
use super::request::Request;
use crate::protocol::{Failure, ReplyType};

pub const JSON: &str = "application/json";
pub const BYTES: &str = "application/octet-stream";
pub const EVENTS: &str = "text/event-stream";

/// Parameters, headers or statuses, each with its description.
pub type Described = &'static [(&'static str, &'static str)];

/// Derives the schema of a request or a response.
pub type Derive = fn(&mut SchemaGenerator) -> Value;

pub fn of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    generator.subschema_for::<T>().to_value()
}

/// Returns the schema of any one of these replies.
pub fn replies_of<R: ReplyType>(generator: &mut SchemaGenerator) -> Value {
    any_of(&R::schemas(generator))
}

fn any_of(schemas: &[Value]) -> Value {
    match schemas {
        [] => json!({ "type": "object" }),
        [only] => only.clone(),
        several => json!({ "anyOf": several }),
    }
}

/// One method on one path. `H` is the type of the HTTP package's own handlers.
#[derive(Clone, Copy, Debug)]
pub struct Route<H = Infallible> {
    pub method: &'static str,
    pub path: &'static str,
    pub id: &'static str,
    pub needs: Permission,
    /// A one-sentence summary for the OpenAPI document.
    pub summary: &'static str,
    /// A second path that has no key in it, and the query parameters that name the key there.
    pub by_query: Option<(&'static str, Described)>,
    /// The other query parameters.
    pub query: Described,
    /// The schema of an object whose fields are further query parameters, unless the path has them.
    pub arguments: Option<Derive>,
    pub headers: Described,
    /// The statuses other than 200 with which it does not fail.
    pub statuses: Described,
    /// Whether the request body is raw bytes.
    pub takes_bytes: bool,
    /// An example request body, if the body is JSON.
    pub example: Option<&'static str>,
    /// The media type of the response.
    pub gives: &'static str,
    pub action: Action<H>,
    /// The schema of its JSON body.
    pub request: Option<Derive>,
    /// The schema of its JSON response. For a list of replies it is that of one.
    pub response: Option<Derive>,
    /// The commands that do the same, other than those of its own operation.
    pub cli: &'static [&'static str],
    /// Whether clients repeat it as a matter of course, so that it gets no audit line.
    pub is_routine: bool,
}

/// What serves a route.
#[derive(Clone, Copy, Debug)]
pub enum Action<H> {
    /// The route sends this control request.
    Command(Build, Response),
    Handler(H),
}

impl Route {
    /// Returns the same route, for a table that also has routes with handlers.
    #[must_use]
    pub fn among_handlers<H>(self) -> Route<H> {
        let Action::Command(build, response) = self.action;
        Route {
            action: Action::Command(build, response),
            method: self.method,
            path: self.path,
            id: self.id,
            needs: self.needs,
            summary: self.summary,
            by_query: self.by_query,
            query: self.query,
            arguments: self.arguments,
            headers: self.headers,
            statuses: self.statuses,
            takes_bytes: self.takes_bytes,
            example: self.example,
            gives: self.gives,
            request: self.request,
            response: self.response,
            cli: self.cli,
            is_routine: self.is_routine,
        }
    }
}

/// The start of a row. It becomes an [`Route`] only once it has an [`Action`].
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    method: &'static str,
    path: &'static str,
    id: &'static str,
    needs: Permission,
    summary: &'static str,
}

pub const fn on(
    method: &'static str,
    path: &'static str,
    id: &'static str,
    needs: Permission,
) -> Endpoint {
    Endpoint { method, path, id, needs, summary: "" }
}

pub const fn get(path: &'static str, id: &'static str, needs: Permission) -> Endpoint {
    on("GET", path, id, needs)
}

pub const fn put(path: &'static str, id: &'static str, needs: Permission) -> Endpoint {
    on("PUT", path, id, needs)
}

pub const fn post(path: &'static str, id: &'static str, needs: Permission) -> Endpoint {
    on("POST", path, id, needs)
}

pub const fn delete(path: &'static str, id: &'static str, needs: Permission) -> Endpoint {
    on("DELETE", path, id, needs)
}

impl Endpoint {
    pub const fn summary(self, summary: &'static str) -> Endpoint {
        Endpoint { summary, ..self }
    }

    /// Sends the operation whose arguments are the parameters in the path and the query. Those in the query get
    /// their descriptions from its fields.
    pub const fn derived<O: Operation + JsonSchema>(self) -> Route {
        let route = self.sends(|input| Ok(input.parameters::<O>()?.into()));
        Route { arguments: Some(|generator| O::json_schema(generator).to_value()), ..route }
    }

    /// Sends a control request, and returns one document. See [`Response`] for the other forms.
    pub const fn sends<H: Copy>(self, build: Build) -> Route<H> {
        self.served_by(Action::Command(build, Response::One))
    }

    pub const fn lists<H: Copy>(self, build: Build) -> Route<H> {
        self.served_by(Action::Command(build, Response::List))
    }

    pub const fn lists_in<H: Copy>(self, field: &'static str, build: Build) -> Route<H> {
        self.served_by(Action::Command(build, Response::Field(field)))
    }

    pub const fn streams<H: Copy>(self, build: Build) -> Route<H> {
        self.served_by(Action::Command(build, Response::Stream)).gives(EVENTS)
    }

    pub const fn downloads<H: Copy>(self, build: Build) -> Route<H> {
        self.served_by(Action::Command(build, Response::Bytes)).gives(BYTES)
    }

    /// Leaves the request to a handler of the HTTP package.
    pub const fn handler<T>(self, handler: fn() -> T) -> Route<fn() -> T> {
        self.served_by(Action::Handler(handler))
    }

    const fn served_by<H: Copy>(self, action: Action<H>) -> Route<H> {
        let Endpoint { method, path, id, needs, summary } = self;
        assert!(!summary.is_empty(), "an operation needs a summary");
        Route {
            method,
            path,
            id,
            needs,
            summary,
            by_query: None,
            query: &[],
            arguments: None,
            headers: &[],
            statuses: &[],
            takes_bytes: false,
            example: None,
            gives: JSON,
            action,
            request: None,
            response: None,
            cli: &[],
            is_routine: false,
        }
    }
}

impl<H: Copy> Route<H> {
    pub fn command(&self) -> Option<(Build, Response)> {
        match self.action {
            Action::Command(build, replies) => Some((build, replies)),
            Action::Handler(_) => None,
        }
    }

    /// Changes the form of the response of a [derived](Endpoint::derived) route.
    pub const fn responds(self, response: Response) -> Route<H> {
        let Action::Command(build, _) = self.action else { panic!("a handler responds by itself") };
        let gives = match response {
            Response::Stream => EVENTS,
            Response::Bytes => BYTES,
            Response::One | Response::List | Response::Field(_) => JSON,
        };
        Route { action: Action::Command(build, response), gives, ..self }
    }

    pub const fn by_query(self, path: &'static str, names: Described) -> Route<H> {
        Route { by_query: Some((path, names)), ..self }
    }

    pub const fn query(self, query: Described) -> Route<H> {
        Route { query, ..self }
    }

    pub const fn headers(self, headers: Described) -> Route<H> {
        Route { headers, ..self }
    }

    pub const fn statuses(self, statuses: Described) -> Route<H> {
        Route { statuses, ..self }
    }

    pub const fn gives(self, gives: &'static str) -> Route<H> {
        Route { gives, ..self }
    }

    /// Adds the parameter that confirms a destructive command.
    pub const fn confirmed(self) -> Route<H> {
        self.query(&[("yes", "`true` confirms it; otherwise nothing is changed")])
    }

    pub const fn takes_bytes(self) -> Route<H> {
        Route { takes_bytes: true, ..self }
    }

    pub const fn example(self, body: &'static str) -> Route<H> {
        Route { example: Some(body), ..self }
    }

    pub const fn accepts(self, request: Derive) -> Route<H> {
        Route { request: Some(request), ..self }
    }

    pub const fn returns(self, response: Derive) -> Route<H> {
        Route { response: Some(response), ..self }
    }

    pub const fn cli(self, cli: &'static [&'static str]) -> Route<H> {
        Route { cli, ..self }
    }

    pub const fn routine(self) -> Route<H> {
        Route { is_routine: true, ..self }
    }
}

/// How the replies to a control request become a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response {
    /// The last reply, or an empty object.
    One,
    /// An array of all replies.
    List,
    /// An object that has such an array in this field.
    Field(&'static str),
    /// Server-sent events.
    Stream,
    /// The bytes of all pieces.
    Bytes,
}

/// Converts an HTTP request into a control request.
pub type Build = fn(Input) -> Result<Request, Failure>;

/// The parts of an HTTP request from which a control request is built.
#[derive(Debug)]
pub struct Input {
    /// The name of the path's only parameter, if it has one.
    pub segment_name: Option<String>,
    /// That parameter, or empty.
    pub segment: String,
    pub query: String,
    pub body: Bytes,
    /// Whether the caller has confirmed a destructive request.
    pub yes: bool,
}

impl Input {
    /// Parses the path's parameter.
    pub fn segment<T: FromStr<Err: Display>>(&self) -> Result<T, Failure> {
        self.segment.parse().map_err(|error: T::Err| Failure::usage(error.to_string()))
    }

    /// Parses the body. An empty one counts as `{}`.
    pub fn body<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        parse_body(if self.body.is_empty() { b"{}" } else { &self.body })
    }

    /// Parses the query.
    pub fn query<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        parse_query(&self.query)
    }

    /// Parses the path's parameter and the query together.
    fn parameters<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        parse_query(&self.joined_parameters())
    }

    fn joined_parameters(&self) -> String {
        let query = form_urlencoded::parse(self.query.as_bytes()).filter(|(name, _)| name != "yes");
        form_urlencoded::Serializer::new(String::new())
            .extend_pairs(self.segment_name.iter().map(|name| (name, &self.segment)))
            .extend_pairs(query)
            .finish()
    }
}

fn parse_query<T: DeserializeOwned>(query: &str) -> Result<T, Failure> {
    let parameters = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
    serde_path_to_error::deserialize(parameters)
        .map_err(|error| Failure::usage(format!("invalid parameter: {error}")))
}

/// Parses a request body in JSON.
pub fn parse_body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    // Serde would also fill a struct from an array, and Windows editors add a byte order mark.
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    if bytes.trim_ascii_start().starts_with(b"[") {
        return Err(Failure::usage("the request body must be a JSON object, not an array"));
    }
    serde_json::from_slice(bytes).map_err(|error| {
        let message =
            format!("the request body does not match its schema in /v1/openapi.json: {error}");
        Failure::usage(message)
    })
}
