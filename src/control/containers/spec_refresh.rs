//! Asks engines how containers are made: those that were changed since their create, and those that were found.
//!
//! **Invariant**: a recipe says what the container is, or the state says that the recipe is outdated. So a read that fails or is
//! never begun is made up for when the container is looked at again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_compat::create::Body;
use api_compat::json_view::Malformed;
use api_compat::network_members::with_aliases;
use api_compat::policies::Policies;
use api_compat::{asked_names, restart_policy};
use flotilla_engine::EngineCall;
use flotilla_model::inventory::Container;
use flotilla_model::{BlobId, Caller, Key, RequestId};
use flotilla_planner::scheduler::wishes_if_lost;
use flotilla_runtime::clock;
use flotilla_state::{Command, NewRecipe, Refusal, SAFE_MOVES};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Containers;
use crate::Error;
use crate::containers::create_spec::Recipe;
use crate::leader::log::Proposal;
use crate::leader::term::Term;

/// Reads at once. After an upgrade, all containers may be due.
const AT_ONCE: usize = 4;
/// Time limit for one read.
const PATIENCE: Duration = Duration::from_secs(10);
/// The pause after a read has failed.
const READ_AGAIN: Duration = Duration::from_secs(10);

/// The time for which a client waits until its change is in the recipe.
const UNTIL_STORED: Duration = Duration::from_secs(1);

/// The containers whose engines are to be asked.
#[derive(Debug, Default)]
pub(crate) struct RecipesDue {
    due: Mutex<BTreeSet<RequestId>>,
    wake: Notify,
}

impl RecipesDue {
    pub(crate) fn add(&self, request: RequestId) {
        self.due.lock().insert(request);
        self.wake.notify_one();
    }

    async fn next(&self) -> RequestId {
        loop {
            let next = self.due.lock().pop_first();
            match next {
                Some(next) => return next,
                None => self.wake.notified().await,
            }
        }
    }
}

impl Containers {
    /// Begins to ask engines. Ends with the term.
    pub(crate) fn read_recipes(self: &Arc<Self>, term: &Arc<Term>) {
        for _ in 0..AT_ONCE {
            let (this, of) = (Arc::clone(self), Arc::clone(term));
            let (mut over, mut stopping) = (term.tasks.stopping(), self.core.tasks.stopping());
            let reading = async move {
                loop {
                    let request = of.recipes.next().await;
                    if let Err(error) = this.read_recipe(&of, request).await {
                        tracing::warn!(%request, %error, "it is not known yet how a container is made");
                        let again = clock::deadline(READ_AGAIN);
                        of.queue.add_at(Key::Request(request), again);
                    }
                }
            };
            self.core
                .tasks
                .spawn(tracing::info_span!("recipes"), async move {
                    tokio::select! {
                        biased;
                        () = over.wait() => {}
                        () = stopping.wait() => {}
                        () = reading => {}
                    }
                });
        }
    }

    /// Marks a container's recipe as outdated. Call it before a change that is not committed otherwise. `leaves` is the
    /// name of the network if that change is a disconnect.
    pub async fn outdate_recipe(
        &self,
        container: &Container,
        leaves: Option<String>,
        caller: &Caller,
    ) -> Result<(), Error> {
        let cluster = self.core.cluster();
        let placement = cluster.placement_of(container.id);
        let Some(placement) = placement.filter(|_| cluster.feature_level() >= SAFE_MOVES) else {
            return Ok(());
        };
        let request = placement.request;
        let outdate = Command::OutdateRecipe { request, leaves };
        match self.core.commit_for(request, caller.clone(), outdate).await {
            Ok(_) | Err(Error::Refused(Refusal::NoSuchPlacement { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Waits until the recipe of a container has what a client changed. If that takes long, the client is answered first.
    pub async fn until_recipe_follows(&self, container: &Container) {
        let Some(request) = container.request else {
            return;
        };
        let mut applied = self.core.store.watch();
        let is_outdated = || {
            let cluster = self.core.cluster();
            let placement = cluster.placement(request);
            placement.is_some_and(|placement| placement.recipe_outdated > 0)
        };
        let stored = async { while is_outdated() && applied.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(UNTIL_STORED, stored).await;
    }

    /// Asks the engine of a container how it is made, and commits that.
    async fn read_recipe(&self, term: &Term, request: RequestId) -> Result<(), Error> {
        let cluster = term.log.expected();
        let placement = cluster.placement(request);
        let Some(placement) = placement.filter(|placement| placement.lacks_recipe()) else {
            return Ok(());
        };
        let (Some(host), Some(container)) =
            (self.core.fleet.host(&placement.node), placement.container)
        else {
            return Ok(());
        };
        // Looked at after the state: a change that begins from now on makes the answer outdated. When one ends, the container is
        // looked at again.
        if term.busy.contains(&request) {
            return Ok(());
        }
        let call = EngineCall::get(format!("/containers/{container}/json"));
        let answer = host.within(PATIENCE, host.ask(call)).await?;
        if term.busy.contains(&request) {
            return Ok(());
        }
        let before = self.recipe(request).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "a recipe is written anew");
            None
        });
        let unreadable = |why: String| Error::Conflict(format!("an inspect cannot be read: {why}"));
        let malformed = |error: Malformed| unreadable(error.to_string());
        // The engine's own policy is `no` if the cluster restarts the container.
        let exclusive = placement.if_lost.exclusive;
        let exclusive = exclusive.or_else(|| restart_policy::kept_in(&answer.body));
        let inspect = match exclusive {
            Some(policy) => restart_policy::shown_in(&answer.body, policy).map_err(malformed)?,
            None => answer.body.to_vec(),
        };
        let inspect = asked_names::restored(&inspect).map_err(malformed)?;
        let aliases = cluster.connected_aliases(container);
        let inspect = with_aliases(&inspect, &aliases).map_err(malformed)?;
        let recipe = Recipe::inspected(before, &inspect, &host.facts().hostname);
        let recipe = recipe.map_err(malformed)?;
        let body = Body::parse(&recipe.body).map_err(|error| unreadable(error.message))?;
        let wanted = body.read().map_err(|error| unreadable(error.message))?;
        let labels = wanted.labels.iter().map(|(key, value)| (&**key, &**value));
        let policies = Policies::of_valid_labels(&labels.collect::<Vec<_>>());
        let wishes = wishes_if_lost(&wanted, &policies);
        let Some(blob) = self.seal_recipe(&recipe, request) else {
            return Ok(());
        };
        let command = Command::SetRecipe(NewRecipe {
            request,
            recipe: BlobId::from_bytes(blob.id.0),
            outdated: placement.recipe_outdated,
            restarts: wishes.restarts,
            asked: wishes.asked,
            exclusive,
        });
        let proposal = Proposal {
            request: RequestId::from_bytes(clock::random_bytes()),
            caller: self.core.as_caller(),
            command,
            blobs: vec![blob],
        };
        term.log.commit(proposal).await.map(drop)
    }
}
