//! The objects of each team.
//!
//! **Invariant**: the cost of a query depends only on what the team owns.

use std::sync::Arc;

use flotilla_model::{
    FileId, Network, NetworkId, Placement, RequestId, Service, ServiceFile, ServiceId, TeamName,
    Volume,
};
use serde::{Deserialize, Serialize};

use crate::Cluster;

/// An object that can have an owner.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Object {
    /// A container, also that of a task.
    Container(RequestId),
    /// A service.
    Service(ServiceId),
    /// A network.
    Network(NetworkId),
    /// A volume.
    Volume(String),
    /// A secret or a config.
    File(FileId),
}

impl Cluster {
    /// Returns all objects of a team.
    pub fn objects_of(&self, team: &TeamName) -> impl Iterator<Item = &Object> + use<'_> {
        self.owned_from(team, Object::Container(RequestId::from_bytes([0; 16])))
    }

    /// Returns a team's placements, including those of its tasks.
    pub fn placements_of(
        &self,
        team: &TeamName,
    ) -> impl Iterator<Item = &Arc<Placement>> + use<'_> {
        self.objects_of(team).map_while(|object| {
            let Object::Container(request) = object else {
                return None;
            };
            self.placement(*request)
        })
    }

    /// Returns a team's services.
    pub fn services_of(&self, team: &TeamName) -> impl Iterator<Item = &Arc<Service>> + use<'_> {
        let first = Object::Service(ServiceId::from_number(0));
        self.owned_from(team, first).map_while(|object| {
            let Object::Service(id) = object else {
                return None;
            };
            self.service(*id)
        })
    }

    /// Returns a team's networks.
    pub fn networks_of(&self, team: &TeamName) -> impl Iterator<Item = &Arc<Network>> + use<'_> {
        let first = Object::Network(NetworkId::from_bytes([0; 32]));
        self.owned_from(team, first).map_while(|object| {
            let Object::Network(id) = object else {
                return None;
            };
            self.network(*id)
        })
    }

    /// Returns a team's volumes.
    pub fn volumes_of(&self, team: &TeamName) -> impl Iterator<Item = &Arc<Volume>> + use<'_> {
        let first = Object::Volume(String::new());
        self.owned_from(team, first).map_while(|object| {
            let Object::Volume(name) = object else {
                return None;
            };
            self.volume(name)
        })
    }

    /// Returns a team's secrets and configs, including those that a rotation has retired.
    pub fn files_of(&self, team: &TeamName) -> impl Iterator<Item = &Arc<ServiceFile>> + use<'_> {
        let first = Object::File(FileId::from_number(0));
        self.owned_from(team, first).map_while(|object| {
            let Object::File(id) = object else {
                return None;
            };
            self.files.get(id)
        })
    }

    /// Returns the team of an object, if the object exists and has one.
    pub fn owner_of(&self, object: &Object) -> Option<&TeamName> {
        match object {
            Object::Container(request) => self.placement(*request)?.team.as_ref(),
            Object::Service(id) => self.service(*id)?.team.as_ref(),
            Object::Network(id) => self.network(*id)?.team.as_ref(),
            Object::Volume(name) => self.volume(name)?.team.as_ref(),
            Object::File(id) => self.files.get(id)?.team.as_ref(),
        }
    }

    /// Returns the kind and the name of an object, such as `volume data`, if it exists.
    pub fn describe(&self, object: &Object) -> Option<String> {
        Some(match object {
            Object::Container(request) => format!("container {}", self.placement(*request)?.name),
            Object::Service(id) => format!("service {}", self.service(*id)?.name),
            Object::Network(id) => format!("network {}", self.network(*id)?.name),
            Object::Volume(name) => {
                format!("volume {}", self.volume(name)?.spec.name)
            }
            Object::File(id) => {
                let file = self.files.get(id)?;
                format!("{} {}", file.kind, file.name)
            }
        })
    }

    fn owned_from(
        &self,
        team: &TeamName,
        first: Object,
    ) -> impl Iterator<Item = &Object> + use<'_> {
        let team = team.clone();
        let from = self.index.owned.range((team.clone(), first)..);
        from.map_while(move |(owner, object)| (*owner == team).then_some(object))
    }
}
