//! Types that describe the API's operations: their routes, required permissions and OpenAPI
//! documentation.

use axum::body::Bytes;
use axum::http::Uri;
use percent_encoding::percent_decode_str;
pub(super) use quorate_control::access::Permission;
use quorate_control::protocol::Request;

use super::ApiState;
use super::problem::Problem;
use super::routing::Erased;
use super::schemas::Derive;

pub(super) const JSON: &str = "application/json";
pub(super) const BYTES: &str = "application/octet-stream";
pub(super) const EVENTS: &str = "text/event-stream";

/// Parameters, headers or statuses, each with its description.
type Described = &'static [(&'static str, &'static str)];

/// A path with its operations.
pub(super) struct Route {
    pub(super) path: &'static str,
    pub(super) operations: Vec<&'static Operation>,
}

impl Route {
    /// Groups operations by their paths.
    pub(super) fn group(operations: impl Iterator<Item = &'static Operation>) -> Vec<Route> {
        let mut routes: Vec<Route> = Vec::new();
        for operation in operations {
            for path in [operation.path].into_iter().chain(operation.by_query.map(|it| it.0)) {
                match routes.iter_mut().find(|route| route.path == path) {
                    Some(route) => route.operations.push(operation),
                    None => routes.push(Route { path, operations: vec![operation] }),
                }
            }
        }
        routes
    }

    /// Returns an operation's query parameters on this route, including those that name the key if
    /// the path does not.
    pub(super) fn parameters(
        &self,
        operation: &Operation,
    ) -> impl Iterator<Item = &'static (&'static str, &'static str)> {
        let by_query = operation.by_query.filter(|(path, _)| *path == self.path);
        by_query.into_iter().flat_map(|(_, names)| names).chain(operation.query)
    }
}

/// One HTTP method of a route.
#[derive(Clone, Copy)]
pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    pub(super) id: &'static str,
    pub(super) needs: Permission,
    /// A one-sentence summary for the OpenAPI document.
    pub(super) summary: &'static str,
    /// A second path that has no key in it, and the query parameters that name the key there.
    by_query: Option<(&'static str, Described)>,
    /// The operation's other query parameters.
    query: Described,
    pub(super) headers: Described,
    /// The statuses other than 200 with which it does not fail.
    pub(super) statuses: Described,
    /// Whether the request body is raw bytes.
    pub(super) takes_bytes: bool,
    /// An example request body, if the body is JSON.
    pub(super) example: Option<&'static str>,
    /// The media type of the response.
    pub(super) gives: &'static str,
    pub(super) action: Action,
    /// The schema of its JSON body.
    pub(super) request: Option<Derive>,
    /// The schema of its JSON response. For a list of replies it is that of one.
    pub(super) response: Option<Derive>,
    /// The commands that do the same at the command line.
    pub(super) cli: &'static [&'static str],
    /// Whether clients repeat it as a matter of course, so that it gets no audit line.
    pub(super) is_routine: bool,
}

/// What serves an operation.
#[derive(Clone, Copy)]
pub(super) enum Action {
    /// `command::run` sends this control request.
    Command(Build, Replies),
    Handler(fn() -> Erased<ApiState>),
}

/// The start of a row. It becomes an [`Operation`] only once it has an [`Action`].
pub(super) struct Endpoint {
    method: &'static str,
    path: &'static str,
    id: &'static str,
    needs: Permission,
    summary: &'static str,
}

pub(super) const fn on(
    method: &'static str,
    path: &'static str,
    id: &'static str,
    needs: Permission,
) -> Endpoint {
    Endpoint { method, path, id, needs, summary: "" }
}

pub(super) const fn get(path: &'static str, id: &'static str, needs: Permission) -> Endpoint {
    on("GET", path, id, needs)
}

pub(super) const fn put(path: &'static str, id: &'static str, needs: Permission) -> Endpoint {
    on("PUT", path, id, needs)
}

pub(super) const fn post(path: &'static str, id: &'static str, needs: Permission) -> Endpoint {
    on("POST", path, id, needs)
}

pub(super) const fn delete(path: &'static str, id: &'static str, needs: Permission) -> Endpoint {
    on("DELETE", path, id, needs)
}

impl Endpoint {
    pub(super) const fn summary(self, summary: &'static str) -> Endpoint {
        Endpoint { summary, ..self }
    }

    /// Sends a control request, and returns one document. See [`Replies`] for the other forms.
    pub(super) const fn sends(self, build: Build) -> Operation {
        self.served_by(Action::Command(build, Replies::One))
    }

    pub(super) const fn lists(self, build: Build) -> Operation {
        self.served_by(Action::Command(build, Replies::List))
    }

    pub(super) const fn lists_in(self, field: &'static str, build: Build) -> Operation {
        self.served_by(Action::Command(build, Replies::Field(field)))
    }

    pub(super) const fn streams(self, build: Build) -> Operation {
        self.served_by(Action::Command(build, Replies::Stream)).gives(EVENTS)
    }

    pub(super) const fn downloads(self, build: Build) -> Operation {
        self.served_by(Action::Command(build, Replies::Bytes)).gives(BYTES)
    }

    pub(super) const fn handler(self, handler: fn() -> Erased<ApiState>) -> Operation {
        self.served_by(Action::Handler(handler))
    }

    const fn served_by(self, action: Action) -> Operation {
        let Endpoint { method, path, id, needs, summary } = self;
        assert!(!summary.is_empty(), "an operation needs a summary");
        Operation {
            method,
            path,
            id,
            needs,
            summary,
            by_query: None,
            query: &[],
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

impl Operation {
    pub(super) fn command(&self) -> Option<(Build, Replies)> {
        match self.action {
            Action::Command(build, replies) => Some((build, replies)),
            Action::Handler(_) => None,
        }
    }

    pub(super) const fn by_query(self, path: &'static str, names: Described) -> Operation {
        Operation { by_query: Some((path, names)), ..self }
    }

    pub(super) const fn query(self, query: Described) -> Operation {
        Operation { query, ..self }
    }

    pub(super) const fn headers(self, headers: Described) -> Operation {
        Operation { headers, ..self }
    }

    pub(super) const fn statuses(self, statuses: Described) -> Operation {
        Operation { statuses, ..self }
    }

    pub(super) const fn gives(self, gives: &'static str) -> Operation {
        Operation { gives, ..self }
    }

    /// Adds the parameter that confirms a destructive command.
    pub(super) const fn confirmed(self) -> Operation {
        self.query(&[("yes", "`true` confirms it; otherwise nothing is changed")])
    }

    pub(super) const fn takes_bytes(self) -> Operation {
        Operation { takes_bytes: true, ..self }
    }

    pub(super) const fn example(self, body: &'static str) -> Operation {
        Operation { example: Some(body), ..self }
    }

    pub(super) const fn accepts(self, request: Derive) -> Operation {
        Operation { request: Some(request), ..self }
    }

    pub(super) const fn returns(self, response: Derive) -> Operation {
        Operation { response: Some(response), ..self }
    }

    pub(super) const fn cli(self, cli: &'static [&'static str]) -> Operation {
        Operation { cli, ..self }
    }

    pub(super) const fn routine(self) -> Operation {
        Operation { is_routine: true, ..self }
    }
}

/// Converts an HTTP request into a control request.
pub(super) type Build = fn(Input) -> Result<Request, Problem>;

/// The parts of an HTTP request from which a control request is built.
#[derive(Debug)]
pub(super) struct Input {
    /// The path's only parameter, or empty.
    pub(super) segment: String,
    pub(super) uri: Uri,
    pub(super) body: Bytes,
    /// Whether the caller has confirmed a destructive request.
    pub(super) yes: bool,
}

/// How the replies to a control request become a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replies {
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

/// The route and operation that a request matched in the table.
#[derive(Clone, Copy)]
pub(super) struct MatchedOperation {
    pub(super) needs: Permission,
    pub(super) route: &'static Route,
    pub(super) operation: &'static Operation,
}

impl MatchedOperation {
    /// Rejects unknown query parameters. Otherwise a misspelled precondition would be silently
    /// ignored.
    pub(super) fn check_query(&self, query: &str) -> Result<(), Problem> {
        let names = query.split('&').filter_map(|part| part.split('=').next());
        for name in names.filter(|name| !name.is_empty()) {
            let name = percent_decode_str(name).decode_utf8_lossy();
            if !self.route.parameters(self.operation).any(|(parameter, _)| *parameter == name) {
                let message = format!(
                    "unknown query parameter `{name}`; see /v1/openapi.json for the supported ones"
                );
                return Err(Problem::usage(message));
            }
        }
        Ok(())
    }
}
