//! Which jobs start. A result is kept until its job disappears from the configuration.

use std::collections::BTreeMap;

use flotilla_protocol::keeper::{Configuration, Content, Job, Location, Outcome, Peer};

/// The results of the jobs that have started, by ID. `None` while one runs.
pub type Results = BTreeMap<String, Option<Result<Outcome, String>>>;

/// The jobs of a keeper.
#[derive(Debug, Clone, Default)]
pub struct Jobs(Results);

/// A job in progress.
#[derive(Debug, Clone)]
pub struct Started {
    /// Its ID.
    pub id: String,
    /// The job.
    pub job: Job,
    server: Option<Peer>,
}

impl Jobs {
    /// Returns the jobs to start now. Each must be [ended](Self::end).
    pub fn start_new(&mut self, configuration: &Configuration) -> Vec<Started> {
        let wanted = &configuration.jobs;
        self.0
            .retain(|id, result| result.is_none() || wanted.contains_key(id));
        let mut started = Vec::new();
        for (id, job) in wanted
            .iter()
            .filter(|(_, job)| is_ready(configuration, job))
        {
            // A backup could make superseded data the latest snapshot, a prune could run beside a backup, and a restore
            // could overwrite what was written since it was refused. The name of a superseded volume may be in use again.
            let is_unsafe = match job {
                Job::Install(it) => matches!(
                    it.content,
                    Content::Restored {
                        overwrite: true,
                        ..
                    }
                ),
                _ => matches!(
                    job,
                    Job::Backup(..)
                        | Job::SaveState(..)
                        | Job::Prune(_)
                        | Job::PruneInPlace(_)
                        | Job::SetAside { .. }
                ),
            };
            if configuration.is_stored && is_unsafe {
                let why = || {
                    Some(Err(
                        "the node's keeper was restarted meanwhile: try again".to_owned()
                    ))
                };
                self.0.entry(id.clone()).or_insert_with(why);
            }
            if !self.0.contains_key(id) {
                self.0.insert(id.clone(), None);
                started.push(Started {
                    id: id.clone(),
                    job: job.clone(),
                    server: server(configuration, job),
                });
            }
        }
        started
    }

    /// Records the result of a job. If it has failed and the repository's node has another keeper now, it starts again.
    pub fn end(
        &mut self,
        configuration: &Configuration,
        started: Started,
        result: Result<Outcome, String>,
    ) {
        match result.is_err() && server(configuration, &started.job) != started.server {
            true => self.0.remove(&started.id),
            false => self.0.insert(started.id, Some(result)),
        };
    }

    /// Forgets a job that was interrupted because the configuration had changed. It starts again if it is still wanted.
    pub fn forget(&mut self, started: &Started) {
        self.0.remove(&started.id);
    }

    /// Returns the results.
    pub const fn results(&self) -> &Results {
        &self.0
    }
}

/// Returns the other node that has the job's repository.
pub fn server(configuration: &Configuration, job: &Job) -> Option<Peer> {
    match job.location()? {
        Location::Directory { node, .. } => configuration.peers.get(node).cloned(),
        Location::S3(_) => None,
    }
}

/// Returns false until the key of the repository's node is known.
fn is_ready(configuration: &Configuration, job: &Job) -> bool {
    match job.location() {
        Some(Location::Directory { node, .. }) => {
            *node == configuration.node || configuration.peers.contains_key(node)
        }
        Some(Location::S3(_)) | None => true,
    }
}

#[cfg(test)]
mod tests {
    use flotilla_protocol::agent::{PublicKey, Secret};
    use flotilla_protocol::keeper::{Installation, Repository};

    use super::*;

    /// Returns a configuration with one job, whose repository is on a node with this key.
    fn configuration(key: Option<u8>) -> Configuration {
        let node = "b".to_owned();
        let path = "/srv".to_owned();
        let repository = Repository {
            location: Location::Directory { node, path },
            key: Secret(String::new()),
        };
        let peer = |key| Peer {
            name: String::new(),
            address: String::new(),
            key: PublicKey([key; 32]),
        };
        Configuration {
            peers: BTreeMap::from_iter(key.map(|it| ("b".to_owned(), peer(it)))),
            jobs: [("1".to_owned(), Job::Prune(repository))].into(),
            ..Configuration::default()
        }
    }

    #[test]
    fn a_job_runs_once_for_each_keeper_of_its_repository() {
        let mut jobs = Jobs::default();
        assert!(jobs.start_new(&configuration(None)).is_empty());
        for key in [1, 2] {
            let started = jobs.start_new(&configuration(Some(key))).remove(0);
            assert!(jobs.start_new(&configuration(Some(key))).is_empty());
            jobs.end(&configuration(Some(2)), started, Err(String::new()));
        }
        assert!(jobs.start_new(&configuration(Some(2))).is_empty());
    }

    #[test]
    fn a_restarted_keeper_changes_no_repository_by_itself() {
        let mut jobs = Jobs::default();
        let mut stored = configuration(Some(1));
        stored.is_stored = true;
        stored
            .jobs
            .insert("2".to_owned(), Job::Flush(Default::default()));
        let overwrite = Installation {
            volume: "data".to_owned(),
            labels: BTreeMap::new(),
            content: Content::Restored {
                job: String::new(),
                overwrite: true,
            },
        };
        stored.jobs.insert("3".to_owned(), Job::Install(overwrite));
        let started = Vec::from_iter(jobs.start_new(&stored).into_iter().map(|it| it.id));
        assert_eq!(started, ["2"]);
        assert!(matches!(jobs.results()["1"], Some(Err(_))));
    }

    #[test]
    fn a_job_that_was_cancelled_for_a_moment_starts_again() {
        let mut jobs = Jobs::default();
        let wanted = configuration(Some(1));
        let started = jobs.start_new(&wanted).remove(0);
        jobs.forget(&started);
        assert_eq!(jobs.start_new(&wanted).len(), 1);
    }

    #[test]
    fn a_cancelled_job_is_reported_until_it_has_ended() {
        let mut jobs = Jobs::default();
        let cancelled = Configuration::default();
        let started = jobs.start_new(&configuration(Some(1))).remove(0);
        jobs.start_new(&cancelled);
        assert_eq!(jobs.results().len(), 1);
        jobs.end(&cancelled, started, Ok(Outcome::Done));
        jobs.start_new(&cancelled);
        assert!(jobs.results().is_empty());
    }
}
