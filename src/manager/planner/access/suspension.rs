//! Refuses the credentials that a restore has brought back, and lists them for the admin who confirms them.
//!
//! **Invariant**: root on a manager's host is never suspended, so somebody can always confirm.

use api_compat::protocol::error::ApiError;
use flotilla_model::{Caller, ClientRole, TeamName};
use flotilla_state::Cluster;
use jiff::Timestamp;

use super::accounts::Account;

/// What ends a suspension.
pub const REMEDY: &str = "run `flotilla manager confirm-restore` as root on a manager's host";

/// Fails if a caller's certificate or the grants of its team are suspended.
pub fn check_caller(cluster: &Cluster, caller: &Caller) -> Result<(), ApiError> {
    let Some(suspension) = cluster.suspension() else {
        return Ok(());
    };
    if (caller.certificate).is_some_and(|serial| cluster.is_suspended(serial)) {
        return Err(refusal(&format!("the certificate of {caller}")));
    }
    match &caller.team {
        Some(team) if caller.role == ClientRole::Deployer && suspension.teams.contains(team) => {
            Err(refusal(&format!("team {team}")))
        }
        Some(_) | None => Ok(()),
    }
}

/// Fails if an account is suspended. That includes unlisted ones, which may have been refused since the backup.
pub(super) fn check_account(cluster: &Cluster, account: &Account) -> Result<(), ApiError> {
    let is_allowed = cluster.suspension().is_none_or(|suspension| match account {
        Account::Privileged => true,
        Account::Named(name) => name
            .parse()
            .is_ok_and(|name| suspension.confirmed_users.contains(&name)),
        Account::Nameless(_) | Account::Unknown => false,
    });
    match is_allowed {
        true => Ok(()),
        false => Err(refusal(&format!("the account {}", account.name()))),
    }
}

/// Describes each credential that a confirmation would bring back.
pub fn list(cluster: &Cluster, now: Timestamp) -> Vec<String> {
    let Some(suspension) = cluster.suspension() else {
        return Vec::new();
    };
    let rights = |role: ClientRole, team: Option<&TeamName>| match team {
        Some(team) => format!("{role} in team {team}"),
        None => role.to_string(),
    };
    let certificates = cluster
        .certificates()
        .filter(|it| it.is_valid(now) && cluster.is_suspended(it.serial))
        .map(|it| {
            let rights = rights(it.access.role, it.access.team.as_ref());
            format!("certificate {} ({}): {rights}", it.name, it.serial)
        });
    let users = cluster
        .users()
        .filter(|it| !suspension.confirmed_users.contains(&it.name))
        .filter_map(|it| {
            let rights = rights(it.role?, it.team.as_ref());
            Some(format!("user {}: {rights}", it.name))
        });
    let teams = cluster
        .teams()
        .filter(|it| suspension.teams.contains(&it.name))
        .flat_map(|team| {
            let grants = team.grants.iter();
            grants.map(|grant| format!("grant of team {}: {grant}", team.name))
        });
    let mut all: Vec<_> = certificates.chain(users).chain(teams).collect();
    all.sort();
    if super::accounts::admits_unlisted(cluster) {
        all.push("every unlisted account that can open a manager's socket: admin".to_owned());
    }
    all
}

fn refusal(what: &str) -> ApiError {
    ApiError::forbidden(format!(
        "{what} is suspended, because the managers were restored from an earlier state: {REMEDY}"
    ))
}

#[cfg(test)]
mod tests {
    use flotilla_model::{Policy, Serial, SocketScope, Team, User};
    use flotilla_state::{Command, TeamStep};

    use super::*;
    use crate::access::accounts::{are_restricted, caller_of};
    use crate::view::testing::World;

    const SERIAL: Serial = Serial::from_bytes([1; 16]);

    fn add_user(world: &mut World, name: &str) {
        let user = User {
            name: name.parse().unwrap(),
            role: Some(ClientRole::Viewer),
            team: None,
        };
        world.apply(Command::SetUser { user });
    }

    fn restored() -> World {
        let mut world = World::with_teams(1);
        world.apply(Command::SetPolicy(Policy {
            refuses_unlisted_users: true,
            ..Policy::default()
        }));
        world.apply(Command::RecordCertificate {
            serial: SERIAL,
            name: "alice".parse().unwrap(),
            expires: Timestamp::MAX,
            access: Default::default(),
        });
        add_user(&mut world, "ann");
        add_user(&mut world, "bob");
        let before = Team::new("shop".parse().unwrap());
        let mut after = Box::new(before.clone());
        after.grants.insert("builds".parse().unwrap());
        let before = Some(Box::new(before));
        let step = TeamStep::Set { before, after };
        world.apply(Command::StepTeam { step });
        world.cluster.suspend_credentials(1);
        world
    }

    /// Returns the clients that are refused.
    fn refused(cluster: &Cluster) -> Vec<String> {
        let team = |name: &str| name.parse::<TeamName>().unwrap();
        let callers = [
            Caller::local(),
            Caller::holder_of(cluster.certificate(SERIAL).unwrap()),
            SocketScope::Deployer(team("shop")).caller(),
            SocketScope::Deployer(team("blog")).caller(),
            SocketScope::Discovery(Some(team("shop"))).caller(),
        ];
        let named = |name: &str| Account::Named(name.to_owned());
        let accounts = [Account::Privileged, named("ann"), named("bob")];
        let callers = callers.iter().map(|it| check_caller(cluster, it).err());
        let accounts = accounts.iter().map(|it| caller_of(cluster, it).err());
        let subject = |error: ApiError| {
            assert!(error.message.ends_with(REMEDY), "{}", error.message);
            error.message.split(" is ").next().unwrap().to_owned()
        };
        callers.chain(accounts).flatten().map(subject).collect()
    }

    #[test]
    fn what_is_listed_is_refused_until_it_is_confirmed() {
        let mut world = restored();
        add_user(&mut world, "bob");
        assert_eq!(
            refused(&world.cluster),
            ["the certificate of alice", "team shop", "the account ann"]
        );
        assert_eq!(
            list(&world.cluster, Timestamp::UNIX_EPOCH),
            [
                &format!("certificate alice ({SERIAL}): admin"),
                "grant of team shop: builds",
                "user ann: viewer",
            ]
        );
        world.apply(Command::ConfirmRestore);
        assert_eq!(refused(&world.cluster), [""; 0]);
    }

    #[test]
    fn unlisted_accounts_are_suspended_too() {
        let mut world = World::new(1);
        world.cluster.suspend_credentials(1);
        assert!(are_restricted(&world.cluster));
        for account in [
            Account::Named("eve".to_owned()),
            Account::Nameless(7),
            Account::Unknown,
        ] {
            assert!(caller_of(&world.cluster, &account).is_err());
        }
        let listed = list(&world.cluster, Timestamp::UNIX_EPOCH);
        assert!(listed[0].starts_with("every unlisted account"));
    }
}
