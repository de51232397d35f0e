//! The headers that a proxy removes and adds.

use std::net::{IpAddr, SocketAddr};

use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;

/// Maximum number of headers of a request or a response.
pub(crate) const MAX_HEADERS: usize = 1_000;
/// The headers that apply to one connection only.
const HOP_BY_HOP: [&str; 6] =
    ["connection", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"];
const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_PROTO: &str = "x-forwarded-proto";
const FORWARDED_HOST: &str = "x-forwarded-host";
const REAL_IP: &str = "x-real-ip";

/// The other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) ip: IpAddr,
    pub(crate) is_tls: bool,
    /// Whether a node has opened the connection for somebody else, who is then no trusted proxy.
    pub(crate) is_relayed: bool,
}

impl Client {
    fn is_among(self, proxies: &[IpNet]) -> bool {
        !self.is_relayed && proxies.iter().any(|network| network.contains(&self.ip))
    }

    /// Returns whether the request was encrypted up to this node, or up to a trusted proxy.
    pub(crate) fn is_secure(self, headers: &HeaderMap, proxies: &[IpNet]) -> bool {
        self.is_tls
            || self.is_among(proxies)
                && headers.get(FORWARDED_PROTO).is_some_and(|it| it == "https")
    }
}

/// Removes the headers of the last connection. An upgrade to a WebSocket or the like is passed on.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) -> bool {
    let values = headers.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let named: Vec<HeaderName> =
        values.flat_map(|it| it.split(',')).filter_map(|it| it.trim().parse().ok()).collect();
    // After an upgrade to HTTP/2, requests would reach the program without passing through the ingress.
    let upgrade = headers
        .get(header::UPGRADE)
        .filter(|it| named.contains(&header::UPGRADE) && !it.as_bytes().starts_with(b"h2"))
        .cloned();
    named
        .iter()
        .filter(|name| **name != header::CONTENT_LENGTH)
        .for_each(|name| drop(headers.remove(name)));
    HOP_BY_HOP.iter().for_each(|name| drop(headers.remove(*name)));
    let Some(upgrade) = upgrade else { return false };
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, upgrade);
    true
}

/// Leaves a response at most one `Content-Length`, and none that contradicts its body. HTTP/2
/// clients reject any other.
pub(crate) fn settle_length(status: StatusCode, headers: &mut HeaderMap) {
    // hyper has refused a response whose lengths differ.
    let Some(lengths) = headers.get(header::CONTENT_LENGTH) else { return };
    let first =
        lengths.to_str().ok().and_then(|it| it.split(',').next()?.trim().parse::<u64>().ok());
    let applies =
        status != StatusCode::NO_CONTENT && !headers.contains_key(header::TRANSFER_ENCODING);
    match first.filter(|_| applies) {
        Some(length) => headers.insert(header::CONTENT_LENGTH, length.into()),
        None => headers.remove(header::CONTENT_LENGTH),
    };
}

/// Tells the program who has sent a request, and to which host.
pub(crate) fn describe_client(
    headers: &mut HeaderMap,
    host: HeaderValue,
    client: Client,
    proxies: &[IpNet],
) {
    let scheme = if client.is_secure(headers, proxies) { "https" } else { "http" };
    let is_trusted = client.is_among(proxies);
    let earlier = headers
        .get_all(FORWARDED_FOR)
        .iter()
        .filter(|_| is_trusted)
        .filter_map(|it| it.to_str().ok());
    let mut chain: Vec<IpAddr> =
        earlier.flat_map(|it| it.split(',')).filter_map(|it| address(it.trim())).collect();
    chain.push(client.ip);
    // Whatever precedes the last address that is not a proxy's was written by the client.
    let first =
        chain.iter().rposition(|ip| !Client { ip: *ip, ..client }.is_among(proxies)).unwrap_or(0);
    let chain: Vec<String> = chain[first..].iter().map(IpAddr::to_string).collect();
    let claims: Vec<HeaderName> =
        headers.keys().filter(|name| is_claim(name.as_str(), is_trusted)).cloned().collect();
    claims.iter().for_each(|name| drop(headers.remove(name)));
    let text = |text: &str| HeaderValue::from_str(text).expect("addresses are valid in a header");
    headers.insert(FORWARDED_FOR, text(&chain.join(", ")));
    headers.insert(REAL_IP, text(&chain[0]));
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(scheme));
    headers.insert(FORWARDED_HOST, host.clone());
    headers.insert(header::HOST, host);
    join_cookies(headers);
}

/// Reads an entry of `X-Forwarded-For`. Some load balancers add the client's port.
fn address(entry: &str) -> Option<IpAddr> {
    let with_port = || Some(entry.parse::<SocketAddr>().ok()?.ip());
    entry.trim_matches(['[', ']']).parse().ok().or_else(with_port)
}

/// Returns whether this header describes the client and must be removed. CGI programs treat `_` in a
/// name as `-`, so that spelling is always removed.
fn is_claim(name: &str, is_trusted: bool) -> bool {
    let is_one =
        |name: &str| name.starts_with("x-forwarded-") || [REAL_IP, "forwarded"].contains(&name);
    if name.contains('_') { is_one(&name.replace('_', "-")) } else { !is_trusted && is_one(name) }
}

/// HTTP/2 sends each cookie in a header of its own, and HTTP/1.1 allows only one.
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> =
        headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1 {
        let joined =
            HeaderValue::from_bytes(&cookies.join(&b"; "[..])).expect("each part is a valid value");
        headers.insert(header::COOKIE, joined);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forwarded(from: &str, sent: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = sent
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let mut headers: HeaderMap = pairs.collect();
        remove_hop_by_hop(&mut headers);
        let client = Client { ip: from.parse().unwrap(), is_tls: false, is_relayed: false };
        describe_client(
            &mut headers,
            HeaderValue::from_static("a.example"),
            client,
            &["10.0.0.0/8".parse().unwrap()],
        );
        headers
    }

    #[test]
    fn only_a_trusted_proxy_can_name_the_client() {
        let claims = [
            (FORWARDED_FOR, "192.0.2.66, 192.0.2.7:5555"),
            (FORWARDED_PROTO, "https"),
            ("x_real_ip", "192.0.2.66"),
        ];
        let direct = forwarded("192.0.2.1", &claims);
        assert_eq!([&direct[FORWARDED_FOR], &direct[FORWARDED_PROTO]], ["192.0.2.1", "http"]);
        let proxied = forwarded("10.0.0.1", &claims);
        assert_eq!(
            [&proxied[FORWARDED_FOR], &proxied[FORWARDED_PROTO]],
            ["192.0.2.7, 10.0.0.1", "https"]
        );
        assert!(proxied[REAL_IP] == "192.0.2.7" && !proxied.contains_key("x_real_ip"));
    }

    #[test]
    fn a_response_keeps_one_length_and_only_if_it_describes_the_body() {
        let lengths = |status, sent: &[(&'static str, &'static str)]| {
            let mut headers = HeaderMap::new();
            for (name, value) in sent {
                headers.append(*name, HeaderValue::from_static(value));
            }
            settle_length(status, &mut headers);
            Vec::from_iter(headers.get_all(header::CONTENT_LENGTH).iter().cloned())
        };
        let length = ("content-length", "2");
        assert_eq!(lengths(StatusCode::OK, &[length, length]), ["2"]);
        assert!(lengths(StatusCode::OK, &[length, ("transfer-encoding", "chunked")]).is_empty());
        assert!(lengths(StatusCode::NO_CONTENT, &[length]).is_empty());
    }

    #[test]
    fn cookies_are_joined_and_the_connections_own_headers_are_removed() {
        let sent = [
            ("cookie", "a=1"),
            ("cookie", "b=2"),
            ("connection", "x-hop, upgrade"),
            ("x-hop", "1"),
            ("upgrade", "h2c"),
        ];
        let headers = forwarded("192.0.2.1", &sent);
        assert_eq!(headers["cookie"], "a=1; b=2");
        assert!(["x-hop", "upgrade", "connection"].iter().all(|name| !headers.contains_key(*name)));
    }
}
