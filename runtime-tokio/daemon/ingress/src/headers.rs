//! The headers that a proxy removes and adds.

use std::net::{IpAddr, SocketAddr};

use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{StatusCode, Version};
use ipnet::IpNet;

/// Maximum number of headers of a request or a response.
pub(crate) const MAX_HEADERS: usize = 1_000;
/// Maximum size of a request's headers, in bytes.
pub(crate) const MAX_HEADER_BYTES: u32 = 64 << 10;
/// The headers that apply to one connection only.
const HOP_BY_HOP: [&str; 6] =
    ["connection", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"];
const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_PROTO: &str = "x-forwarded-proto";
const FORWARDED_HOST: &str = "x-forwarded-host";
pub(crate) const FORWARDED_PREFIX: &str = "x-forwarded-prefix";
const REAL_IP: &str = "x-real-ip";

/// The other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) ip: IpAddr,
    pub(crate) is_tls: bool,
}

impl Client {
    pub(crate) fn is_among(self, proxies: &[IpNet]) -> bool {
        proxies.iter().any(|network| network.contains(&self.ip))
    }
}

/// The proxies that may describe their clients.
#[derive(Debug)]
pub(crate) struct Trust {
    pub(crate) proxies: Vec<IpNet>,
    /// The headers that they may set besides `X-Forwarded-For` and `X-Forwarded-Proto`.
    pub(crate) headers: Vec<String>,
}

/// Who has sent a request, as far as that can be trusted.
pub(crate) struct Sender {
    /// The client's address, and then those of the trusted proxies.
    pub(crate) chain: Vec<IpAddr>,
    /// Whether the request was encrypted up to this node, or up to a trusted proxy.
    pub(crate) is_secure: bool,
    is_trusted: bool,
}

impl Sender {
    pub(crate) fn of(client: Client, headers: &HeaderMap, trust: &Trust) -> Sender {
        let is_trusted = client.is_among(&trust.proxies);
        let claims = |name| list(headers, name).filter(|_| is_trusted);
        let mut chain: Vec<IpAddr> = claims(FORWARDED_FOR).filter_map(address).collect();
        chain.push(client.ip);
        // Whatever precedes the last address that is not a proxy's was written by the client.
        let is_client = |ip: &IpAddr| !Client { ip: *ip, ..client }.is_among(&trust.proxies);
        chain.drain(..chain.iter().rposition(is_client).unwrap_or(0));
        // Each proxy may add its own scheme, and the first one has seen the client.
        let is_encrypted =
            |scheme: &str| ["https", "wss"].iter().any(|it| it.eq_ignore_ascii_case(scheme));
        let is_secure = client.is_tls || claims(FORWARDED_PROTO).next().is_some_and(is_encrypted);
        Sender { chain, is_secure, is_trusted }
    }

    pub(crate) fn scheme(&self) -> &'static str {
        if self.is_secure { "https" } else { "http" }
    }
}

/// Returns the elements of a header that is a list.
fn list<'a>(headers: &'a HeaderMap, name: &'static str) -> impl Iterator<Item = &'a str> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|it| it.split(',')).map(str::trim)
}

/// Returns whether a body has a transfer coding that hyper does not decode. Its header is removed, so the
/// recipient would take the coded bytes for the content.
pub(crate) fn has_unknown_coding(headers: &HeaderMap) -> bool {
    let is_known = |it: &&str| it.is_empty() || it.eq_ignore_ascii_case("identity");
    let mut codings = list(headers, "transfer-encoding").filter(|it| !is_known(it));
    codings.next().is_some_and(|it| !it.eq_ignore_ascii_case("chunked")) || codings.next().is_some()
}

/// Returns whether a message is one of gRPC, which needs HTTP/2. gRPC-Web does not.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    matches!(kind.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

/// Adds this ingress to the intermediaries of a request, which it has received in `version`.
pub(crate) fn add_via(headers: &mut HeaderMap, version: Version) {
    let own = match version {
        Version::HTTP_10 => "1.0 quorate",
        Version::HTTP_2 => "2 quorate",
        _ => "1.1 quorate",
    };
    headers.append(header::VIA, HeaderValue::from_static(own));
}

/// Removes the headers of the last connection. An upgrade to a WebSocket or the like is passed on.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) -> bool {
    let named: Vec<HeaderName> =
        list(headers, "connection").filter_map(|it| it.parse().ok()).collect();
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
    sender: &Sender,
    trust: &Trust,
) {
    let chain: Vec<String> = sender.chain.iter().map(IpAddr::to_string).collect();
    let passes = |name: &str| sender.is_trusted && trust.headers.iter().any(|it| it == name);
    let is_guarded = |name: &str| is_claim(name) || trust.headers.iter().any(|it| it == name);
    // CGI programs treat `_` in a name as `-`.
    let is_refused = |name: &str| match name.contains('_') {
        true => is_guarded(&name.replace('_', "-")),
        false => is_guarded(name) && !passes(name),
    };
    let claims: Vec<HeaderName> =
        headers.keys().filter(|it| is_refused(it.as_str())).cloned().collect();
    claims.iter().for_each(|name| drop(headers.remove(name)));
    let text = |text: &str| HeaderValue::from_str(text).expect("addresses are valid in a header");
    headers.insert(FORWARDED_FOR, text(&chain.join(", ")));
    headers.insert(REAL_IP, text(&chain[0]));
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(sender.scheme()));
    headers.entry(FORWARDED_HOST).or_insert_with(|| host.clone());
    headers.insert(header::HOST, host);
    join_cookies(headers);
}

/// Reads an entry of `X-Forwarded-For`. Some load balancers add the client's port.
fn address(entry: &str) -> Option<IpAddr> {
    let with_port = || Some(entry.parse::<SocketAddr>().ok()?.ip());
    entry.trim_matches(['[', ']']).parse().ok().or_else(with_port)
}

/// Returns whether programs take this header for a proxy's description of the client.
fn is_claim(name: &str) -> bool {
    name.starts_with("x-forwarded-") || [REAL_IP, "forwarded"].contains(&name)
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
        let client = Client { ip: from.parse().unwrap(), is_tls: false };
        let trust = Trust {
            proxies: vec!["10.0.0.0/8".parse().unwrap()],
            headers: vec!["x-forwarded-user".into(), "remote-user".into()],
        };
        let sender = Sender::of(client, &headers, &trust);
        describe_client(&mut headers, HeaderValue::from_static("a.example"), &sender, &trust);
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
    fn a_proxy_passes_only_the_headers_that_it_is_trusted_for() {
        let names =
            ["forwarded", "x-forwarded-ssl", "remote_user", "remote-user", "x-forwarded-user"];
        let passed = |from| {
            let headers = forwarded(from, &names.map(|name| (name, "x")));
            Vec::from_iter(names.into_iter().filter(|name| headers.contains_key(*name)))
        };
        assert_eq!(passed("10.0.0.1"), ["remote-user", "x-forwarded-user"]);
        assert!(passed("192.0.2.1").is_empty());
        for (claim, scheme) in
            [("wss", "https"), ("HTTPS", "https"), ("https, http", "https"), ("ws", "http")]
        {
            assert_eq!(forwarded("10.0.0.1", &[(FORWARDED_PROTO, claim)])[FORWARDED_PROTO], scheme);
        }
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
