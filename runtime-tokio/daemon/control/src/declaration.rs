//! How an operation is declared. [`crate::operations`] has the declarations, and an example.
//!
//! | part | says | is used by |
//! |---|---|---|
//! | [`Operation`] | arguments, effects, audit line, reply type, handler | the control socket, and every front end |
//! | [`CommandInfo`] | a command's place and examples | the command line, its reference, the simulated operator |
//! | [`Route`] | an HTTP route and its permission | the router, OpenAPI, the console's types |

mod command;
mod operation;
pub(crate) mod prelude;
mod request;
pub mod route;

pub use command::{Ask, Client, Command, CommandInfo, Scope, StoreOption, runs, sends};
pub use operation::{Context, Operation};
pub use request::{DEFAULT_TIMEOUT, Request};
pub use route::Route;

use crate::protocol::{Family, FindDecoder, ReplyType};

/// An operation with its commands and routes. Its types are erased, so that the front ends are compiled once.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    pub family: Family,
    pub name: &'static str,
    pub commands: &'static [CommandInfo],
    /// Finds the parsers of its replies.
    pub replies: FindDecoder,
    routes: &'static [Route],
    pub(crate) parse: fn(&[u8]) -> serde_json::Result<Request>,
    reply_schema: route::Derive,
}

/// Declares an operation that only the control socket serves, until it is given commands and routes.
#[must_use]
pub const fn declare<O: Operation>() -> Declaration {
    Declaration {
        family: O::FAMILY,
        name: O::NAME,
        commands: &[],
        replies: O::Reply::find_decoder,
        routes: &[],
        parse: request::parse::<O>,
        reply_schema: route::replies_of::<O::Reply>,
    }
}

impl Declaration {
    #[must_use]
    pub const fn commands(self, commands: &'static [CommandInfo]) -> Declaration {
        Declaration { commands, ..self }
    }

    #[must_use]
    pub const fn routes(self, routes: &'static [Route]) -> Declaration {
        Declaration { routes, ..self }
    }

    /// Returns its routes. A response in JSON is the operation's reply, unless the route names another.
    pub fn all_routes(&self) -> impl Iterator<Item = Route> {
        self.routes.iter().map(|route| match route.response {
            None if route.gives == route::JSON => route.returns(self.reply_schema),
            _ => *route,
        })
    }
}
