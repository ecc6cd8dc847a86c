//! Decides what a manager does by itself: it gives votes to those that have caught up, and sees that its own address is known.
//!
//! **Invariant**: only the manager that leads changes the members.

use raft_store::{Change, Status, to_promote};

use crate::contact::Contact;

/// What follows from what a manager knows of the others.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Duty {
    Nothing,
    /// This manager leads, and makes these changes.
    Change(Vec<Change>),
    /// The leader is to write down this manager's address.
    TellLeader,
}

/// Decides what to do. `address` is where this manager listens for others.
pub(super) fn duty(status: &Status, address: Option<&str>) -> Duty {
    let Some(me) = status.members.get(&status.member) else {
        return Duty::Nothing;
    };
    let known = Contact::read(&me.context);
    let news = address.map(Contact::at);
    let news = news.filter(|news| known.as_ref() != Some(news));
    if !status.is_leader() {
        return match (status.leader, &news) {
            (Some(_), Some(_)) => Duty::TellLeader,
            _ => Duty::Nothing,
        };
    }
    let promotions = to_promote(status).into_iter().map(Change::Promote);
    let news = news.map(|contact| Change::Add {
        member: status.member,
        context: contact.write(),
    });
    let changes: Vec<_> = news.into_iter().chain(promotions).collect();
    match changes.is_empty() || status.changing {
        true => Duty::Nothing,
        false => Duty::Change(changes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_store::{MemberId, Peer, Role};

    /// Reads `*v1@a l2@b v3`: the leader is marked, and this manager is number 1.
    fn status(text: &str) -> Status {
        let id = |text: &str| MemberId([text.parse().expect("a number"); 16]);
        let mut status = Status {
            member: id("1"),
            leader: None,
            term: 1,
            last: 10,
            changing: false,
            members: std::collections::BTreeMap::new(),
        };
        for word in text.split_whitespace() {
            let (who, address) = word.split_once('@').unwrap_or((word, ""));
            let member = id(&who[who.len() - 1..]);
            if who.starts_with('*') {
                status.leader = Some(member);
            }
            let context = match address {
                "" => bytes::Bytes::new(),
                address => Contact::at(address).write(),
            };
            let peer = Peer {
                role: if who.contains('v') {
                    Role::Voter
                } else {
                    Role::Learner
                },
                context,
                heard: true,
                replicated: Some(10),
            };
            status.members.insert(member, peer);
        }
        status
    }

    #[test]
    fn the_leader_gives_votes_and_everyone_has_an_address() {
        let check = |text: &str, address: &str, expected: &str| {
            let address = (!address.is_empty()).then_some(address);
            let said = match duty(&status(text), address) {
                Duty::Nothing => String::new(),
                Duty::TellLeader => "tell".to_owned(),
                Duty::Change(changes) => {
                    let one = |change: &Change| match change {
                        Change::Add { member, .. } => format!("address {}", member.0[0]),
                        Change::Promote(member) => format!("vote {}", member.0[0]),
                        Change::Remove(member) => format!("remove {}", member.0[0]),
                    };
                    changes.iter().map(one).collect::<Vec<_>>().join(", ")
                }
            };
            assert_eq!(said, expected, "{text}");
        };
        check("", "a:1", "");
        check("*v1", "", "");
        check("*v1", "a:1", "address 1");
        check("*v1@a:1", "a:1", "");
        check("*v1@a:1", "b:1", "address 1");
        // The second manager votes only once a third one can.
        check("*v1@a:1 l2@b:1", "a:1", "");
        check("*v1@a:1 l2@b:1 l3@c:1", "a:1", "vote 2, vote 3");
        check("l1@a:1 *v2@b:1", "a:1", "");
        check("l1@a:1 *v2@b:1", "c:1", "tell");
        check("l1@a:1 v2@b:1", "c:1", "");
        // It was upgraded.
        let mut older = status("*v1@a:1");
        if let Some(me) = older.members.get_mut(&older.member) {
            me.context = Contact::of("a:1", 0).write();
        }
        assert!(matches!(duty(&older, Some("a:1")), Duty::Change(_)));
    }
}
