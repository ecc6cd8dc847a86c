//! Copies the images that a team has built into the cluster.
//!
//! BuildKit reports its results only to its client. So the builder's tags are compared with those from before the build,
//! when the client disconnects and before each of the team's requests for an image.
//!
//! **Invariant**: while a built image cannot be copied, a request for its name fails instead of getting the older image.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::route::Operation;
use bytes::Bytes;
use dashmap::DashMap;
use flotilla_engine::{Contact, EngineCall};
use flotilla_model::{Caller, Endpoint, Team, TeamName};
use flotilla_planner::access::builder::name_in_cluster;
use flotilla_planner::access::images::check_own_tag;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use http::StatusCode;
use tokio::sync::Mutex;

use super::{CALL_TIMEOUT, connect, unreachable};
use crate::Proxy;
use crate::docker::build::builders::builders_for;
use crate::forward::nodes;
use crate::forward::reply::from_manager;

/// The time for which a builder that has failed delays no further request.
const OUTAGE_PAUSE: Duration = Duration::from_secs(30);

/// A builder's images, by tag.
type Tags = BTreeMap<String, BuiltImage>;

#[derive(Debug, Clone, PartialEq, Eq)]
struct BuiltImage {
    id: String,
    /// The build time in Unix seconds. Unlike the ID, it is the same in every image store.
    created: i64,
}

/// The builders whose results this manager has yet to copy, by team.
#[derive(Debug, Default)]
pub(crate) struct Results(DashMap<TeamName, Arc<Mutex<Option<Watch>>>>);

#[derive(Debug)]
struct Watch {
    endpoint: Option<Endpoint>,
    builder: Arc<Contact>,
    /// The tags that need no copy.
    known: Tags,
    /// Those of them that name another image in the cluster, each with the time at which it was last set. A cached build
    /// changes only that time.
    diverged: BTreeMap<String, Option<String>>,
    /// Each open build has a clone.
    builds: Arc<()>,
    /// The builder's last failure, and the time until which it is not contacted again.
    outage: Option<(ApiError, Instant)>,
}

/// An open build. Its results are copied when it is dropped.
pub(super) struct Build {
    pub(super) builder: Arc<Contact>,
    open: Option<Arc<()>>,
    owner: (Arc<Proxy>, Arc<Team>, Caller),
}

/// The results that are not in the cluster.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// The builder could not be reached, so any of the team's images may be outdated.
    pub(super) unknown: Option<ApiError>,
    /// The errors by the cluster's name.
    pub(super) images: BTreeMap<String, ApiError>,
}

impl Results {
    /// Notes the builder's tags before a build.
    pub(super) async fn watch(
        proxy: &Arc<Proxy>,
        team: &Arc<Team>,
        caller: &Caller,
    ) -> Result<Build, ApiError> {
        let builder = connect(proxy, team).await?;
        let mut slot = proxy.built.of(team).lock_owned().await;
        let watch = match slot
            .as_mut()
            .filter(|it| it.endpoint.as_ref() == team.builder())
        {
            Some(watch) => watch,
            None => {
                let known = tags(&builder).await?;
                let endpoint = team.builder().cloned();
                let builder = Arc::clone(&builder);
                slot.insert(Watch {
                    endpoint,
                    builder,
                    known,
                    diverged: BTreeMap::new(),
                    builds: Arc::default(),
                    outage: None,
                })
            }
        };
        watch.builder = Arc::clone(&builder);
        watch.outage = None;
        watch.note_diverged(proxy, team).await?;
        Ok(Build {
            builder,
            open: Some(Arc::clone(&watch.builds)),
            owner: (Arc::clone(proxy), Arc::clone(team), caller.clone()),
        })
    }

    /// Copies the images whose tags have moved since a build began.
    pub(super) async fn copy_new(proxy: &Proxy, team: &Team, caller: &Caller) -> Failures {
        let mut slot = proxy.built.of(team).lock_owned().await;
        let mut failures = Failures::default();
        slot.take_if(|watch| watch.endpoint.as_ref() != team.builder());
        let Some(watch) = slot.as_mut() else {
            return failures;
        };
        // Read before the list, which then has the results of all builds that have ended.
        let is_idle = Arc::strong_count(&watch.builds) == 1;
        let listed = match watch.list(team).await {
            Ok(listed) => listed,
            Err(error) => {
                failures.unknown = Some(error);
                return failures;
            }
        };
        watch
            .known
            .retain(|name, image| listed.get(name) == Some(image));
        for (name, image) in listed {
            let Some(tag) =
                name_in_cluster(team, &name).filter(|_| !watch.known.contains_key(&name))
            else {
                continue;
            };
            match copy(proxy, team, caller, &watch.builder, &name).await {
                Ok(()) => drop(watch.known.insert(name, image)),
                Err(error) => drop(failures.images.insert(tag.familiar(), error)),
            }
        }
        if is_idle && failures.images.is_empty() {
            *slot = None;
        }
        failures
    }

    /// Copies those of these images that the builder has built or tagged.
    pub(super) async fn copy_all(
        proxy: &Proxy,
        team: &Team,
        caller: &Caller,
        builder: &Contact,
        names: &[String],
    ) -> Result<(), ApiError> {
        let _turn = proxy.built.of(team).lock_owned().await;
        for name in names {
            let tagged = last_tag_time(builder, name).await?;
            // A base image that the builder has pulled has Go's zero time.
            if tagged.is_some_and(|time| !time.starts_with("0001-")) {
                copy(proxy, team, caller, builder, name).await?;
            }
        }
        Ok(())
    }

    fn of(&self, team: &Team) -> Arc<Mutex<Option<Watch>>> {
        Arc::clone(&self.0.entry(team.name.clone()).or_default())
    }
}

impl Watch {
    async fn note_diverged(&mut self, proxy: &Proxy, team: &Team) -> Result<(), ApiError> {
        for (name, image) in &self.known {
            let copy = name_in_cluster(team, name)
                .and_then(|tag| proxy.manager.images.find(&tag.familiar()));
            if copy.is_some_and(|copy| copy.created != image.created)
                && !self.diverged.contains_key(name)
            {
                let tagged = last_tag_time(&self.builder, name).await?;
                self.diverged.insert(name.clone(), tagged);
            }
        }
        Ok(())
    }

    /// Lists the builder's tags, and marks the diverged ones for a copy if they were set again.
    async fn refresh(&mut self) -> Result<Tags, ApiError> {
        for (name, tagged) in self.diverged.clone() {
            if last_tag_time(&self.builder, &name).await? != tagged {
                self.known.remove(&name);
                self.diverged.remove(&name);
            }
        }
        tags(&self.builder).await
    }

    async fn list(&mut self, team: &Team) -> Result<Tags, ApiError> {
        if let Some((error, _)) = self
            .outage
            .as_ref()
            .filter(|(_, until)| clock::instant() < *until)
        {
            return Err(error.clone());
        }
        self.refresh().await.map_err(|mut error| {
            error.message += &format!(
                ". The last build may have replaced this image: wait for the builder, or have an admin withdraw it with \
                 `flotilla team update {} --allow-rm builder:{}`",
                team.name,
                team.builder().map_or_else(|| "ENGINE".to_owned(), ToString::to_string)
            );
            self.outage = Some((error.clone(), clock::deadline(OUTAGE_PAUSE)));
            error
        })
    }
}

impl Drop for Build {
    fn drop(&mut self) {
        self.open.take();
        let (proxy, team, caller) = self.owner.clone();
        spawn_detached(
            tracing::info_span!("built images", team = %team.name),
            async move {
                // The team may have another builder by now.
                let Ok(team) = proxy.manager.cluster().team(&team.name).cloned() else {
                    return;
                };
                let failures = Results::copy_new(&proxy, &team, &caller).await;
                for error in failures.unknown.iter().chain(failures.images.values()) {
                    tracing::warn!(error = error.message, "a built image is not in the cluster");
                }
            },
        );
    }
}

async fn copy(
    proxy: &Proxy,
    team: &Team,
    caller: &Caller,
    builder: &Contact,
    name: &str,
) -> Result<(), ApiError> {
    let tag = name_in_cluster(team, name).map(|it| it.familiar());
    let tag = tag.ok_or_else(|| {
        ApiError::bad_parameter(format!(
            "{name:.200} is not a valid name below {}/",
            team.name
        ))
    })?;
    proxy.manager.view(|view| check_own_tag(view, team, &tag))?;
    let owner = Some(&team.name);
    let host = nodes::choose(&builders_for(proxy, owner), team.name.as_str());
    let others = nodes::trusted_by(proxy, owner, proxy.fleet.by_name());
    let host = host.or_else(|| nodes::choose(&others, team.name.as_str()));
    let host = host.ok_or_else(|| nodes::no_node_error(proxy))?;
    // Without a tag, an engine saves all images of the name.
    let name = flotilla_model::inventory::tag_name(name).unwrap_or_else(|| name.to_owned());
    let images = &proxy.manager.images;
    images
        .import((builder.client(), &name), &host, &tag, caller)
        .await
        .map_err(from_manager)?;
    crate::audit::record_built_image(proxy, caller, &tag);
    Ok(())
}

async fn tags(builder: &Contact) -> Result<Tags, ApiError> {
    let list = get(builder, Operation::ImageList.target(&[]))
        .await?
        .unwrap_or_default();
    let mut tags = Tags::new();
    for image in Json::parse(&list).map_err(unreachable)?.elements() {
        let names = image
            .get("RepoTags")
            .into_iter()
            .flat_map(|it| it.elements());
        let built = BuiltImage {
            id: image.text_of("Id").into_owned(),
            created: image.int_of("Created"),
        };
        tags.extend(names.filter_map(|name| Some((name.str()?.into_owned(), built.clone()))));
    }
    Ok(tags)
}

async fn last_tag_time(builder: &Contact, name: &str) -> Result<Option<String>, ApiError> {
    let image = get(builder, Operation::ImageInspect.target(&[name])).await?;
    Ok(image.and_then(|image| {
        let time = Json::parse(&image).ok()?.at(&["Metadata", "LastTagTime"])?;
        Some(time.str()?.into_owned())
    }))
}

/// Returns `None` if the builder does not have the object.
async fn get(builder: &Contact, target: String) -> Result<Option<Bytes>, ApiError> {
    let reply =
        tokio::time::timeout(CALL_TIMEOUT, builder.client().call(EngineCall::get(target))).await;
    let reply = reply.map_err(unreachable)?.map_err(unreachable)?;
    match reply.status {
        StatusCode::OK => Ok(Some(reply.body)),
        StatusCode::NOT_FOUND => Ok(None),
        _ => Err(unreachable(reply.message())),
    }
}
