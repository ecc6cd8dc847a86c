//! Resolves a name for a container: to the virtual IP of the service with that name, or else to the addresses of all
//! containers with it. The first of the container's networks that has the name wins.
//!
//! Unhealthy containers are omitted unless all are unhealthy, so that a faulty health check does not remove the name.
//!
//! **Invariant**: a known name has at least one address.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use crate::{Client, Configuration, NetworkMember, SingleLabels, Subnet, Upstream, VirtualAddress};

/// The maximum number of addresses in [`Names::unlisted`].
const MAX_UNLISTED: usize = 1024;

/// The names of a switch's network and of its clients' other networks.
#[derive(Debug, Clone, Default)]
pub struct Names {
    /// The switch's own network.
    network: String,
    tables: BTreeMap<String, Table>,
    /// `None` if the manager does not list clients.
    clients: Option<BTreeMap<Ipv4Addr, Client>>,
    /// Addresses that the manager did not list in time.
    unlisted: BTreeSet<Ipv4Addr>,
    own_servers: Vec<Ipv4Addr>,
    with_egress: Option<Vec<Ipv4Addr>>,
}

/// The names of one network.
#[derive(Debug, Clone)]
struct Table {
    /// A dot and the network's name, in lower case.
    suffix: String,
    by_name: BTreeMap<String, Vec<Ipv4Addr>>,
    by_address: BTreeMap<Ipv4Addr, String>,
    /// For each name of a virtual IP that [is for others](VirtualAddress::is_for_others): the containers that have it, by name.
    replicas: BTreeMap<String, BTreeMap<String, Ipv4Addr>>,
    /// The addresses that belong to the network.
    blocks: Vec<Subnet>,
}

impl Names {
    /// Indexes the names in a configuration.
    #[must_use]
    pub fn new(configuration: &Configuration) -> Self {
        let network = &configuration.network;
        let mut blocks = vec![configuration.block];
        blocks.extend(configuration.service_block);
        blocks.extend(configuration.peers.iter().map(|peer| peer.block));
        let own = Table::new(
            network,
            blocks,
            &configuration.members,
            &configuration.virtual_addresses,
        );
        let resolution = configuration.resolution.as_ref();
        let zones = resolution.iter().flat_map(|resolution| &resolution.zones);
        let others = zones.map(|zone| {
            let table = Table::new(
                &zone.network,
                vec![zone.subnet],
                &zone.members,
                &zone.virtual_addresses,
            );
            (zone.network.clone(), table)
        });
        Self {
            network: network.clone(),
            tables: others.chain([(network.clone(), own)]).collect(),
            clients: resolution.map(|resolution| {
                let clients = resolution.clients.iter();
                clients.map(|one| (one.address, one.clone())).collect()
            }),
            unlisted: BTreeSet::new(),
            own_servers: configuration.own_servers.clone(),
            with_egress: configuration.with_egress.clone(),
        }
    }

    /// Returns the client with this address. An unlisted client is assumed to be only in the switch's network, with the
    /// switches of its other networks as its fallback servers.
    #[must_use]
    pub fn client(&self, address: Ipv4Addr) -> Cow<'_, Client> {
        if let Some(listed) = self.clients.as_ref().and_then(|all| all.get(&address)) {
            return Cow::Borrowed(listed);
        }
        let with_egress = self.with_egress.as_ref();
        let has_external_access = with_egress.is_none_or(|all| all.contains(&address));
        Cow::Owned(Client {
            address,
            networks: vec![self.network.clone()],
            upstream: match has_external_access && !self.own_servers.contains(&address) {
                true => Upstream::Host,
                false => Upstream::Refuse,
            },
            single_labels: SingleLabels::Refuse,
        })
    }

    /// Returns true if the next configuration should list this address: its container has probably just started.
    #[must_use]
    pub fn expects(&self, address: Ipv4Addr) -> bool {
        let clients = self.clients.as_ref();
        clients.is_some_and(|all| !all.contains_key(&address)) && !self.unlisted.contains(&address)
    }

    /// Records that no configuration listed this address in time, so that its queries wait only once.
    pub fn stop_expecting(&mut self, address: Ipv4Addr) {
        if self.unlisted.len() >= MAX_UNLISTED {
            self.unlisted.clear();
        }
        self.unlisted.insert(address);
    }

    /// Resolves a lower-case name, which may end in `.NETWORK`. Returns no addresses if the client's networks lack it.
    #[must_use]
    pub fn addresses(&self, client: &Client, name: &str) -> Cow<'_, [Ipv4Addr]> {
        let Some((table, name)) = self.find(client, name) else {
            return Cow::default();
        };
        let own_address = || {
            let container = self.tables[&self.network].by_address.get(&client.address)?;
            table.replicas.get(name)?.get(container)
        };
        let Some(own) = own_address() else {
            return Cow::Borrowed(&table.by_name[name]);
        };
        let members = table.by_name.get(&format!("tasks.{name}"));
        let others = members.into_iter().flatten().filter(|it| *it != own);
        Cow::Owned([own].into_iter().chain(others).copied().collect())
    }

    /// Returns true if the addresses of a name depend on which container the client is.
    #[must_use]
    pub fn depends_on_client(&self, client: &Client, name: &str) -> bool {
        self.find(client, name)
            .is_some_and(|(table, name)| table.replicas.contains_key(name))
    }

    /// Returns the first of the client's networks that has a name, and the name without that of the network.
    fn find<'a>(&self, client: &Client, name: &'a str) -> Option<(&Table, &'a str)> {
        let tables = || client.networks.iter().filter_map(|it| self.tables.get(it));
        let plain = tables().map(|table| (table, name));
        let qualified = tables().filter_map(|it| Some((it, name.strip_suffix(&it.suffix)?)));
        plain
            .chain(qualified)
            .find(|(table, name)| table.by_name.contains_key(*name))
    }

    /// Reverse-resolves an address in one of the client's networks to `NAME.NETWORK`, as an engine does.
    #[must_use]
    pub fn name_of(&self, client: &Client, address: Ipv4Addr) -> Option<String> {
        client.networks.iter().find_map(|network| {
            let name = self.tables.get(network)?.by_address.get(&address)?;
            Some(format!("{name}.{network}"))
        })
    }

    /// Returns true if the address belongs to one of the client's networks, so that no other server can know its name.
    #[must_use]
    pub fn is_authoritative_for(&self, client: &Client, address: Ipv4Addr) -> bool {
        let mut tables = client.networks.iter().filter_map(|it| self.tables.get(it));
        tables.any(|table| table.blocks.iter().any(|block| block.contains(address)))
    }
}

impl Table {
    fn new(
        network: &str,
        blocks: Vec<Subnet>,
        members: &[NetworkMember],
        services: &[VirtualAddress],
    ) -> Self {
        let mut by_name = index_members(members, false);
        by_name.extend(index_members(members, true));
        by_name.extend(index_services(services));
        let replicas = index_replicas(members, services);
        let mut by_address = BTreeMap::new();
        let members = members.iter().map(|it| (it.address, &it.names));
        for (address, names) in members.chain(services.iter().map(|it| (it.address, &it.names))) {
            if let Some(name) = names.first() {
                by_address.insert(address, name.clone());
            }
        }
        Self {
            suffix: format!(".{}", network.to_ascii_lowercase()),
            by_name,
            by_address,
            replicas,
            blocks,
        }
    }
}

/// Indexes either the healthy or the unhealthy containers by name.
fn index_members(members: &[NetworkMember], healthy: bool) -> BTreeMap<String, Vec<Ipv4Addr>> {
    let mut by_name: BTreeMap<String, Vec<Ipv4Addr>> = BTreeMap::new();
    for member in members.iter().filter(|member| member.healthy == healthy) {
        for name in &member.names {
            let addresses = by_name.entry(name.to_ascii_lowercase()).or_default();
            if addresses.last() != Some(&member.address) {
                addresses.push(member.address);
            }
        }
    }
    by_name
}

/// See [`Table::replicas`].
fn index_replicas(
    members: &[NetworkMember],
    services: &[VirtualAddress],
) -> BTreeMap<String, BTreeMap<String, Ipv4Addr>> {
    let names = services.iter().filter(|it| it.is_for_others);
    let names = names.flat_map(|it| &it.names);
    let mut all = BTreeMap::from_iter(names.map(|it| (it.to_ascii_lowercase(), BTreeMap::new())));
    for member in members {
        for name in &member.names {
            if let Some(replicas) = all.get_mut(&name.to_ascii_lowercase()) {
                replicas.insert(member.names[0].clone(), member.address);
            }
        }
    }
    all
}

/// Indexes virtual IPs by service name, and their members by `tasks.NAME`. Services may share an alias.
fn index_services(services: &[VirtualAddress]) -> BTreeMap<String, Vec<Ipv4Addr>> {
    let mut by_name: BTreeMap<String, Vec<Ipv4Addr>> = BTreeMap::new();
    for service in services {
        for name in service.names.iter().map(|name| name.to_ascii_lowercase()) {
            let members = by_name.entry(format!("tasks.{name}")).or_default();
            members.extend(&service.members);
            by_name.entry(name).or_default().push(service.address);
        }
    }
    by_name.retain(|_, addresses| !addresses.is_empty());
    by_name
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Parses members such as `web,www=10.99.1.2 web=10.99.2.2!`, where `!` marks an unhealthy container.
    pub(crate) fn members(members: &str) -> Vec<Value> {
        let member = |member: &str| {
            let (names, address) = member.split_once('=').expect("NAME=ADDRESS");
            json!({
                "names": names.split(',').collect::<Vec<_>>(),
                "address": address.trim_end_matches('!'),
                "healthy": !address.ends_with('!'),
            })
        };
        members.split_whitespace().map(member).collect()
    }

    /// Returns the names of network `Ov`, configured with extra fields.
    pub(crate) fn names_with(own: &str, extra: &Value) -> Names {
        let mut configuration = json!({
            "format": 1, "revision": 1, "network": "Ov", "block": "10.99.1.0/24", "members": members(own),
            "device": {"vni": 1, "port": 1, "mtu": 1450},
        });
        for (key, value) in extra.as_object().expect("an object") {
            configuration[key] = value.clone();
        }
        Names::new(&serde_json::from_value(configuration).expect("a configuration"))
    }

    pub(crate) fn names(own: &str) -> Names {
        names_with(own, &json!({}))
    }

    fn resolve(names: &Names, name: &str) -> Vec<Ipv4Addr> {
        names
            .addresses(&names.client(Ipv4Addr::new(10, 99, 1, 7)), name)
            .into_owned()
    }

    #[test]
    fn service_resolves_to_its_virtual_ip_and_tasks_to_members() {
        let configuration = serde_json::json!({
            "format": 1, "revision": 1, "network": "ov", "block": "10.99.1.0/24",
            "device": {"vni": 1, "port": 1, "mtu": 1450},
            "members": [{"address": "10.99.1.2", "names": ["web.1", "web"]}],
            "virtual_addresses": [
                {"address": "10.99.0.2", "names": ["Web", "www"], "members": ["10.99.1.2", "10.99.2.2"]},
                {"address": "10.99.0.3", "names": ["empty"], "members": []},
                {"address": "10.99.0.4", "names": ["blue", "app"], "members": ["10.99.1.3"]},
                {"address": "10.99.0.5", "names": ["green", "app"], "members": ["10.99.1.4"]},
            ],
        });
        let names = Names::new(&serde_json::from_value(configuration).expect("a configuration"));
        let check = |name: &str, expected: &[&str]| {
            let found = resolve(&names, name).into_iter().map(|it| it.to_string());
            assert_eq!(found.collect::<Vec<_>>(), expected, "{name}");
        };
        check("web", &["10.99.0.2"]);
        check("www.ov", &["10.99.0.2"]);
        check("tasks.web", &["10.99.1.2", "10.99.2.2"]);
        check("tasks.www.ov", &["10.99.1.2", "10.99.2.2"]);
        check("web.1", &["10.99.1.2"]);
        check("empty", &["10.99.0.3"]);
        check("tasks.empty", &[]);
        check("app", &["10.99.0.4", "10.99.0.5"]);
        check("tasks.app", &["10.99.1.3", "10.99.1.4"]);
    }

    #[test]
    fn only_other_containers_get_the_virtual_ip_of_a_compose_service() {
        let web = json!({"address": "10.99.0.2", "names": ["web"], "members": ["10.99.2.2"], "is_for_others": true});
        let names = names_with(
            "new,web=10.99.1.2! old,web=10.99.2.2 proxy=10.99.1.3",
            &json!({"virtual_addresses": [web]}),
        );
        for (client, name, expected) in [
            ([1, 3], "web", &[[0, 2]][..]),
            ([1, 2], "web", &[[1, 2], [2, 2]]),
            ([1, 2], "web.ov", &[[1, 2], [2, 2]]),
            ([2, 2], "web", &[[2, 2]]),
        ] {
            let address = |[third, fourth]: [u8; 2]| Ipv4Addr::new(10, 99, third, fourth);
            let found = names.addresses(&names.client(address(client)), name);
            let expected = Vec::from_iter(expected.iter().copied().map(address));
            assert_eq!(*found, expected, "{client:?} {name}");
        }
    }

    #[test]
    fn unhealthy_containers_resolve_only_as_a_fallback() {
        let check = |members: &str, name: &str, expected: &[&str]| {
            let found = names(members);
            let found = resolve(&found, name).into_iter().map(|it| it.to_string());
            assert_eq!(found.collect::<Vec<_>>(), expected, "{name} of {members}");
        };
        check("web=10.0.0.1 web=10.0.0.2!", "web", &["10.0.0.1"]);
        check(
            "web=10.0.0.1! web=10.0.0.2!",
            "web",
            &["10.0.0.1", "10.0.0.2"],
        );
        check(
            "a,www=10.0.0.1 b,www=10.0.0.2",
            "www",
            &["10.0.0.1", "10.0.0.2"],
        );
        check("a,a=10.0.0.1", "a", &["10.0.0.1"]);
        check("Web=10.0.0.1", "web", &["10.0.0.1"]);
        check("web=10.0.0.1", "web.ov", &["10.0.0.1"]);
        check("web=10.0.0.1", "db", &[]);
        // A container may have a dot in its name.
        check("web=10.0.0.1 web.ov=10.0.0.2", "web.ov", &["10.0.0.2"]);
    }
}
