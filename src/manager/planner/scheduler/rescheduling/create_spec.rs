//! Extracts the inputs for rescheduling from a stored create spec or an observed container.
//!
//! **Invariant**: image labels are ignored, as they were for the original placement.

use std::collections::BTreeSet;

use api_compat::containers::create::Body;
use api_compat::containers::list_item::ItemFields;
use api_compat::extensions::policies::Policies;
use api_compat::json::view as json_view;
use flotilla_model::files::FileMount;
use flotilla_model::files::paths::is_everywhere;
use flotilla_model::inventory::Container;

use crate::scheduler::project_members::Role;
use crate::view::View;

/// The parts of a create body that matter on another node.
#[derive(Debug, Clone, Default)]
pub(super) struct CreateSpec {
    pub(super) policies: Policies,
    pub(super) needs: Vec<String>,
    /// The client's references to networks, without those that every engine has.
    pub(super) networks: Vec<String>,
    pub(super) image: String,
    pub(super) labels: Vec<(String, String)>,
    pub(super) anonymous_volumes: bool,
    /// The first bind-mounted path that is specific to the host.
    pub(super) path: Option<String>,
    pub(super) role: Option<Role>,
    /// The binds that the cluster serves.
    pub(super) files: Vec<FileMount>,
    pub(super) is_removed_at_exit: bool,
    /// Its label makes it exclusive.
    pub(super) is_exclusive: bool,
}

impl CreateSpec {
    /// Reads the body of a create.
    pub(super) fn read(body: &[u8]) -> Option<Self> {
        let body = Body::parse(body).ok()?;
        let wanted = body.read().ok()?;
        let labels = wanted.labels.iter();
        let labels: Vec<_> = labels.map(|(key, value)| (&**key, &**value)).collect();
        let owned = labels.iter();
        Some(Self {
            policies: Policies::of_valid_labels(&labels),
            needs: wanted.needed().collect(),
            networks: wanted.networks.iter().map(ToString::to_string).collect(),
            image: wanted.image.to_string(),
            labels: owned
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            anonymous_volumes: wanted.anonymous_volumes,
            path: wanted
                .host_paths
                .iter()
                .find(|path| !is_everywhere(path))
                .map(ToString::to_string),
            role: Role::of(&wanted),
            files: FileMount::all(&wanted),
            is_removed_at_exit: wanted.auto_remove,
            is_exclusive: wanted.exclusive.is_some(),
        })
    }
}

/// Returns the specification of a container as observed, without labels that come from its image, since the scheduler
/// ignored those. Returns `None` if the manager has not seen the container since it started.
pub(super) fn observed_spec(view: &View<'_>, container: &Container) -> Option<CreateSpec> {
    let item = container.list_item();
    let head = ItemFields::parse(&item)
        .ok()
        .filter(|head| !head.image_id.is_empty())?;
    let node = view.inventory.node(container.host.id);
    let image = node.and_then(|node| node.images.with_id(&head.image_id));
    let image = image.and_then(|image| json_view::View::parse(image.raw.get().as_bytes()).ok());
    let of_image: BTreeSet<_> = image
        .and_then(|image| image.get("Labels"))
        .iter()
        .flat_map(json_view::View::string_pairs)
        .collect();
    let labels = head.labels.iter();
    let own = labels.clone().filter(|label| !of_image.contains(label));
    let own: Vec<_> = own.map(|(key, value)| (&**key, &**value)).collect();
    Some(CreateSpec {
        policies: Policies::of_valid_labels(&own),
        image: head.image.to_string(),
        labels: labels
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect(),
        ..CreateSpec::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirements_are_read_from_the_create_body() {
        let body = br#"{"Image":"nginx","Labels":{"com.docker.swarm.constraints":"[\"zone==b\"]","tier":"front"},
            "HostConfig":{"NetworkMode":"container:db","Links":["cache:c"],"Binds":["/data"]}}"#;
        let spec = CreateSpec::read(body).expect("a body");
        assert_eq!(spec.policies.constraints.len(), 1);
        assert_eq!(spec.needs, ["db", "cache"]);
        assert_eq!(spec.image, "nginx");
        assert!(spec.anonymous_volumes);
        assert!(CreateSpec::read(b"{").is_none());
    }
}
