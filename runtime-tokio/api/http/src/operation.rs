//! Types that describe the API's operations: their routes, required permissions and OpenAPI
//! documentation.

use axum::body::Bytes;
use axum::http::Uri;
use axum::routing::MethodRouter;
use percent_encoding::percent_decode_str;
pub(super) use quorate_control::access::Permission;
use quorate_control::protocol::Request;

use super::Front;
use super::problem::Problem;
use super::schemas::Derive;

/// A path with its handlers and operations.
pub(super) struct Route {
    pub(super) path: &'static str,
    pub(super) handlers: fn() -> MethodRouter<Front>,
    pub(super) operations: &'static [Operation],
}

impl Route {
    /// Returns an operation's query parameters on this route, including those that name the key if
    /// the path does not.
    pub(super) fn parameters(
        &self,
        operation: &Operation,
    ) -> impl Iterator<Item = &'static (&'static str, &'static str)> {
        let about = if self.path.contains("{*") { &[] } else { operation.about };
        about.iter().chain(operation.query)
    }
}

/// One HTTP method of a route.
#[derive(Clone, Copy)]
pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) id: &'static str,
    pub(super) needs: Permission,
    /// A one-sentence summary for the OpenAPI document.
    pub(super) summary: &'static str,
    /// The query parameters that name the key, on the route variant that has no key in its path.
    pub(super) about: &'static [(&'static str, &'static str)],
    /// The operation's other query parameters, each with its description.
    pub(super) query: &'static [(&'static str, &'static str)],
    /// The media type of the request body, if there is one.
    pub(super) takes: Option<&'static str>,
    /// An example request body, if the body is JSON.
    pub(super) example: Option<&'static str>,
    /// The media type of the response.
    pub(super) gives: &'static str,
    /// The control request that it sends, if its handler is `command::run`.
    pub(super) command: Option<(Build, Replies)>,
    /// The schema of its JSON body.
    pub(super) request: Option<Derive>,
    /// The schema of its JSON response. For a list of replies it is that of one.
    pub(super) response: Option<Derive>,
    /// The commands that do the same at the command line.
    pub(super) cli: &'static [&'static str],
    /// Whether clients repeat it as a matter of course, so that it gets no audit line.
    pub(super) is_routine: bool,
}

impl Operation {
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
