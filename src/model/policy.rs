//! The settings by which the cluster decides. They are in the state, so that all managers decide alike.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;
use std::time::Duration;

use flotilla_switch::Subnet;
use serde::{Deserialize, Serialize};

use crate::{HostOptions, Resources};

/// The settings by which the cluster decides. A container's own settings win.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// The range for host ports that the cluster chooses.
    pub random_ports: RandomPorts,
    /// The strategy that chooses among the nodes that fit.
    pub strategy: Strategy,
    /// The largest number of containers on a node whose labels set no limit.
    pub slots: Option<u32>,
    /// The CPU and memory that stay free on each node for its system.
    pub reserve: Resources,
    /// The extra share of the rest that may be reserved, in thousandths.
    pub overcommit_per_mille: u64,
    /// The CPU and memory that a container gets if it states none.
    pub default_claim: Resources,
    /// The reaction to creates after which the cluster could not lose each of its nodes.
    pub survive_node_loss: SurviveNodeLoss,
    /// What becomes of containers with a restart policy once their node is lost.
    pub on_node_loss: OnNodeLoss,
    /// The time for which an engine may be away while its host answers, before its node counts as lost.
    pub engine_grace: Duration,
    /// The time for which nothing is rescheduled after most nodes have become unreachable together.
    pub outage_grace: Duration,
    /// The time for which a rescheduled container is kept, stopped, on its former node. Zero removes it at once.
    pub keep_replaced: Duration,
    /// The silence after which a node counts as lost.
    pub node_timeout: Duration,
    /// The addresses from which networks that cross hosts get their subnets.
    pub overlay_pool: Subnet,
    /// The driver of networks whose client names none.
    pub default_network_driver: NetworkDriver,
    /// Whether containers move by themselves when nodes are not as full as the strategy wants them.
    pub rebalance: Rebalance,
    /// What is done in a cluster of several nodes with a bind whose path does not exist on the node.
    pub missing_bind: MissingBind,
    /// The options that services may set by the label `com.flotilla.hostconfig`.
    pub service_hostconfig: HostOptions,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            random_ports: RandomPorts::default(),
            strategy: Strategy::default(),
            slots: None,
            reserve: Resources::ZERO,
            overcommit_per_mille: 0,
            default_claim: Resources::ZERO,
            survive_node_loss: SurviveNodeLoss::default(),
            on_node_loss: OnNodeLoss::default(),
            engine_grace: Duration::from_secs(30),
            outage_grace: Duration::from_mins(10),
            keep_replaced: Duration::from_hours(24),
            node_timeout: Duration::from_secs(3),
            overlay_pool: Subnet::around(Ipv4Addr::new(10, 128, 0, 0), 9).expect("at most 32 bits"),
            default_network_driver: NetworkDriver::default(),
            rebalance: Rebalance::default(),
            missing_bind: MissingBind::default(),
            service_hostconfig: HostOptions::default(),
        }
    }
}

/// The range of host ports that the cluster chooses from, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RandomPorts {
    /// The first port.
    pub first: u16,
    /// The last port.
    pub last: u16,
}

impl Default for RandomPorts {
    /// Avoids the ports that engines (from 32768) and outgoing connections take.
    fn default() -> Self {
        Self {
            first: 10_000,
            last: 29_999,
        }
    }
}

/// The strategy that chooses among the nodes that fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Strategy {
    /// The node with the most resources left. Containers spread over the nodes.
    #[default]
    Spread,
    /// The node with the least resources left. Containers fill one node after the other.
    Binpack,
    /// Any node.
    Random,
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Spread => "spread",
            Self::Binpack => "binpack",
            Self::Random => "random",
        })
    }
}

/// An error for a word that is no strategy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is no strategy: it is spread, binpack or random")]
pub struct NoStrategy(String);

impl FromStr for Strategy {
    type Err = NoStrategy;

    fn from_str(text: &str) -> Result<Self, NoStrategy> {
        let all = [
            ("spread", Self::Spread),
            ("binpack", Self::Binpack),
            ("bin-pack", Self::Binpack),
            ("random", Self::Random),
        ];
        api_compat::lenient::keyword(text, &all).ok_or_else(|| NoStrategy(text.to_owned()))
    }
}

/// The reaction to a create, start or update after which the cluster could not lose each of its nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SurviveNodeLoss {
    /// No check.
    #[default]
    Off,
    /// A warning: to the client for a create, otherwise in the log.
    Warn,
    /// A refusal.
    Refuse,
}

/// What becomes of a container once its node is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnNodeLoss {
    /// It is made anew on another node.
    #[default]
    Move,
    /// It waits for its node.
    Hold,
}

/// The driver of networks whose client names none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NetworkDriver {
    /// All containers of a network are on one node.
    #[default]
    Bridge,
    /// Networks cross hosts.
    Overlay,
}

/// The reaction to nodes that are not as full as the strategy wants them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rebalance {
    /// A warning in `docker info`.
    #[default]
    Off,
    /// Containers move by themselves, a few at a time.
    Auto,
}

/// The reaction, in a cluster of several nodes, to a bind whose path does not exist on the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MissingBind {
    /// Refuse the container. The path is probably one on the client's own machine.
    #[default]
    Refuse,
    /// Leave it to the engine, which creates an empty folder for `-v` and compose.
    Create,
}

impl Policy {
    /// Returns true if a manager of feature level 1 would not follow these settings.
    pub fn has_newer_settings(&self) -> bool {
        let Self {
            on_node_loss,
            engine_grace,
            node_timeout,
            overlay_pool,
            default_network_driver,
            rebalance,
            missing_bind,
            service_hostconfig,
            ..
        } = Self::default();
        (
            on_node_loss,
            engine_grace,
            node_timeout,
            overlay_pool,
            default_network_driver,
            rebalance,
            missing_bind,
            service_hostconfig,
        ) != (
            self.on_node_loss,
            self.engine_grace,
            self.node_timeout,
            self.overlay_pool,
            self.default_network_driver,
            self.rebalance,
            self.missing_bind,
            self.service_hostconfig,
        )
    }

    /// Returns true if a manager of feature level 2 would not follow these settings.
    pub fn has_rescheduling_settings(&self) -> bool {
        let default = Self::default();
        (self.outage_grace, self.keep_replaced) != (default.outage_grace, default.keep_replaced)
    }

    /// The CPU and memory that may be reserved on a node of this size.
    pub fn allocatable(&self, capacity: Resources) -> Resources {
        let rest = capacity.saturating_sub(self.reserve);
        let more = |amount: u64| {
            let promised = u128::from(amount) * u128::from(1000 + self.overcommit_per_mille) / 1000;
            u64::try_from(promised).unwrap_or(u64::MAX)
        };
        Resources::new(more(rest.cpu_nanos), more(rest.memory_bytes))
    }

    /// The CPU and memory that a container needs. Amounts that it does not state get the default.
    pub fn claim(&self, stated: Resources) -> Resources {
        let or = |stated, default| if stated == 0 { default } else { stated };
        Resources {
            cpu_nanos: or(stated.cpu_nanos, self.default_claim.cpu_nanos),
            memory_bytes: or(stated.memory_bytes, self.default_claim.memory_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_keeps_its_share_and_the_rest_may_be_promised_more_than_once() {
        let policy = Policy {
            reserve: Resources::new(1_000_000_000, 1 << 30),
            overcommit_per_mille: 500,
            default_claim: Resources::new(0, 64 << 20),
            ..Policy::default()
        };
        let has = Resources::new(4_000_000_000, 9 << 30);
        let may = Resources::new(4_500_000_000, 12 << 30);
        assert_eq!(policy.allocatable(has), may);
        assert_eq!(policy.allocatable(Resources::ZERO), Resources::ZERO);
        assert_eq!(Policy::default().allocatable(has), has);
        let claim = |cpu, memory| policy.claim(Resources::new(cpu, memory));
        assert_eq!(claim(0, 0), Resources::new(0, 64 << 20));
        assert_eq!(claim(5, 7), Resources::new(5, 7));
    }
}
