//! Has the client upload the files that services bind, with the challenges of [`binds`](super::binds).

use std::collections::{BTreeMap, BTreeSet};

use flotilla_model::Caller;
use flotilla_model::files::{Bind, Need, Report, Wanted};
use flotilla_planner::access::binds::is_granted;
use flotilla_planner::files::services::{self, Uploads};
use flotilla_planner::files::{copies, stored};
use futures_util::future::BoxFuture;

use super::Containers;
use super::bind_paths::survey;
use crate::Error;

impl Containers {
    /// Records in service specs which of their binds are uploads, and returns warnings. `report` is `None` if the client's files
    /// cannot be read.
    pub fn resolve_service_binds<'a>(
        &'a self,
        specs: &'a mut [String],
        report: Option<&'a Report>,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<Vec<String>, Error>> {
        Box::pin(async move {
            let cluster = self.core.cluster();
            let team = caller.team.as_ref();
            let mut binds: Vec<_> = specs
                .iter()
                .flat_map(|spec| services::unresolved_binds(&cluster, team, spec))
                .collect();
            let client = report.and_then(|report| report.description.as_ref());
            let client_has = |source: &str| client.is_some_and(|client| client.has(source));
            let mut uploads = Uploads::new();
            let mut warnings = BTreeSet::new();
            if let Some(report) = report.filter(|_| !binds.is_empty()) {
                self.expect_description(Some(report), team)?;
                binds.retain(|bind| client_has(&bind.source));
                uploads = self
                    .uploads_for(&binds, report, caller, &mut warnings)
                    .await?;
                let data = self.core.view(|view| stored::data_for(view, team, None));
                for bind in binds.iter().filter(|it| uploads.contains_key(&it.source)) {
                    copies::check_service_bind(&bind.source, &data).map_err(Error::Rejected)?;
                }
            }
            for spec in specs {
                *spec = services::with_uploads(&cluster, team, spec, &uploads, client_has)
                    .map_err(Error::Rejected)?;
            }
            Ok(warnings.into_iter().collect())
        })
    }

    /// Returns the uploads for those of the client's paths that no node has, or asks for them.
    async fn uploads_for(
        &self,
        binds: &[Bind],
        report: &Report,
        caller: &Caller,
        warnings: &mut BTreeSet<String>,
    ) -> Result<Uploads, Error> {
        let team = self.team_of(caller)?;
        let owner = caller.team.as_ref();
        let sources = binds.iter().map(|bind| bind.source.clone());
        let allowed = sources
            .filter(|source| {
                team.as_ref()
                    .is_none_or(|team| is_granted(team, source, true))
            })
            .collect();
        let found = survey(self.core.fleet.by_name(), &allowed).await;
        let mut uploads = Uploads::new();
        let mut missing = BTreeMap::new();
        for bind in binds
            .iter()
            .filter(|bind| !found.holders.contains_key(&bind.source))
        {
            let source = bind.source.clone();
            let version = report
                .uploads
                .get(&source)
                .filter(|version| self.files.upload_for(owner, version.id).is_ok());
            if !bind.is_read_only {
                warnings.insert(format!("no reachable node has {source}, and a service gets only read-only uploads: add `:ro`, or use a volume"));
            } else if let Some(version) = version {
                warnings.extend(found.upload_warning(&source));
                uploads.insert(source, version.id);
            } else {
                let base = self.core.view(|view| stored::latest(view, owner, &source));
                let wanted = Wanted {
                    source,
                    base,
                    node: None,
                    is_secret: false,
                };
                missing.entry(&bind.source).or_insert(wanted).is_secret |=
                    services::is_secret(bind);
            }
        }
        if missing.is_empty() {
            return Ok(uploads);
        }
        Err(self.files.challenge(
            owner,
            Need::Content {
                upload: missing.into_values().collect(),
                compare: Vec::new(),
            },
        ))
    }
}
