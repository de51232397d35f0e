//! Chooses the service and the port that the ingress serves.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Question, Topic};

/// Among several services with a port, one of these is the site.
const USUAL_NAMES: [&str; 5] = ["web", "app", "webserver", "frontend", "nginx"];

/// A port of a service that may speak HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The service.
    pub service: String,
    /// The port of its container.
    pub port: u16,
    /// How the Compose file offers it.
    pub reach: Reach,
}

/// How a Compose file offers a port, the likeliest for a site first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// It is published.
    Published,
    /// It is in `expose`.
    Exposed,
    /// It is published on a loopback address, as consoles for administrators are.
    Loopback,
    /// It belongs to a proxy with its own HTTPS, which would answer the ingress with redirects.
    Proxy,
}

/// Returns the site's service and port. `requested` is the service that the user has named, and `remembered` is
/// the site of the running version.
///
/// # Errors
///
/// Fails unless the choice is obvious.
pub fn choose(
    services: &[&str],
    offers: &[Offer],
    requested: Option<&str>,
    remembered: Option<(&str, u16)>,
) -> Result<(String, u16), Question> {
    let only = services.first().copied().filter(|_| services.len() == 1);
    let earlier = remembered.map(|(name, _)| name).filter(|it| services.contains(it));
    let service = requested.or(earlier).or(only);
    let mut offers: Vec<&Offer> =
        offers.iter().filter(|it| service.is_none_or(|name| it.service == name)).collect();
    offers.sort_by_key(|it| it.reach);

    if let Some((name, port)) = remembered.filter(|(name, _)| service == Some(name))
        && (offers.is_empty() || offers.iter().any(|it| it.port == port))
    {
        return Ok((name.into(), port));
    }

    let is_usual = |it: &Offer| USUAL_NAMES.contains(&it.service.as_str());
    let likely: Vec<&Offer> = match service {
        Some(_) => offers.clone(),
        // Another service must not take the site over by itself.
        None if remembered.is_some() => Vec::new(),
        None if offers.iter().any(|it| it.reach == Reach::Proxy) => Vec::new(),
        None if offers.iter().any(|it| is_usual(it)) => {
            // A proxy in front of such a service may publish the only port.
            let is_rival = |it: &Offer| is_usual(it) || it.reach == Reach::Published;
            let has_own = offers.iter().any(|it| is_usual(it) && it.reach == Reach::Published);
            offers
                .iter()
                .copied()
                .filter(|it| if has_own { is_usual(it) } else { is_rival(it) })
                .collect()
        }
        None => offers.iter().copied().filter(|it| it.reach != Reach::Loopback).collect(),
    };
    let is_clear = |first: &Offer| {
        let is_close = |it: &Offer| it.reach == first.reach || is_usual(it) && !is_usual(first);
        likely[1..].iter().all(|it| !is_close(it))
    };
    if let Some(first) = likely.first().filter(|it| is_clear(it)) {
        return Ok((first.service.clone(), first.port));
    }

    let named = offers.iter().map(|it| format!("{}:{}", it.service, it.port));
    let others = services.iter().filter(|name| {
        service.is_none_or(|it| it == **name) && offers.iter().all(|it| it.service != **name)
    });
    let all = named.chain(others.map(|name| format!("{name}:PORT"))).collect();
    Err(Question::new(Topic::Site, all, String::new()))
}
