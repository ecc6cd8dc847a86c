//! The label that records which ingress ports a task's container serves.
//!
//! The managers listen on a service's published ports. On its node, each task has a different host port, which the
//! engine assigns at every start. The label maps published ports to container ports: `8080:80/tcp 8443:443/tcp`.
//!
//! **Invariant**: everything that ingress needs to know about a task is on its container, so no lookup can be stale.

/// A published service port and the container port it routes to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct IngressPort {
    /// The port that the managers listen on.
    pub published: u16,
    /// The container's port.
    pub target: u16,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
}

/// Formats the label's value. Tasks without ingress ports have an empty label.
pub fn write(ports: &[IngressPort]) -> String {
    let ports = ports.iter().map(|port| {
        let IngressPort {
            published,
            target,
            protocol,
        } = port;
        format!("{published}:{target}/{protocol}")
    });
    ports.collect::<Vec<_>>().join(" ")
}

/// Parses the label, skipping invalid entries.
pub fn read(label: &str) -> Vec<IngressPort> {
    let read = |port: &str| {
        let (published, target) = port.split_once(':')?;
        let (target, protocol) = target.split_once('/')?;
        Some(IngressPort {
            published: published.parse().ok().filter(|number| *number > 0)?,
            target: target.parse().ok()?,
            protocol: protocol.to_owned(),
        })
    };
    label.split_whitespace().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_round_trip() {
        let port = |published, target, protocol: &str| IngressPort {
            published,
            target,
            protocol: protocol.to_owned(),
        };
        let ports = [port(8080, 80, "tcp"), port(53, 53, "udp")];
        assert_eq!(write(&ports), "8080:80/tcp 53:53/udp");
        assert_eq!(read(&write(&ports)), ports);
        assert_eq!(
            read(" 1:2/tcp 0:80/tcp x:1/tcp 1:2 99999:1/tcp"),
            [port(1, 2, "tcp")]
        );
        assert_eq!(read(&write(&[])), []);
    }
}
