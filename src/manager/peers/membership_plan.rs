//! Plans automatic membership changes: promoting learners that have caught up, and updating this manager's contact.
//! Pure.
//!
//! **Invariant**: only the leader changes the membership.

use raft_store::{Change, Status, to_promote};

use crate::contact::Contact;

/// The next step of the membership loop.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Nothing,
    /// Propose these changes as the leader.
    Change(Vec<Change>),
    /// Send this manager's contact to the leader.
    NotifyLeader,
}

/// Returns the next step. `own` is this manager's contact.
pub(super) fn next_action(status: &Status, own: Option<&Contact>) -> Action {
    let Some(me) = status.members.get(&status.member) else {
        return Action::Nothing;
    };
    let known = Contact::read(&me.context);
    let update = own.filter(|own| known.as_ref() != Some(own));
    if !status.is_leader() {
        return match (status.leader, update) {
            (Some(_), Some(_)) => Action::NotifyLeader,
            _ => Action::Nothing,
        };
    }
    let promotions = to_promote(status).into_iter().map(Change::Promote);
    let update = update.map(|contact| Change::Add {
        member: status.member,
        context: contact.write(),
    });
    let changes: Vec<_> = update.into_iter().chain(promotions).collect();
    match changes.is_empty() || status.changing {
        true => Action::Nothing,
        false => Action::Change(changes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::admin_api::Build;
    use raft_store::{MemberId, Peer, Role};

    fn contact(address: &str) -> Contact {
        Contact::at(address, &Build::at("0123abcd"))
    }

    /// Parses `*v1@a l2@b v3`: voters and learners with addresses. `*` marks the leader, and this manager is number 1.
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
                address => contact(address).write(),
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
    fn promotes_learners_and_updates_contacts() {
        let check = |text: &str, address: &str, expected: &str| {
            let own = (!address.is_empty()).then(|| contact(address));
            let actual = match next_action(&status(text), own.as_ref()) {
                Action::Nothing => String::new(),
                Action::NotifyLeader => "tell".to_owned(),
                Action::Change(changes) => {
                    let one = |change: &Change| match change {
                        Change::Add { member, .. } => format!("address {}", member.0[0]),
                        Change::Promote(member) => format!("vote {}", member.0[0]),
                        Change::Remove(member) => format!("remove {}", member.0[0]),
                    };
                    changes.iter().map(one).collect::<Vec<_>>().join(", ")
                }
            };
            assert_eq!(actual, expected, "{text}");
        };
        check("", "a:1", "");
        check("*v1", "", "");
        check("*v1", "a:1", "address 1");
        check("*v1@a:1", "a:1", "");
        check("*v1@a:1", "b:1", "address 1");
        // The second manager is promoted only together with a third.
        check("*v1@a:1 l2@b:1", "a:1", "");
        check("*v1@a:1 l2@b:1 l3@c:1", "a:1", "vote 2, vote 3");
        check("l1@a:1 *v2@b:1", "a:1", "");
        check("l1@a:1 *v2@b:1", "c:1", "tell");
        check("l1@a:1 v2@b:1", "c:1", "");
        // An upgrade has raised the feature level.
        let mut older = status("*v1@a:1");
        if let Some(me) = older.members.get_mut(&older.member) {
            me.context = Contact::of("a:1", 0, None).write();
        }
        assert!(matches!(
            next_action(&older, Some(&contact("a:1"))),
            Action::Change(_)
        ));
    }
}
