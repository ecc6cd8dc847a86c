//! Gives objects another owner.
//!
//! **Invariant**: an assignment leaves a team within its quota, and takes nothing away that one of its objects uses.

use std::collections::BTreeSet;

use api_compat::swarm::file_spec::Kind;
use flotilla_model::{
    Grant, Name, Network, NodeId, Placement, Service, ServiceFile, TeamName, Volume, VolumeSpec,
};

use crate::service_networks::referenced_networks;
use crate::{Cluster, Object, Refusal, files, port_owners, services, volumes};

impl Cluster {
    /// Returns the cluster in which these objects belong to a team, or to none. A service takes its tasks along.
    pub fn with_owner(
        &self,
        team: Option<&TeamName>,
        objects: &BTreeSet<Object>,
    ) -> Result<Self, Refusal> {
        if let Some(team) = team {
            self.team(team)?;
        }
        let mut changed = self.with_tasks(objects);
        changed.retain(|object| self.owner_of(object) != team);
        let mut next = self.clone();
        for object in &changed {
            next.set_owner(object, team)?;
        }
        if let Some(team) = team {
            let more = next.team_usage(team).saturating_sub(self.team_usage(team));
            self.check_quota(Some(team), more)?;
        }
        let former = changed.iter().filter_map(|object| self.owner_of(object));
        for team in former.chain(team).collect::<BTreeSet<_>>() {
            next.check_used_objects(team, &changed)?;
        }
        for object in &changed {
            if let Object::Container(request) = object
                && let Some(group) = self
                    .placement(*request)
                    .and_then(|before| before.ingress_group())
                && let Some(other) = next.member_of_group(group)
            {
                let why = format!("it shares its ingress ports with container {}", other.name);
                return Err(next.not_assignable(object, why));
            }
            if let Some(port) = port_owners::shared_port(&next, object) {
                let why =
                    format!("it shares port {port} with a container or service of another owner");
                return Err(next.not_assignable(object, why));
            }
        }
        Ok(next)
    }

    /// Returns the cluster in which a volume that a node has is recorded, without a team.
    pub fn with_volume_on(&self, node: NodeId, spec: VolumeSpec) -> Result<Self, Refusal> {
        let volume = Object::Volume(spec.name.clone());
        let mut next = self.with_owner(None, &BTreeSet::from([volume]))?;
        volumes::add_volume(&mut next, None, spec, Some(node), true)?;
        Ok(next)
    }

    /// Returns the objects, and the containers of those that are services.
    pub fn with_tasks(&self, objects: &BTreeSet<Object>) -> BTreeSet<Object> {
        let mut all = objects.clone();
        for object in objects {
            if let Object::Service(id) = object {
                let requests = self.tasks_of(*id).filter_map(|task| task.request);
                all.extend(
                    requests
                        .filter(|it| self.placement(*it).is_some())
                        .map(Object::Container),
                );
            }
        }
        all
    }

    /// An object that has been removed meanwhile is skipped.
    fn set_owner(&mut self, object: &Object, team: Option<&TeamName>) -> Result<(), Refusal> {
        let team = team.cloned();
        match object {
            Object::Container(request) => {
                let Some(placement) = self.placement(*request).map(|it| Placement::clone(it))
                else {
                    return Ok(());
                };
                if let Some(why) = bound_to_owner(&placement) {
                    return Err(self.not_assignable(object, why.to_owned()));
                }
                self.put(Placement { team, ..placement });
            }
            Object::Service(id) => services::edit_service(self, *id, |service| service.team = team),
            Object::Network(id) => {
                if let Some(network) = self.network(*id).map(|it| Network::clone(it)) {
                    self.put_network(Network { team, ..network });
                }
            }
            Object::Volume(name) => {
                let known = self.volumes.get(&Name::volume(name));
                if let Some(volume) = known.map(|it| Volume::clone(it)) {
                    self.put_volume(Volume { team, ..volume });
                }
            }
            Object::File(id) => {
                if let Some(file) = self.files.get(id).map(|it| ServiceFile::clone(it)) {
                    self.index.remove_file(&file);
                    files::put_file(self, ServiceFile { team, ..file });
                }
            }
        }
        Ok(())
    }

    /// Fails if a container or service of the team uses another owner's object, and one of the two has changed.
    fn check_used_objects(
        &self,
        name: &TeamName,
        changed: &BTreeSet<Object>,
    ) -> Result<(), Refusal> {
        let team = self.team(name)?;
        let is_granted = |used: &Object| {
            let Object::Network(id) = used else {
                return false;
            };
            self.network(*id)
                .is_some_and(|it| team.has(&Grant::Network(it.name.clone())))
        };
        let containers = self
            .placements_of(name)
            .map(|it| (Object::Container(it.request), used_by_container(self, it)));
        let services = self
            .services_of(name)
            .map(|it| (Object::Service(it.id), used_by_service(self, it)));
        for (user, all_used) in containers.chain(services) {
            for used in all_used
                .iter()
                .filter(|it| changed.contains(it) || changed.contains(&user))
            {
                if let Some(described) = self.describe(used)
                    && self.owner_of(used) != Some(name)
                    && !is_granted(used)
                {
                    return Err(Refusal::Inseparable {
                        user: self.describe(&user).unwrap_or_default(),
                        used: described,
                    });
                }
            }
        }
        Ok(())
    }

    fn not_assignable(&self, object: &Object, why: String) -> Refusal {
        let object = self.describe(object).unwrap_or_default();
        Refusal::NotAssignable { object, why }
    }
}

/// Returns why a container must be recreated to get another owner.
fn bound_to_owner(placement: &Placement) -> Option<&'static str> {
    if placement.if_lost.socket.is_some() {
        Some("its Docker socket has its owner's rights. Remove it, and let the new owner create it")
    } else if placement.deploy.is_some() {
        Some("it is part of a deploy in progress: try again")
    } else if placement.if_lost.has_files {
        Some("it has files that its owner has uploaded. Remove it, and let the new owner create it")
    } else {
        placement
            .original
            .is_some()
            .then_some("it is being rescheduled: try again")
    }
}

fn used_by_container(cluster: &Cluster, placement: &Placement) -> Vec<Object> {
    let certificate = placement
        .ingress
        .as_ref()
        .and_then(|ingress| ingress.certificate_secret());
    let certificate = certificate.and_then(|name| cluster.file_named(Kind::Secret, &name));
    let volumes = placement.volumes.iter().cloned().map(Object::Volume);
    volumes
        .chain(placement.networks.iter().copied().map(Object::Network))
        .chain(certificate.map(|secret| Object::File(secret.id)))
        .collect()
}

fn used_by_service(cluster: &Cluster, service: &Service) -> Vec<Object> {
    let files = cluster
        .files_used_by(service)
        .map(|file| Object::File(file.id));
    files
        .chain(referenced_networks(service).map(Object::Network))
        .collect()
}
