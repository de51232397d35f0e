//! Decides whether the ingress answers a request itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, Response, StatusCode, Uri, Version, upgrade};
use quorate_core::apps::ingress::HostName;

use crate::body::ResponseBody;
use crate::forward::{Undelivered, forward};
use crate::headers::{self, Client};
use crate::routes::Route;
use crate::{Shared, certificates};

/// The path at which a load balancer asks whether an application, whose name follows, is on this node.
const HERE: &str = "/.well-known/quorate/here/";
const CHALLENGE: &str = "/.well-known/acme-challenge/";

pub(crate) async fn respond(
    shared: &Arc<Shared>,
    client: Client,
    request: Request<Incoming>,
) -> Response<ResponseBody> {
    if let Some(app) = request.uri().path().strip_prefix(HERE) {
        return match app.parse().is_ok_and(|app| shared.instances.is_here(&app)) {
            true => text(StatusCode::OK, "The application is ready on this node."),
            false => {
                text(StatusCode::SERVICE_UNAVAILABLE, "The application is not ready on this node.")
            }
        };
    }
    let in_header = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let authority =
        request.uri().authority().map(|it| it.as_str()).or(in_header).unwrap_or_default();
    let is_valid = authority.split_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_ok())
        && authority.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte));
    let route = shared.routes.borrow().of_host(authority).filter(|_| is_valid).cloned();
    let (Some(route), Ok(host)) = (route, HeaderValue::from_str(authority)) else {
        return text(StatusCode::NOT_FOUND, "No application has this host name.");
    };
    let response = respond_for(shared, &route, host, client, request).await;
    let class = usize::from(response.status().as_u16() / 100).clamp(1, 5) - 1;
    route.traffic.responses[class].fetch_add(1, Ordering::Relaxed);
    response
}

async fn respond_for(
    shared: &Arc<Shared>,
    route: &Route,
    authority: HeaderValue,
    client: Client,
    mut request: Request<Incoming>,
) -> Response<ResponseBody> {
    let path = request.uri().path_and_query().filter(|_| request.method() != Method::CONNECT);
    let Some(path) = path.cloned() else {
        return text(StatusCode::METHOD_NOT_ALLOWED, "This is not a proxy.");
    };
    let host = || HostName::candidates(authority.to_str().unwrap_or_default());
    if let Some(token) = path.path().strip_prefix(CHALLENGE)
        && let Some(answer) = certificates::answer(shared, &route.app, &host()[0], token).await
    {
        return Response::new(ResponseBody::Own(Some(answer.into())));
    }
    if let Some(port) = shared
        .https_port
        .filter(|_| route.wants_https && !client.is_secure(request.headers(), &shared.proxies))
        && !host().iter().any(|name| route.plain_hosts.contains(name))
    {
        let [host, _] = host();
        if shared.certificates.find(&host).is_none() {
            return text(
                StatusCode::SERVICE_UNAVAILABLE,
                "This host name has no certificate yet. `quorate app status` says why.",
            );
        }
        let port = if port == 443 { String::new() } else { format!(":{port}") };
        let mut response = text(StatusCode::PERMANENT_REDIRECT, "Use HTTPS.");
        response.headers_mut().extend(
            format!("https://{host}{port}{path}").parse().ok().map(|it| (header::LOCATION, it)),
        );
        return response;
    }
    let upgrade =
        headers::remove_hop_by_hop(request.headers_mut()).then(|| upgrade::on(&mut request));
    headers::describe_client(request.headers_mut(), authority, client, &shared.proxies);
    *request.uri_mut() = Uri::from(path);
    *request.version_mut() = Version::HTTP_11;
    forward(shared, route, request, upgrade).await.unwrap_or_else(|why| {
        route.traffic.failed.fetch_add(1, Ordering::Relaxed);
        match why {
            Undelivered::Lost | Undelivered::Invalid(_) => {
                text(StatusCode::BAD_GATEWAY, &why.to_string())
            }
            _ => text(StatusCode::SERVICE_UNAVAILABLE, &why.to_string()),
        }
    })
}

fn text(status: StatusCode, text: &str) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::Own(Some(format!("{text}\n").into())));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
