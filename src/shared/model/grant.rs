//! The exceptions that an admin can grant to a team.

use std::fmt;
use std::str::FromStr;

use api_compat::extensions::values;
use serde::{Deserialize, Serialize};

use crate::Endpoint;
use crate::files::paths;

/// An exception from the rules for deployers. It is stored as the text that users type.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Grant {
    /// `bind:PATH`: exactly this path of a host. Paths below it are excluded, because the team could make them links.
    Bind(String),
    /// `bind:PATH/*`: each entry of this directory, but not the directory itself.
    BindEntries(String),
    /// `bind-ro:PATH`: this path and all below it, read-only.
    BindReadOnly(String),
    /// `cap:NAME`: a Linux capability, in upper case and without `CAP_`.
    Capability(String),
    /// `ports:FIRST-LAST`: published ports.
    Ports(u16, u16),
    /// `route:DOMAIN`: HTTP routes for a domain and its subdomains.
    Route(String),
    /// `registry:HOST`: a registry other than the default one.
    Registry(String),
    /// `image:NAME`: the cluster's images of this repository and of those below it, without pulling them.
    Image(String),
    /// `network:NAME`: joining a network that the team does not own.
    Network(String),
    /// `subnets`: choosing the addresses of its networks.
    Subnets,
    /// `traefik`: Traefik's labels.
    Traefik,
    /// `builds`: building and loading images.
    Builds,
    /// `builder:ENGINE`: building on this engine, which is on another host and outside the cluster.
    Builder(Endpoint),
}

/// An invalid grant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid grant `{0}`: expected bind:PATH, bind:PATH/*, bind-ro:PATH, cap:NAME, ports:FIRST[-LAST], route:DOMAIN, \
     registry:HOST, image:NAME, network:NAME, subnets, traefik, builder:ENGINE or builds"
)]
pub struct BadGrant(String);

impl Grant {
    /// Returns the grant of a capability, in any of the spellings that engines accept.
    pub fn capability(name: &str) -> Self {
        let name = name.to_ascii_uppercase();
        Self::Capability(name.strip_prefix("CAP_").unwrap_or(&name).to_owned())
    }

    fn read(text: &str) -> Option<Self> {
        let (kind, value) = text.split_once(':').unwrap_or((text, ""));
        let kind = kind.trim().to_ascii_lowercase();
        let value = value.trim();
        let path = |path: &str| path.starts_with('/').then(|| paths::clean(path));
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "._-:/[]".contains(it);
        let word = Some(value).filter(|it| !it.is_empty() && it.chars().all(is_plain));
        Some(match (&*kind, value) {
            ("builds", "") => Self::Builds,
            ("builder", _) => Self::Builder(value.parse().ok()?),
            ("subnets", "") => Self::Subnets,
            ("traefik", "") => Self::Traefik,
            ("bind", _) => match value.strip_suffix("/*") {
                Some(directory) => Self::BindEntries(path(directory)?),
                None => Self::Bind(path(value)?),
            },
            ("bind-ro", _) => Self::BindReadOnly(path(value)?),
            ("cap", _) => Self::capability(word?),
            ("ports" | "port", _) => {
                let (first, last) = value.split_once('-').unwrap_or((value, value));
                let first = values::parse(first)?;
                let last = values::parse(last)?;
                (1..=last)
                    .contains(&first)
                    .then_some(Self::Ports(first, last))?
            }
            ("route", _) => Self::Route(word?.trim_matches('.').to_ascii_lowercase()),
            ("registry", _) => Self::Registry(word?.to_ascii_lowercase()),
            ("image", _) => Self::Image(word?.trim_end_matches('/').to_owned()),
            ("network", _) => Self::Network(word?.to_owned()),
            _ => return None,
        })
    }
}

impl FromStr for Grant {
    type Err = BadGrant;

    fn from_str(text: &str) -> Result<Self, BadGrant> {
        // The second reading rejects a value of which normalising has left nothing. It could not be read from the log.
        let grant = Self::read(text).filter(|it| Self::read(&it.to_string()).as_ref() == Some(it));
        grant.ok_or_else(|| BadGrant(text.to_owned()))
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bind(path) => write!(f, "bind:{path}"),
            Self::BindEntries(path) => write!(f, "bind:{path}/*"),
            Self::BindReadOnly(path) => write!(f, "bind-ro:{path}"),
            Self::Capability(name) => write!(f, "cap:{name}"),
            Self::Ports(first, last) if first == last => write!(f, "ports:{first}"),
            Self::Ports(first, last) => write!(f, "ports:{first}-{last}"),
            Self::Route(domain) => write!(f, "route:{domain}"),
            Self::Registry(host) => write!(f, "registry:{host}"),
            Self::Image(name) => write!(f, "image:{name}"),
            Self::Network(name) => write!(f, "network:{name}"),
            Self::Subnets => f.write_str("subnets"),
            Self::Traefik => f.write_str("traefik"),
            Self::Builds => f.write_str("builds"),
            Self::Builder(engine) => write!(f, "builder:{engine}"),
        }
    }
}

impl TryFrom<String> for Grant {
    type Error = BadGrant;

    fn try_from(text: String) -> Result<Self, BadGrant> {
        text.parse()
    }
}

impl From<Grant> for String {
    fn from(grant: Grant) -> Self {
        grant.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_are_normalised() {
        for (typed, stored) in [
            ("bind:/srv//shop/", "bind:/srv/shop"),
            ("Bind: /srv/shop/*", "bind:/srv/shop/*"),
            ("bind-ro:/etc/ssl", "bind-ro:/etc/ssl"),
            ("cap:cap_net_admin", "cap:NET_ADMIN"),
            ("port:80", "ports:80"),
            ("ports:80 - 90", "ports:80-90"),
            ("route:Example.org.", "route:example.org"),
            ("registry:10.0.0.5:5000", "registry:10.0.0.5:5000"),
            ("image:base/", "image:base"),
            (" BUILDS ", "builds"),
        ] {
            assert_eq!(typed.parse::<Grant>().unwrap().to_string(), stored);
        }
    }

    #[test]
    fn invalid_grants_are_rejected() {
        for bad in [
            "",
            "root",
            "bind:srv",
            "bind:/*",
            "cap:",
            "cap:CAP_",
            "ports:0",
            "ports:9-8",
            "route:.",
            "image:/",
            "builds:x",
        ] {
            assert!(bad.parse::<Grant>().is_err(), "{bad}");
        }
    }
}
