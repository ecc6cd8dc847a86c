//! Makes creates wait for capacity. [`Queue`](flotilla_planner::scheduler::Queue) decides their order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_model::files::Report;
use flotilla_model::parse::age;
use flotilla_planner::scheduler::{Admission, CreateInput, Demand, Pin, Ticket, Unplaceable};
use flotilla_runtime::clock;
use flotilla_runtime::wait::poll_until;

use super::Containers;
use crate::leader::term::Term;
use crate::{Created, Error};

/// The longest time between two attempts.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest, however busy the cluster is.
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The number of creates at the front of the queue that try again after each commit.
const FRONT: usize = 8;

impl Containers {
    /// Makes one attempt of a client's create, and adds to `warnings`. `report` is `None` if the client's files cannot be
    /// read. Fails with [`Error::Queued`] once a create that waits for capacity is due for its next attempt.
    pub async fn attempt_create(
        &self,
        input: CreateInput<'_>,
        report: Option<&Report>,
        warnings: &mut Vec<String>,
    ) -> Result<Created, Error> {
        let ticket = input.ticket;
        let created = self.create_with_binds(input, report, warnings).await;
        if let (Err(Error::Queued), Some(ticket)) = (&created, ticket) {
            self.until_retry(ticket).await;
        }
        created
    }

    /// Makes one attempt of a create that may wait. Fails with [`Error::Queued`] if it should be repeated.
    pub(super) async fn create_in_turn(
        &self,
        mut input: CreateInput<'_>,
        ticket: Ticket,
        term: &Arc<Term>,
    ) -> Result<Created, Error> {
        let queue = &term.containers.queue;
        let admission = self.admit(&input, ticket, term).await;
        let may_wait = queue.lock().has_time_and_space(ticket);
        let outcome = match admission {
            Err(error) => Err(error),
            // The client pulls the image now, and not after it has waited.
            Ok(Admission::Wait) if self.images.find(&input.wanted.image).is_none() => {
                Err(Unplaceable::no_image(&input.wanted.image).into())
            }
            Ok(Admission::Wait) if may_wait => return Err(Error::Queued),
            Ok(Admission::Wait) if !self.lacks_only_measured_memory(&input) => {
                Err(self.give_up(&input, ticket))
            }
            Ok(Admission::Wait | Admission::Bypass) => {
                input.ticket = None;
                self.create_now(&input, term, 0).await
            }
            Ok(Admission::Proceed(taken)) => {
                input.pins.extend((!taken.is_empty()).then(|| {
                    Pin {
                        nodes: self
                            .core
                            .cluster()
                            .nodes()
                            .map(|it| it.id)
                            .filter(|it| !taken.contains(it))
                            .collect(),
                        why: "the creates that have waited longer".to_owned(),
                    }
                }));
                input.ticket = input.ticket.filter(|_| may_wait);
                match self.create_now(&input, term, 0).await {
                    // Another container has taken the capacity.
                    Err(Error::Unplaceable(Unplaceable::NoNode(_))) if input.ticket.is_some() => {
                        return Err(Error::Queued);
                    }
                    outcome => outcome,
                }
            }
        };
        queue.lock().leave(ticket.id);
        outcome
    }

    /// Waits until a queued create is due for its next attempt.
    async fn until_retry(&self, ticket: Ticket) {
        let term = self.core.term();
        let position = || term.containers.queue.lock().position(ticket.id, FRONT);
        let before = position();
        let cluster = self.core.cluster();
        let due = poll_until(MIN_RETRY_INTERVAL, || {
            let now = position();
            now.is_some() && (now != before || !Arc::ptr_eq(&cluster, &self.core.cluster()))
        });
        let _ = tokio::time::timeout(MAX_RETRY_INTERVAL, due).await;
    }

    /// Returns what the waiting creates request. Only the leader knows them.
    pub fn waiting_demand(&self) -> Demand {
        let term = self.core.term();
        let queue = term.containers.queue.lock();
        self.core.view(|view| queue.demand(view, clock::instant()))
    }

    async fn admit(
        &self,
        input: &CreateInput<'_>,
        ticket: Ticket,
        term: &Term,
    ) -> Result<Admission, Error> {
        // A conflict is reported at once, and not after the wait.
        if let Some(name) = input.name.as_ref().filter(|_| !input.is_repeated) {
            self.expect_free_name(name, None).await?;
        }
        let claim = self.core.view(|view| view.claim(input.wanted));
        if self
            .core
            .cluster()
            .check_quota(input.caller.team.as_ref(), claim)
            .is_err()
        {
            return Ok(Admission::Bypass);
        }
        let image = self.images.find(&input.wanted.image);
        let mut queue = term.containers.queue.lock();
        Ok(self.core.with_random(|random| {
            self.core.schedule(|scheduler, view| {
                queue.admit(view, input, ticket, clock::instant(), |not_on| {
                    let choice =
                        scheduler.place(view, input, image.as_deref(), not_on, None, random);
                    choice.map(|it| it.node)
                })
            })
        }))
    }

    /// Returns true if a create would fit by its reservations. An estimate may delay it, but not make it fail.
    fn lacks_only_measured_memory(&self, input: &CreateInput<'_>) -> bool {
        let placed = self.place(input, &BTreeSet::new());
        matches!(placed, Err(Error::Unplaceable(Unplaceable::NoNode(why))) if why.is_for_usage())
    }

    fn give_up(&self, input: &CreateInput<'_>, ticket: Ticket) -> Error {
        let why = match self.place(input, &BTreeSet::new()) {
            Err(error) => error.to_string(),
            Ok(_) => "the free capacity is held for creates that have waited longer".to_owned(),
        };
        let why = match ticket.waited < ticket.limit {
            true => format!("too many creates wait for capacity: {why}"),
            false => format!(
                "gave up after waiting {} for capacity: {why}",
                age(ticket.limit.as_secs() as i64)
            ),
        };
        self.refuse(
            input.name.as_deref().unwrap_or("a container"),
            Unplaceable::Conflict(why),
        )
    }
}
