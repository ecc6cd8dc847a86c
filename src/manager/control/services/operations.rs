//! Client operations that change the desired state of the swarm and its services. Each commit triggers
//! [reconciliation](flotilla_planner::reconcile).
//!
//! **Invariant**: a client gets its response once the change is committed, and never waits for a task.

use std::sync::Arc;

use flotilla_model::{Caller, Protocol, RequestId, Sealed, Service, ServiceId};
use flotilla_planner::requests::services::spec_change::{ServiceUpdate, Specs, read};
use flotilla_runtime::clock;
use flotilla_state::{Cluster, Command, Refusal};
use futures_util::future::BoxFuture;

use super::Services;
use crate::Error;
use crate::containers::name_generator;
use crate::leader::log::Proposal;

/// The swarm.
impl Services {
    /// Enables swarm mode. An existing swarm is left unchanged.
    pub async fn init_swarm(&self, spec: String, caller: &Caller) -> Result<(), Error> {
        let version = None;
        self.commit_as(Command::SetSwarm { spec, version }, caller)
            .await
    }

    /// Changes the swarm's spec.
    pub async fn update_swarm(
        &self,
        version: u64,
        spec: String,
        caller: &Caller,
    ) -> Result<(), Error> {
        let version = Some(version);
        self.commit_as(Command::SetSwarm { spec, version }, caller)
            .await
    }

    /// Ends the swarm. With `force`, its services are removed.
    pub async fn leave_swarm(&self, force: bool, caller: &Caller) -> Result<(), Error> {
        self.commit_as(Command::LeaveSwarm { force }, caller).await
    }

    pub(super) async fn commit_as(&self, command: Command, caller: &Caller) -> Result<(), Error> {
        let request = RequestId::from_bytes(clock::random_bytes());
        self.core
            .commit_for(request, caller.clone(), command)
            .await
            .map(drop)
    }
}

/// Services.
impl Services {
    /// Creates a service. A repeated request finds the one that it has created.
    pub fn create_service<'a>(
        &'a self,
        spec: String,
        registry_auth: Option<String>,
        request: RequestId,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<ServiceId, Error>> {
        Box::pin(async move {
            let service = ServiceId::from_number(u128::from_be_bytes(*request.as_bytes()));
            let read = read(&spec)?;
            let registry_auth = registry_auth.map(|auth| self.seal_auth(service, &auth));
            // Names and ports are chosen with the commit, so no two services get the same.
            let decide = |cluster: &Arc<Cluster>| {
                let name = match read.name.is_empty() {
                    false => read.name.clone(),
                    true => free_service_name(cluster),
                };
                let mut wanted = self
                    .specs(cluster, caller)
                    .wanted(&spec, &read, &name, None)?;
                wanted.registry_auth.clone_from(&registry_auth);
                let command = Command::AddService {
                    service,
                    name,
                    wanted,
                };
                let proposal = Proposal::new(request, caller.clone(), command);
                Ok::<_, Error>((proposal, ()))
            };
            self.core.term().log.decide(decide).await?;
            Ok(service)
        })
    }

    /// Updates a service, if `version` is current.
    pub fn update_service<'a>(
        &'a self,
        id: ServiceId,
        version: u64,
        update: ServiceUpdate,
        request: RequestId,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let sealed = update.registry_auth().map(|auth| self.seal_auth(id, auth));
            let decide = |cluster: &Arc<Cluster>| {
                let command = Command::UpdateService {
                    service: id,
                    version,
                    change: self
                        .specs(cluster, caller)
                        .change(id, &update, sealed.clone())?,
                };
                let proposal = Proposal::new(request, caller.clone(), command);
                Ok::<_, Error>((proposal, ()))
            };
            self.core.term().log.decide(decide).await.map(drop)
        })
    }

    /// Removes a service. Its containers are stopped and removed after the response.
    pub async fn remove_service(&self, service: ServiceId, caller: &Caller) -> Result<(), Error> {
        if self.core.cluster().service(service).is_none() {
            return Err(Error::Refused(Refusal::NoSuchService { service }));
        }
        self.commit_as(Command::RemoveService { service }, caller)
            .await
    }

    fn specs<'a>(
        &self,
        cluster: &'a Cluster,
        caller: &'a Caller,
    ) -> Specs<'a, impl Fn(Protocol, u16) -> bool> {
        Specs {
            cluster,
            team: caller.team.as_ref(),
            is_port_avoided: move |protocol, number| {
                self.core.foreign_ports.contains(protocol, number)
            },
        }
    }

    pub(crate) fn seal_auth(&self, service: ServiceId, auth: &str) -> Sealed {
        let context = service.to_string();
        let nonce = clock::random_bytes();
        Sealed::new(
            self.core
                .seal
                .seal(context.as_bytes(), nonce, auth.as_bytes()),
        )
    }

    /// Returns the registry credentials of a service as its client sent them.
    pub(crate) fn registry_auth(&self, service: &Service) -> Option<String> {
        let context = service.id.to_string();
        let sealed = service.spec.registry_auth.as_ref()?;
        let plain = self
            .core
            .seal
            .open(context.as_bytes(), sealed.as_bytes())
            .ok()?;
        String::from_utf8(plain).ok()
    }
}

fn free_service_name(cluster: &Cluster) -> String {
    let mut names = (0..).map(|attempt| name_generator::name(clock::random_bytes(), attempt));
    let free = names.find(|name| cluster.service_named(name).is_none());
    free.expect("there are always more names")
}
