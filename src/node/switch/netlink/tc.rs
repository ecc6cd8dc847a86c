//! Ingress filters for the kernel's `u32` traffic classifier.
//!
//! **Invariant**: while one list replaces another, a frame sees a prefix of one list and the whole of the other. So a
//! rule is never installed without the exceptions that precede it.

use std::io;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::RouteNetlinkMessage::{
    DelQueueDiscipline, DelTrafficFilter, NewQueueDiscipline, NewTrafficFilter,
};
use netlink_packet_route::tc::{
    TcAction, TcActionAttribute, TcActionMirror, TcActionMirrorOption, TcActionOption,
    TcActionType, TcAttribute, TcFilterU32, TcFilterU32Option, TcHandle, TcMessage, TcMirror,
    TcMirrorActionType, TcOption, TcU32Key, TcU32Selector, TcU32SelectorFlags,
};

use super::Socket;
use crate::modules;
use crate::rules::{Action, Protocol, Rule};

/// An arbitrary class. A filter with a class and no action passes the frame to the network stack.
const ANY_CLASS: TcHandle = TcHandle { major: 1, minor: 1 };
/// The starts of the two priority ranges that successive lists alternate between.
const BASE_PRIORITIES: [u16; 2] = [1, 0x4000];

/// The ingress filters of a device.
#[derive(Debug)]
pub struct Filters {
    device: u32,
    /// The device that frames are redirected or mirrored to.
    target: u32,
    rules: Vec<Rule>,
    /// The index of the priority range in use.
    active: usize,
}

impl Filters {
    /// Attaches a new `clsact` qdisc to a device, which discards any existing filters.
    pub fn new(socket: &mut Socket, device: u32, target: u32) -> io::Result<Self> {
        let mut qdisc = TcMessage::with_index(device.cast_signed());
        qdisc.header.handle.major = TcHandle::CLSACT.major;
        qdisc.header.parent = TcHandle::CLSACT;
        qdisc.attributes = vec![TcAttribute::Kind("clsact".to_owned())];
        // Usually there is none to delete.
        drop(socket.execute(&DelQueueDiscipline(qdisc.clone()), 0));
        let created = socket.execute(&NewQueueDiscipline(qdisc), NLM_F_CREATE | NLM_F_EXCL);
        created.map_err(|error| modules::CLSACT.explain(error))?;
        Ok(Self {
            device,
            target,
            rules: Vec::new(),
            active: 0,
        })
    }

    /// Replaces all filters.
    pub fn replace(&mut self, socket: &mut Socket, rules: Vec<Rule>) -> io::Result<()> {
        if rules == self.rules {
            return Ok(());
        }
        let next = 1 - self.active;
        for (priority, rule) in (BASE_PRIORITIES[next]..).zip(&rules) {
            // A failed attempt may have left a filter at this priority.
            drop(self.remove(socket, priority, rule.protocol));
            let filter = filter(self.device, self.target, priority, rule);
            let created = socket.execute(&NewTrafficFilter(filter), NLM_F_CREATE | NLM_F_EXCL);
            created.map_err(|error| modules::FILTERS.explain(error))?;
        }
        let old: Vec<_> = (BASE_PRIORITIES[self.active]..).zip(&self.rules).collect();
        for (priority, rule) in old.into_iter().rev() {
            self.remove(socket, priority, rule.protocol)?;
        }
        self.rules = rules;
        self.active = next;
        Ok(())
    }

    fn remove(&self, socket: &mut Socket, priority: u16, protocol: Protocol) -> io::Result<()> {
        let filter = filter_header(self.device, priority, protocol);
        socket.execute(&DelTrafficFilter(filter), 0)
    }
}

fn filter(device: u32, target: u32, priority: u16, rule: &Rule) -> TcMessage {
    use TcMirrorActionType::{EgressMirror, EgressRedir};

    let selector = TcFilterU32Option::Selector(selector(rule));
    let options = match rule.action {
        Action::Local => [TcFilterU32Option::ClassId(ANY_CLASS), selector],
        Action::Redirect => [selector, mirred(target, EgressRedir, TcActionType::Stolen)],
        Action::Mirror => [selector, mirred(target, EgressMirror, TcActionType::Pipe)],
    };
    let mut filter = filter_header(device, priority, rule.protocol);
    filter.attributes = vec![
        TcAttribute::Kind(TcFilterU32::KIND.to_owned()),
        TcAttribute::Options(options.map(TcOption::U32).into()),
    ];
    filter
}

fn filter_header(device: u32, priority: u16, protocol: Protocol) -> TcMessage {
    let ether_type: u16 = match protocol {
        Protocol::Ip => 0x0800,
        Protocol::Arp => 0x0806,
    };
    let mut filter = TcMessage::with_index(device.cast_signed());
    filter.header.parent.major = TcHandle::CLSACT.major;
    filter.header.parent.minor = TcHandle::MIN_INGRESS;
    filter.header.info = u32::from(priority) << 16 | u32::from(ether_type.to_be());
    filter
}

fn selector(rule: &Rule) -> TcU32Selector {
    let mut selector = TcU32Selector::default();
    selector.flags = TcU32SelectorFlags::Terminal;
    // A rule without keys gets one zeroed key, which matches every frame.
    selector.keys = vec![TcU32Key::default(); rule.keys.len().max(1)];
    selector.nkeys = u8::try_from(selector.keys.len()).unwrap_or(u8::MAX);
    for (slot, key) in selector.keys.iter_mut().zip(&rule.keys) {
        slot.off = key.offset;
        slot.val = key.value;
        slot.mask = key.mask;
    }
    selector
}

/// Returns the action that sends frames out of the device `target`.
fn mirred(target: u32, mode: TcMirrorActionType, verdict: TcActionType) -> TcFilterU32Option {
    let mut parameters = TcMirror::default();
    parameters.generic.action = verdict;
    parameters.eaction = mode;
    parameters.ifindex = target;
    let option = TcActionOption::Mirror(TcActionMirrorOption::Parms(parameters));
    let mut action = TcAction::default();
    action.attributes = vec![
        TcActionAttribute::Kind(TcActionMirror::KIND.to_owned()),
        TcActionAttribute::Options(vec![option]),
    ];
    TcFilterU32Option::Action(vec![action])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::message::{Payload, attribute};
    use crate::rules::Key;

    const TCMSG_LEN: usize = 20;
    const TCA_OPTIONS: u16 = 2;
    const TCA_U32_SEL: u16 = 5;
    const TCA_U32_ACT: u16 = 7;
    const TC_U32_TERMINAL: u8 = 1;
    const TCA_ACT_OPTIONS: u16 = 2;
    const TCA_MIRRED_PARMS: u16 = 2;
    const TCA_EGRESS_REDIR: i32 = 1;
    const TCA_EGRESS_MIRROR: i32 = 2;
    const TC_ACT_PIPE: i32 = 3;
    const TC_ACT_STOLEN: i32 = 4;

    fn options(action: Action) -> Vec<u8> {
        let key = Key {
            offset: 12,
            value: 0x0a63_0100,
            mask: 0xffff_ff00,
        };
        let rule = Rule {
            protocol: Protocol::Ip,
            keys: vec![key],
            action,
        };
        let filter = Payload::encode(&filter(2, 5, 9, &rule));
        let options = attribute(filter.bytes(), TCMSG_LEN, TCA_OPTIONS);
        options.expect("options").to_vec()
    }

    #[test]
    fn keys_are_in_network_byte_order() {
        let options = options(Action::Local);
        let selector = attribute(&options, 0, TCA_U32_SEL).expect("a selector");
        assert_eq!(selector[..4], [TC_U32_TERMINAL, 0, 1, 0]);
        assert_eq!(selector[16..24], [255, 255, 255, 0, 10, 99, 1, 0]);
        assert_eq!(selector[24..28], 12i32.to_ne_bytes());
        assert_eq!(selector.len(), 32);
        assert_eq!(attribute(&options, 0, TCA_U32_ACT), None);
    }

    #[test]
    fn frames_are_redirected_or_mirrored_to_the_target() {
        for (action, verdict, mode) in [
            (Action::Redirect, TC_ACT_STOLEN, TCA_EGRESS_REDIR),
            (Action::Mirror, TC_ACT_PIPE, TCA_EGRESS_MIRROR),
        ] {
            let options = options(action);
            let inner = attribute(&options, 0, TCA_U32_ACT)
                .and_then(|actions| attribute(actions, 0, 1))
                .and_then(|action| attribute(action, 0, TCA_ACT_OPTIONS))
                .and_then(|options| attribute(options, 0, TCA_MIRRED_PARMS));
            let parameters = inner.expect("parameters");
            assert_eq!(parameters[8..12], verdict.to_ne_bytes());
            assert_eq!(parameters[20..24], mode.to_ne_bytes());
            assert_eq!(parameters[24..28], 5u32.to_ne_bytes());
        }
    }
}
