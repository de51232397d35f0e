//! Which application serves a request, by its host name and its path.

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::{certificate_owner, served_hosts};
use crate::definition::ingress::path::{PathPrefix, normalize};
use crate::definition::ingress::{Destination, HostName, PathRoute};
use crate::record::View;
use crate::values::Name;

/// The rules of all applications.
#[derive(Debug, Default)]
pub struct Table(BTreeMap<String, Host>);

#[derive(Debug)]
struct Host {
    /// The application that has the record of its certificate.
    certificate_owner: Name,
    /// The longest path comes first.
    rules: Vec<Rule>,
}

/// What happens to the requests for one path of one host name.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Rule {
    /// The application.
    pub app: Name,
    /// Its port.
    pub destination: Destination,
    /// The prefix that the program does not receive.
    pub stripped: Option<PathPrefix>,
    /// The host name to which clients are sent instead.
    pub redirect: Option<HostName>,
    prefix: PathPrefix,
}

impl Host {
    fn sort(&mut self) {
        self.rules.sort_by_key(|rule| Reverse(rule.prefix.as_str().len()));
    }

    /// Instances of the previous version may still serve a path on a port of its own, so the ingress must
    /// keep naming that path to them.
    fn add_former_routes(&mut self, view: &View) {
        let apps: BTreeSet<&Name> = self.rules.iter().map(|rule| &rule.app).collect();
        let mut added = Vec::new();
        for app in apps {
            let previous = view.update(app).and_then(|it| it.previous.http.as_ref());
            for PathRoute { path, .. } in previous.iter().flat_map(|http| &http.routes) {
                let current =
                    self.rules.iter().find(|it| it.prefix.rest_of(path.as_str()).is_some());
                let Some(current) = current.filter(|it| it.app == *app) else { continue };
                let destination =
                    Destination::Path { path: path.clone(), stripped: current.stripped.clone() };
                added.push(Rule { destination, prefix: path.clone(), ..current.clone() });
            }
        }
        // The sort is stable, so these win over a current rule for the same path.
        self.rules.splice(..0, added);
    }
}

impl Table {
    /// Derives the rules from the definitions.
    #[must_use]
    pub fn of(view: &View) -> Table {
        let mut hosts = BTreeMap::<String, Host>::new();
        for (name, app) in view.apps() {
            // A former name leads to the paths of the current version, which is the one that runs.
            let Some(current) = &app.definition.http else { continue };
            for (http, host) in served_hosts(view, name) {
                let entry = hosts.entry(host.to_string()).or_insert_with(|| Host {
                    certificate_owner: certificate_owner(view, name, host).clone(),
                    rules: Vec::new(),
                });
                let redirect = http.host.first().filter(|_| http.redirect_from.contains(host));
                entry.rules.extend(current.paths().map(|served| Rule {
                    app: name.clone(),
                    destination: served.destination(),
                    stripped: served.stripped,
                    redirect: redirect.cloned(),
                    prefix: served.path,
                }));
            }
        }
        for host in hosts.values_mut() {
            host.sort();
            host.add_former_routes(view);
            host.sort();
        }
        Table(hosts)
    }

    /// Returns the rule for a request, and the path that its program receives. An exact host name comes
    /// before a wildcard, and then the longest path wins.
    #[must_use]
    pub fn route<'a>(&self, authority: &str, path: &'a str) -> Option<(&Rule, Cow<'a, str>)> {
        let normal = normalize(path);
        let names = HostName::candidates(authority);
        let mut rules = names.iter().filter_map(|name| self.0.get(name)).flat_map(|it| &it.rules);
        let rule = rules.find(|rule| rule.prefix.rest_of(&normal).is_some())?;
        let rest = rule.stripped.as_ref().and_then(|prefix| prefix.rest_of(&normal));
        let forwarded = match (rule.prefix.as_str(), rest) {
            ("", _) => Cow::Borrowed(path),
            (_, Some("")) => Cow::Borrowed("/"),
            (_, Some(rest)) => Cow::Owned(rest.into()),
            // The program gets the path that was matched, which cannot leave its prefix.
            (_, None) => normal,
        };
        Some((rule, forwarded))
    }

    /// Returns the application that has the record of the certificate for `host`, if that name is served.
    #[must_use]
    pub fn certificate_owner(&self, host: &HostName) -> Option<&Name> {
        self.0.get(host.as_str()).map(|it| &it.certificate_owner)
    }
}
