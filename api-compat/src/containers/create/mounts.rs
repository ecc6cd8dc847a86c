//! The volumes, host paths and images that a new container mounts.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::Create;
use super::fields::{before, keys, pairs, strings, text};
use crate::json::view::View;

/// A named volume that is mounted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume<'a> {
    /// The name, as given.
    pub name: Cow<'a, str>,
    /// The path in the container.
    pub target: String,
    /// The driver; empty for the default one.
    pub driver: Cow<'a, str>,
    /// The driver's options, used if the volume is created for this container.
    pub options: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// The labels, used likewise.
    pub labels: Vec<(Cow<'a, str>, Cow<'a, str>)>,
}

impl<'a> Create<'a> {
    /// Returns true if a mounted host path is the engine's socket. Such a container sees one node only.
    pub fn mounts_engine_socket(&self) -> bool {
        let sockets = ["/var/run/docker.sock", "/run/docker.sock"];
        self.host_paths
            .iter()
            .any(|path| sockets.contains(&&**path))
    }

    pub(super) fn read_mounts(&mut self, host: View<'a>) {
        let default_driver = text(host, "VolumeDriver");
        for bind in strings(host, "Binds") {
            let source = before(&bind, ':');
            match bind.split(':').nth(1) {
                // In `Binds`, a bare path is an anonymous volume.
                None => {}
                Some(target) if source.starts_with('/') => {
                    // Engines reject a relative target, whatever the source is.
                    let is_valid = target.starts_with('/');
                    self.host_paths.extend(is_valid.then_some(source));
                }
                Some(target) => self.volumes.push(Volume {
                    name: source,
                    target: bare_path(target),
                    driver: default_driver.clone(),
                    options: Vec::new(),
                    labels: Vec::new(),
                }),
            }
        }
        for mount in host.get_folded("Mounts").iter().flat_map(View::elements) {
            let source = text(mount, "Source");
            match &*text(mount, "Type") {
                "bind" => self.host_paths.push(source),
                "image" => self.mounted_images.push(source),
                "volume" if !source.is_empty() => {
                    let options = mount.get_folded("VolumeOptions");
                    let driver = options.and_then(|options| options.get_folded("DriverConfig"));
                    self.volumes.push(Volume {
                        name: source,
                        target: bare_path(&text(mount, "Target")),
                        driver: driver
                            .map(|driver| text(driver, "Name"))
                            .unwrap_or_default(),
                        options: pairs(driver, "Options"),
                        labels: pairs(options, "Labels"),
                    });
                }
                _ => {}
            }
        }
    }
}

/// Returns true for a bare path in `Binds` or `Volumes`, or a volume mount without a name. Paths covered by another
/// mount are ignored.
pub(super) fn has_anonymous_volume(root: View<'_>, host: Option<View<'_>>) -> bool {
    let binds: Vec<_> = host
        .iter()
        .flat_map(|host| strings(*host, "Binds"))
        .collect();
    let mounts = host.and_then(|host| host.get_folded("Mounts"));
    let mounts: Vec<_> = mounts.iter().flat_map(View::elements).collect();
    let mut taken: BTreeSet<String> = mounts
        .iter()
        .map(|mount| bare_path(&text(*mount, "Target")))
        .collect();
    let bound = binds.iter().filter_map(|bind| bind.split(':').nth(1));
    taken.extend(bound.map(bare_path));
    let is_anonymous =
        |mount: &View<'_>| text(*mount, "Type") == "volume" && text(*mount, "Source").is_empty();
    binds.iter().any(|bind| !bind.contains(':'))
        || mounts.iter().any(is_anonymous)
        || keys(root.get_folded("Volumes")).any(|path| !taken.contains(&bare_path(&path)))
}

fn bare_path(path: &str) -> String {
    path.trim_end_matches('/').to_owned()
}
