//! While services come and go, the site changes only by an answer. No client from the internet seems private.

use std::net::Ipv4Addr;

use quorate_core::apps::definition::ingress::published::Origin;

use quorate_core::apps::stack::plan::site::{Offer, Reach, choose};
use quorate_sim::{Rng, ensure};

const REACHES: [Reach; 4] = [Reach::Published, Reach::Exposed, Reach::Loopback, Reach::Proxy];

pub(super) fn check(rng: &mut Rng) -> Result<(), String> {
    let mut site = None::<(String, u16)>;
    for _ in 0..4 {
        let mut services = vec!["db"];
        services.extend(["blog", "console", "web"].into_iter().filter(|_| !rng.one_in(3)));
        let mut offer =
            |it: &&str| Offer { service: (*it).into(), port: 80, reach: rng.any(&REACHES) };
        let offers: Vec<Offer> = services[1..].iter().map(&mut offer).collect();
        let remembered = site.as_ref().map(|(name, port)| (name.as_str(), *port));
        let Ok(next) = choose(&services, &offers, None, remembered) else { continue };

        let is_private = |it: &Offer| it.service == next.0 && it.reach == Reach::Loopback;
        let holds = site.map_or(next.0 == "web" || !offers.iter().any(is_private), |it| it == next);
        ensure(
            holds,
            "nothing becomes the site by itself",
            "a question",
            format!("{next:?} of {offers:?}"),
        )?;
        site = Some(next);
    }
    Ok(())
}

pub(super) fn check_origin(rng: &mut Rng) -> Result<(), String> {
    // These are the first bytes of the private ranges, whose edges matter.
    let first: u8 = rng.any(&[10, 100, 127, 169, 172, 192]);
    let client = Ipv4Addr::new(first, rng.below(256) as u8, 0, 1);
    let is_public = match client.octets() {
        [100, second, ..] => second >> 6 != 1,
        [169, second, ..] => second != 254,
        [172, second, ..] => second >> 4 != 1,
        [192, second, ..] => second != 168,
        _ => false,
    };
    for address in [client.into(), client.to_ipv6_mapped().into()] {
        let holds = (Origin::of(address) == Origin::Public) == is_public;
        ensure(holds, "a service sees whether a client is from the internet", is_public, client)?;
    }
    Ok(())
}
