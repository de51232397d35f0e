//! While services come and go, the site changes only by an answer.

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
