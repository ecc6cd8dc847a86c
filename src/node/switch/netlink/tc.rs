//! Ingress filters for the kernel's `u32` traffic classifier. Its tables are linked:
//!
//! ```text
//! the veth:         root ── rules
//! the VXLAN device: root ── senders ── rules
//!                      └─── drop
//! ```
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
use crate::rules::{Action, Key, Rule};

/// An arbitrary class. A filter with a class and no action passes the frame to the network stack.
const ANY_CLASS: TcHandle = TcHandle { major: 1, minor: 1 };
/// The priority of the only classifier, and `ETH_P_ALL`.
const PRIORITY: u32 = 1;
const ALL_PROTOCOLS: u16 = 3;
/// The handles of the tables. An entry's handle is that of its table plus its position. 0 stands for the root table.
const ROOT: u32 = 0;
const RULES: u32 = 1 << 20;
const SENDERS: u32 = 2 << 20;
/// The starts of the two ranges of positions that successive lists alternate between.
const BASE_POSITIONS: [u32; 2] = [1, 0x800];
/// Positions have 12 bits.
const MAX_ENTRIES: usize = 0x7ff;

/// The ingress filters of a device.
#[derive(Debug)]
pub struct Filters {
    /// The device that frames are redirected or mirrored to.
    target: u32,
    rules: Table,
}

/// The hosts whose packets reach the [`Filters`] of a VXLAN device.
#[derive(Debug)]
pub struct Senders(Table);

/// An ordered list of entries. A frame that matches none continues in the table that linked to this one.
#[derive(Debug)]
struct Table {
    device: u32,
    handle: u32,
    entries: Vec<Entry>,
    /// The index of the range of positions in use.
    active: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    keys: Vec<Key>,
    step: Step,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Continues in this table.
    Link(u32),
    /// Ends with this action, towards this device.
    Act(Action, u32),
}

impl Filters {
    /// Attaches a new `clsact` qdisc to a device, which discards any existing filters.
    pub fn new(socket: &mut Socket, device: u32, target: u32) -> io::Result<Self> {
        attach(socket, device)?;
        let rules = Table::new(socket, device, RULES)?;
        add(socket, device, ROOT, 1, &Entry::always(Step::Link(RULES)))?;
        Ok(Self { target, rules })
    }

    /// Like [`Self::new`], but only frames of the [`Senders`] reach the rules. The others, and those that match no rule,
    /// are redirected to `sink`. That drops them without the module `act_gact`, which not all kernels have.
    pub fn with_senders(
        socket: &mut Socket,
        device: u32,
        target: u32,
        sink: u32,
    ) -> io::Result<(Self, Senders)> {
        attach(socket, device)?;
        let discard = Entry::always(Step::Act(Action::Redirect, sink));
        add(socket, device, ROOT, 2, &discard)?;
        let rules = Table::new(socket, device, RULES)?;
        let senders = Table::new(socket, device, SENDERS)?;
        add(socket, device, ROOT, 1, &Entry::always(Step::Link(SENDERS)))?;
        Ok((Self { target, rules }, Senders(senders)))
    }

    /// Replaces all rules. After an error, the filters must be created again.
    pub fn replace(&mut self, socket: &mut Socket, rules: Vec<Rule>) -> io::Result<()> {
        let entries = rules.into_iter().map(|rule| Entry {
            keys: rule.all_keys(),
            step: Step::Act(rule.action, self.target),
        });
        self.rules.replace(socket, entries.collect())
    }
}

impl Senders {
    /// Replaces all senders, each of which is a match. After an error, the filters must be created again.
    pub fn replace(&mut self, socket: &mut Socket, senders: Vec<Vec<Key>>) -> io::Result<()> {
        let step = Step::Link(RULES);
        let entries = senders.into_iter().map(|keys| Entry { keys, step });
        self.0.replace(socket, entries.collect())
    }
}

impl Table {
    fn new(socket: &mut Socket, device: u32, handle: u32) -> io::Result<Self> {
        create(
            socket,
            filter(device, handle, vec![TcFilterU32Option::Divisor(1)]),
        )?;
        Ok(Self {
            device,
            handle,
            entries: Vec::new(),
            active: 0,
        })
    }

    fn replace(&mut self, socket: &mut Socket, entries: Vec<Entry>) -> io::Result<()> {
        if entries == self.entries {
            return Ok(());
        }
        if entries.len() > MAX_ENTRIES {
            let count = entries.len();
            return Err(io::Error::other(format!(
                "it needs {count} filters, and the kernel holds {MAX_ENTRIES}: use the network on fewer nodes"
            )));
        }
        let next = 1 - self.active;
        for (position, entry) in (BASE_POSITIONS[next]..).zip(&entries) {
            add(socket, self.device, self.handle, position, entry)?;
        }
        let old = Vec::from_iter((BASE_POSITIONS[self.active]..).take(self.entries.len()));
        for position in old.into_iter().rev() {
            let entry = filter_header(self.device, self.handle | position);
            socket.execute(&DelTrafficFilter(entry), 0)?;
        }
        self.entries = entries;
        self.active = next;
        Ok(())
    }
}

impl Entry {
    const fn always(step: Step) -> Self {
        Self {
            keys: Vec::new(),
            step,
        }
    }

    fn options(&self) -> Vec<TcFilterU32Option> {
        use TcFilterU32Option::{ClassId, Link, Selector};
        use TcMirrorActionType::{EgressMirror, EgressRedir};

        let mut selector = selector(&self.keys);
        if matches!(self.step, Step::Act(..)) {
            selector.flags = TcU32SelectorFlags::Terminal;
        }
        let step = match self.step {
            Step::Link(table) => Link(table),
            Step::Act(Action::Local, _) => ClassId(ANY_CLASS),
            Step::Act(Action::Redirect, to) => mirred(to, EgressRedir, TcActionType::Stolen),
            Step::Act(Action::Mirror, to) => mirred(to, EgressMirror, TcActionType::Pipe),
        };
        vec![Selector(selector), step]
    }
}

fn attach(socket: &mut Socket, device: u32) -> io::Result<()> {
    let mut qdisc = TcMessage::with_index(device.cast_signed());
    qdisc.header.handle.major = TcHandle::CLSACT.major;
    qdisc.header.parent = TcHandle::CLSACT;
    qdisc.attributes = vec![TcAttribute::Kind("clsact".to_owned())];
    // Usually there is none to delete.
    drop(socket.execute(&DelQueueDiscipline(qdisc.clone()), 0));
    let created = socket.execute(&NewQueueDiscipline(qdisc), NLM_F_CREATE | NLM_F_EXCL);
    created.map_err(|error| modules::CLSACT.explain(error))
}

fn add(
    socket: &mut Socket,
    device: u32,
    table: u32,
    position: u32,
    entry: &Entry,
) -> io::Result<()> {
    let mut options = entry.options();
    options.extend((table != ROOT).then_some(TcFilterU32Option::Hash(table)));
    create(socket, filter(device, table | position, options))
}

fn create(socket: &mut Socket, filter: TcMessage) -> io::Result<()> {
    let created = socket.execute(&NewTrafficFilter(filter), NLM_F_CREATE | NLM_F_EXCL);
    created.map_err(|error| modules::FILTERS.explain(error))
}

fn filter(device: u32, handle: u32, options: Vec<TcFilterU32Option>) -> TcMessage {
    let mut filter = filter_header(device, handle);
    filter.attributes = vec![
        TcAttribute::Kind(TcFilterU32::KIND.to_owned()),
        TcAttribute::Options(options.into_iter().map(TcOption::U32).collect()),
    ];
    filter
}

fn filter_header(device: u32, handle: u32) -> TcMessage {
    let mut filter = TcMessage::with_index(device.cast_signed());
    filter.header.handle = handle.into();
    filter.header.parent.major = TcHandle::CLSACT.major;
    filter.header.parent.minor = TcHandle::MIN_INGRESS;
    filter.header.info = PRIORITY << 16 | u32::from(ALL_PROTOCOLS.to_be());
    filter
}

fn selector(keys: &[Key]) -> TcU32Selector {
    let mut selector = TcU32Selector::default();
    // An entry without keys gets one zeroed key, which matches every frame.
    selector.keys = vec![TcU32Key::default(); keys.len().max(1)];
    selector.nkeys = u8::try_from(selector.keys.len()).unwrap_or(u8::MAX);
    for (slot, key) in selector.keys.iter_mut().zip(keys) {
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
        let entry = Entry {
            keys: vec![key],
            step: Step::Act(action, 5),
        };
        let filter = Payload::encode(&filter(2, RULES | 9, entry.options()));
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
