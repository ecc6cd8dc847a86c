//! Builds the create body for a switch container.
//!
//! A switch may configure its container's network. It has little memory, and access to the tunnel even in a plain network,
//! which may become encrypted while it runs.
//!
//! **Invariant**: a switch restarts without a manager. It uses the configuration in the body, or a later one saved in
//! its file system, which is writable only for that purpose.

use std::net::Ipv4Addr;

use api_compat::extensions::labels;
use flotilla_protocol::configuration::VARIABLE;
use flotilla_protocol::tunnel::{SWITCH_CAPABILITIES, SWITCH_SYSCTLS};
use flotilla_protocol::{Configuration, Resolution, resolv_conf};
use serde_json::{Value, json};

use crate::agents::tunnel_bind;

/// The engine network that the switch of an internal network joins before it starts, to reach other hosts and its
/// host's name servers.
pub const UPLINK: &str = "bridge";

/// Maximum size of a configuration in an environment variable. Linux allows 128 KiB.
const VARIABLE_BYTES: usize = 120 * 1024;
const MEMORY_BYTES: u64 = 64 << 20;
const PROCESSES: u64 = 64;

/// The switch of a network on a node.
#[derive(Debug, Clone, Copy)]
pub struct Switch<'a> {
    /// The engine's name of its image.
    pub image: &'a str,
    /// The engine's name of the network.
    pub network: &'a str,
    /// The network's ID in the cluster.
    pub id: &'a str,
    /// The cluster's ID.
    pub cluster: &'a str,
    /// The initial configuration.
    pub configuration: &'a Configuration,
}

impl Switch<'_> {
    /// Returns the body for `POST /containers/create`.
    pub fn body(&self) -> Value {
        let address = self.configuration.block.switch();
        let mac = hardware_address(address);
        let mut body = json!({
            "Image": self.image,
            "Env": [format!("{VARIABLE}={}", self.first_configuration())],
            "Labels": {labels::SWITCH: self.id, labels::SWITCH_IMAGE: self.image, labels::CLUSTER: self.cluster},
            // Engines before API 1.44 read it here, later ones from the endpoint.
            "MacAddress": &mac,
            // Successive managers attach to stdin.
            "OpenStdin": true,
            "StdinOnce": false,
            "HostConfig": {
                "NetworkMode": self.network,
                "RestartPolicy": {"Name": "always"},
                // Engines with user namespaces would keep it out of the host's network otherwise.
                "UsernsMode": "host",
                "CapDrop": ["ALL"],
                // DAC_OVERRIDE lets it write to its root file system, which another user owns on such engines.
                "CapAdd": ["NET_ADMIN", "NET_BIND_SERVICE", "DAC_OVERRIDE"],
                "Memory": MEMORY_BYTES,
                "PidsLimit": PROCESSES,
                "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m", "max-file": "1"}},
            },
            "NetworkingConfig": {"EndpointsConfig": {
                self.network: {"IPAMConfig": {"IPv4Address": address.to_string()}, "MacAddress": &mac},
            }},
        });
        self.add_tunnel_access(&mut body["HostConfig"]);
        body
    }

    /// Lets the switch create a TUN device and hand it to the tunnel. It creates the device file itself, so that it can
    /// start and explain the problem on a host without one.
    fn add_tunnel_access(&self, host: &mut Value) {
        host["Binds"] = json!([tunnel_bind(self.cluster)]);
        host["DeviceCgroupRules"] = json!(["c 10:200 rwm"]);
        host["SecurityOpt"] = json!(["no-new-privileges", "label=disable"]);
        // The switch forwards by its own rules and must not act as a router.
        host["Sysctls"] = SWITCH_SYSCTLS.iter().copied().collect();
        if let Some(capabilities) = host["CapAdd"].as_array_mut() {
            capabilities.extend(SWITCH_CAPABILITIES.iter().map(|it| json!(it)));
        }
    }

    /// Serialises the configuration. Omits the names if they do not fit; a manager sends them once the switch runs.
    fn first_configuration(&self) -> String {
        let text = |configuration| {
            serde_json::to_string(configuration).expect("a configuration always serialises")
        };
        let whole = text(self.configuration);
        if whole.len() <= VARIABLE_BYTES {
            return whole;
        }
        text(&Configuration {
            members: Vec::new(),
            resolution: Some(Resolution::default()),
            ..self.configuration.clone()
        })
    }
}

/// Returns the body of the container that writes name servers into the `resolv.conf` of the running container `target`,
/// and exits.
pub fn redirect_body(image: &str, cluster: &str, target: &str, servers: &[Ipv4Addr]) -> Value {
    let mut command = vec![resolv_conf::COMMAND.to_owned()];
    command.extend(servers.iter().map(Ipv4Addr::to_string));
    json!({
        "Image": image,
        "Cmd": command,
        "Labels": {labels::SWITCH: target, labels::CLUSTER: cluster},
        "HostConfig": {
            "NetworkMode": format!("container:{target}"),
            "CapDrop": ["ALL"],
            // With user namespaces, the file belongs to the target's root.
            "UsernsMode": "host",
            "CapAdd": ["DAC_OVERRIDE"],
            "SecurityOpt": ["no-new-privileges"],
            "Memory": MEMORY_BYTES,
            "PidsLimit": PROCESSES,
            "LogConfig": {"Type": "none"},
        },
    })
}

/// Returns a switch's MAC address. Containers cache it, so it must be stable across restarts.
fn hardware_address(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

#[cfg(test)]
mod tests {
    use flotilla_protocol::{Device, NetworkMember};

    use super::*;

    fn configuration() -> Configuration {
        Configuration {
            format: 1,
            revision: 7,
            network: "ov".to_owned(),
            block: "10.99.1.0/24".parse().expect("a block"),
            device: Device {
                vni: 99,
                port: 4793,
                mtu: 1450,
            },
            host: None,
            peers: vec![],
            former: vec![],
            guests: vec![],
            departed: vec![],
            members: vec![],
            own_servers: vec![],
            with_egress: None,
            service_block: None,
            encryption: None,
            virtual_addresses: vec![],
            resolution: None,
        }
    }

    fn body(configuration: &Configuration) -> Value {
        let switch = Switch {
            image: "flotilla-switch:1",
            network: "ov",
            id: "ID",
            cluster: "CLUSTER",
            configuration,
        };
        switch.body()
    }

    #[test]
    fn switch_has_a_fixed_address_and_minimal_privileges() {
        let body = body(&configuration());
        for (path, expected) in [
            (
                "/NetworkingConfig/EndpointsConfig/ov/IPAMConfig/IPv4Address",
                json!("10.99.1.254"),
            ),
            (
                "/NetworkingConfig/EndpointsConfig/ov/MacAddress",
                json!("02:42:0a:63:01:fe"),
            ),
            ("/HostConfig/NetworkMode", json!("ov")),
            ("/HostConfig/CapDrop", json!(["ALL"])),
            (
                "/HostConfig/CapAdd",
                json!(["NET_ADMIN", "NET_BIND_SERVICE", "DAC_OVERRIDE", "MKNOD"]),
            ),
            ("/HostConfig/RestartPolicy/Name", json!("always")),
            ("/Labels/com.flotilla.switch", json!("ID")),
        ] {
            assert_eq!(body.pointer(path), Some(&expected), "{path}");
        }
    }

    #[test]
    fn the_first_configuration_fits_into_a_variable() {
        let check = |members: usize, expected: usize| {
            let member = |_| NetworkMember {
                address: Ipv4Addr::new(10, 99, 1, 2),
                names: vec!["a-name-that-is-not-so-short".to_owned()],
                healthy: true,
                location: None,
            };
            let configuration = Configuration {
                members: (0..members).map(member).collect(),
                ..configuration()
            };
            let body = body(&configuration);
            let variable = body["Env"][0].as_str().expect("a variable");
            assert!(variable.len() < 128 * 1024, "{}", variable.len());
            let (_, text) = variable.split_once('=').expect("a value");
            let read: Configuration = serde_json::from_str(text).expect("a configuration");
            assert_eq!(read.members.len(), expected);
        };
        check(100, 100);
        check(10_000, 0);
    }
}
