//! Finds a request's application, and decides whether the ingress answers it itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use hyper::header::{self, HeaderValue};
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::{Method, Request, Response, StatusCode, Uri, Version, upgrade};
use quorate_core::apps::definition::ingress::HostName;
use quorate_core::apps::routing::table::Rule;

use crate::access::Visit;
use crate::body::ResponseBody;
use crate::forward::{Undelivered, forward};
use crate::headers::{self, Client, Sender};
use crate::routes::Route;
use crate::upload::{InterimSender, RequestBody, Upload};
use crate::{Shared, certificates};

/// The path at which a load balancer asks whether an application, whose name follows, is on this node.
const HERE: &str = "/.well-known/quorate/here/";
const CHALLENGE: &str = "/.well-known/acme-challenge/";

/// Where a request goes.
struct Target {
    route: Arc<Route>,
    rule: Rule,
    authority: Authority,
    /// The path and the query that the program receives.
    forwarded: PathAndQuery,
}

pub(crate) async fn respond(
    shared: &Arc<Shared>,
    client: Client,
    request: Request<RequestBody>,
    interim: InterimSender,
) -> Response<ResponseBody> {
    let request = Upload::wrap(request, interim);
    if let Some(app) = request.uri().path().strip_prefix(HERE) {
        return match app.parse().is_ok_and(|app| shared.instances.is_here(&app)) {
            true => text(StatusCode::OK, "The application is ready on this node."),
            false => {
                text(StatusCode::SERVICE_UNAVAILABLE, "The application is not ready on this node.")
            }
        };
    }
    let authority = match authority(&request) {
        Ok(authority) => authority,
        Err((status, why)) => return text(status, why),
    };
    if let Some(token) = request.uri().path().strip_prefix(CHALLENGE)
        && let Some(answer) = certificates::answer(shared, authority.host(), token).await
    {
        return Response::new(ResponseBody::own(answer));
    }
    let Some(target) = find(shared, authority, request.uri()) else {
        return text(StatusCode::NOT_FOUND, "No application has this host name and path.");
    };
    let sender = Sender::of(client, request.headers(), &shared.trust);
    let mut visit = Visit::begin(shared, &target.route, &request, &target.authority, &sender);
    let mut response = match own_response(shared, &target, &sender, &request) {
        Some(response) => response,
        None => match deliver(shared, &target, &sender, request).await {
            Ok(response) => response,
            // That is no failure of the application, and is logged like any client that has left.
            Err(why @ Undelivered::Abandoned) => return text(why.status(), &why.to_string()),
            Err(why) => {
                target.route.traffic.failed.fetch_add(1, Ordering::Relaxed);
                visit.on_error(&why);
                text(why.status(), &why.to_string())
            }
        },
    };
    visit.on_response(&response, response.body().instance);
    response.body_mut().visit = Some(visit);
    response
}

/// Returns the host name and the port that a request names, by RFC 9112, section 3.2.
fn authority(request: &Request<Upload>) -> Result<Authority, (StatusCode, &'static str)> {
    const INVALID: (StatusCode, &str) =
        (StatusCode::BAD_REQUEST, "The request needs one valid Host header.");
    const UNKNOWN: (StatusCode, &str) =
        (StatusCode::NOT_FOUND, "No application has this host name.");
    let mut all = request.headers().get_all(header::HOST).iter();
    let in_header = all.next();
    if all.next().is_some() || in_header.is_none() && request.version() == Version::HTTP_11 {
        return Err(INVALID);
    }
    let authority = match (request.uri().authority(), in_header) {
        (Some(authority), _) => authority.clone(),
        (None, Some(host)) => Authority::try_from(host.as_bytes()).map_err(|_| INVALID)?,
        (None, None) => return Err(UNKNOWN),
    };
    let port = authority.as_str().strip_prefix(authority.host()).ok_or(INVALID)?;
    if !port.is_empty() && authority.port_u16().is_none() {
        return Err(INVALID);
    }
    // A wildcard must not match a label that changes the meaning of a URL.
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte);
    authority.as_str().bytes().all(is_name).then_some(authority).ok_or(UNKNOWN)
}

fn find(shared: &Shared, authority: Authority, uri: &Uri) -> Option<Target> {
    let routes = shared.routes.borrow();
    let (rule, path) = routes.table.route(authority.as_str(), uri.path())?;
    let forwarded = match (uri.path_and_query().filter(|_| path == uri.path()), uri.query()) {
        (Some(unchanged), _) => unchanged.clone(),
        (None, Some(query)) => format!("{path}?{query}").try_into().ok()?,
        (None, None) => path.as_ref().try_into().ok()?,
    };
    let route = Arc::clone(routes.apps.get(&rule.app)?);
    Some(Target { route, rule: rule.clone(), authority, forwarded })
}

/// Returns a refusal or a redirect, if the program must not get the request.
fn own_response(
    shared: &Shared,
    Target { route, rule, authority, .. }: &Target,
    sender: &Sender,
    request: &Request<Upload>,
) -> Option<Response<ResponseBody>> {
    let path = request.uri().path_and_query().filter(|_| request.method() != Method::CONNECT);
    let Some(path) = path else {
        return Some(text(StatusCode::METHOD_NOT_ALLOWED, "This is not a proxy."));
    };
    if headers::has_unknown_coding(request.headers()) {
        return Some(text(
            StatusCode::NOT_IMPLEMENTED,
            "The only supported transfer coding is chunked.",
        ));
    }
    let https_port = shared.https_port.filter(|_| route.wants_https);
    let is_usable = |host: &str| https_port.is_none() || shared.certificates.find(host).is_some();
    // A name keeps serving the site until the one that replaces it works.
    let other_host = rule.redirect.as_ref().map(HostName::as_str).filter(|host| is_usable(host));
    let is_plain =
        || HostName::candidates(authority.as_str()).iter().any(|it| route.plain_hosts.contains(it));
    let secure_port = https_port.filter(|_| !sender.is_secure && !route.allows_http && !is_plain());
    let location = match (secure_port, other_host) {
        (None, None) => return None,
        (None, Some(host)) => {
            let port = authority.port_u16().map_or_default(|port| format!(":{port}"));
            format!("{}://{host}{port}{path}", sender.scheme())
        }
        (Some(port), _) => {
            let [own, _] = HostName::candidates(authority.as_str());
            let host = other_host.unwrap_or(&own);
            if !is_usable(host) {
                let why = "This host name has no certificate yet. `quorate app status` says why.";
                return Some(text(StatusCode::SERVICE_UNAVAILABLE, why));
            }
            let port = if port == 443 { String::new() } else { format!(":{port}") };
            format!("https://{host}{port}{path}")
        }
    };
    let why = if other_host.is_some() { "The site has another name." } else { "Use HTTPS." };
    let mut response = text(StatusCode::PERMANENT_REDIRECT, why);
    response.headers_mut().extend(location.parse().ok().map(|it| (header::LOCATION, it)));
    Some(response)
}

/// Rewrites a request for the program, and forwards it.
async fn deliver(
    shared: &Arc<Shared>,
    Target { route, rule, authority, forwarded }: &Target,
    sender: &Sender,
    mut request: Request<Upload>,
) -> Result<Response<ResponseBody>, Undelivered> {
    let version = request.version();
    let upgrade =
        headers::remove_hop_by_hop(request.headers_mut()).then(|| upgrade::on(&mut request));
    let all = request.headers_mut();
    let host = HeaderValue::from_str(authority.as_str()).expect("it has been checked");
    headers::describe_client(all, host, sender, &shared.trust);
    headers::add_via(all, version);
    if let Some(prefix) = rule.stripped.as_ref().filter(|it| !it.as_str().is_empty()) {
        let prefix = HeaderValue::from_str(prefix.as_str()).expect("a prefix is printable ASCII");
        all.insert(headers::FORWARDED_PREFIX, prefix);
    }
    if version == Version::HTTP_2 && headers::is_grpc(all) {
        all.remove(header::HOST);
        all.insert(header::TE, HeaderValue::from_static("trailers"));
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(authority.clone());
        *request.uri_mut() =
            uri.path_and_query(forwarded.clone()).build().expect("it has all parts");
    } else {
        *request.uri_mut() = Uri::from(forwarded.clone());
        *request.version_mut() = Version::HTTP_11;
    }
    forward(shared, route, &rule.destination, request, upgrade).await
}

fn text(status: StatusCode, text: &str) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::own(format!("{text}\n")));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
