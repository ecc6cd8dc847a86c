//! Sets the repository for backups, and opens it for jobs.
//!
//! **Invariant**: the state has its credentials and its key only in encrypted form, and never its password.

use api_compat::protocol::error::ApiError;
use flotilla_model::admin_api::{self, OpenedRepository, RepositoryRequest};
use flotilla_model::{BackupRepository, NodeId, Sealed, StateKey};
use flotilla_planner::protection::backups;
use flotilla_planner::protection::job_nodes::{self, Credential};
use flotilla_protocol::agent::Secret;
use flotilla_protocol::keeper::{Creation, Job, Location, Outcome, Proxy, Repository};
use flotilla_runtime::clock;
use flotilla_state::Command;
use flotilla_state::protection::{self, RepositoryStep};

use super::Protector;
use crate::Error;
use crate::agents::jobs::KeeperJob;
use crate::leader::term::Term;

const CONTEXT: &[u8] = b"backup repository";
const STATE_KEY_CONTEXT: &[u8] = b"key of the state in the repository";

impl Protector {
    /// Describes the repository.
    pub fn repository(&self) -> Result<admin_api::Repository, Error> {
        let stored = self.stored_repository()?;
        Ok(admin_api::Repository {
            location: stored.location,
            has_state: stored.has_state,
            last_state_backup: stored.state_saved,
        })
    }

    /// Opens or creates a repository, and uses it from now on.
    pub async fn set_repository(
        &self,
        request: &RepositoryRequest,
    ) -> Result<OpenedRepository, Error> {
        let invalid = |why: String| Error::Rejected(ApiError::bad_parameter(why));
        let term = self.core.term();
        let text = request.location.trim();
        let keys = request
            .access_key
            .as_deref()
            .zip(request.secret_key.as_deref());
        let location = self
            .core
            .view(|view| backups::parse_location(view, text, keys, request.region.as_deref()));
        let mut location = location.map_err(|error| invalid(error.to_string()))?;
        if let Location::S3(bucket) = &mut location {
            bucket.proxy = request.proxy.as_ref().map(|url| Proxy {
                url: Secret(url.trim().to_owned()),
                exceptions: request.no_proxy.clone().unwrap_or_default(),
            });
        }
        if request.password.is_empty() {
            return Err(invalid("the repository needs a password".to_owned()));
        }
        let creation = match request.create {
            true => Creation::WithBucket,
            false => Creation::Never,
        };
        let job = Job::Open(location.clone(), Secret(request.password.clone()), creation);
        let opener = self.node_for(&location, Credential::Password)?;
        let Outcome::Opened { repository, is_new } =
            KeeperJob::run(&self.core, &term, opener, job).await?
        else {
            return Err(unexpected());
        };
        let node = node_of(&location);
        let plain = serde_json::to_vec(&repository).map_err(Error::Outcome)?;
        let state_key = match !request.no_state && self.core.cluster().tracks_credentials() {
            true => Some(self.new_state_key(request.password.clone()).await?),
            false => None,
        };
        let new = BackupRepository {
            location: text.to_owned(),
            node,
            access: Sealed::new(self.core.seal.seal(CONTEXT, clock::random_bytes(), &plain)),
            has_state: !request.no_state,
            state_key,
            state_saved: None,
            pruned: Some(clock::now()),
        };
        if is_new && self.stored_repository().is_ok() {
            // Even at the same location, no volume has a backup any more.
            self.step_repository(&term, RepositoryStep::Set(None))
                .await?;
        }
        self.step_repository(&term, RepositoryStep::Set(Some(new)))
            .await?;
        term.protection.attempts.reset();
        let repository = self.repository()?;
        Ok(OpenedRepository { repository, is_new })
    }

    /// Stops using the repository. Its data stays.
    pub async fn forget_repository(&self) -> Result<(), Error> {
        self.step_repository(&self.core.term(), RepositoryStep::Set(None))
            .await
    }

    pub(super) async fn step_repository(
        &self,
        term: &Term,
        step: RepositoryStep,
    ) -> Result<(), Error> {
        self.core
            .commit_in(term, Command::StepRepository { step })
            .await
            .map(drop)
    }

    pub(super) fn stored_repository(&self) -> Result<BackupRepository, Error> {
        let why = "no repository is set for backups: see `flotilla volume repository --help`";
        let stored = protection::repository(&self.core.cluster()).cloned();
        stored.ok_or_else(|| Error::Rejected(ApiError::not_found(why)))
    }

    pub(super) fn open_repository(&self) -> Result<Repository, Error> {
        let plain = self
            .core
            .seal
            .open(CONTEXT, self.stored_repository()?.access.as_bytes());
        let plain = plain.map_err(|why| {
            Error::Conflict(format!("the repository's key cannot be read: {why}"))
        })?;
        serde_json::from_slice(&plain).map_err(Error::Outcome)
    }

    async fn new_state_key(&self, password: String) -> Result<Sealed, Error> {
        let salt = clock::random_bytes();
        let key = tokio::task::spawn_blocking(move || StateKey::derive(&password, salt)).await;
        let key = key.map_err(Error::conflict)?;
        let plain = serde_json::to_vec(&key).map_err(Error::Outcome)?;
        let nonce = clock::random_bytes();
        Ok(Sealed::new(self.core.seal.seal(
            STATE_KEY_CONTEXT,
            nonce,
            &plain,
        )))
    }

    pub(super) fn open_state_key(&self, key: &Sealed) -> Result<StateKey, Error> {
        let plain = self.core.seal.open(STATE_KEY_CONTEXT, key.as_bytes());
        let plain =
            plain.map_err(|why| Error::Conflict(format!("its key cannot be read: {why}")))?;
        serde_json::from_slice(&plain).map_err(Error::Outcome)
    }

    /// Returns the node for a job that needs only the repository.
    pub(super) fn node_for(
        &self,
        location: &Location,
        credential: Credential,
    ) -> Result<NodeId, Error> {
        let server = node_of(location);
        let node = self
            .core
            .view(|view| job_nodes::for_repository(view, server, credential));
        node.map_err(Error::conflict)
    }
}

fn node_of(location: &Location) -> Option<NodeId> {
    match location {
        Location::Directory { node, .. } => node.parse().ok(),
        Location::S3(_) => None,
    }
}

pub(super) fn unexpected() -> Error {
    Error::Conflict("the keeper has sent an unexpected result".to_owned())
}
