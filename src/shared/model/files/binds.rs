//! Reads the bind mounts and the Compose project of a create request.

use api_compat::extensions::labels;
use api_compat::json::view::View;

use super::paths::clean;

/// A bind mount, with clean paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bind {
    /// The path on the host or the client.
    pub source: String,
    /// The path in the container.
    pub target: String,
    /// The options of an entry in `Binds`, such as `ro,z`.
    pub mode: String,
    /// The container cannot write to it.
    pub is_read_only: bool,
    /// An engine would create a missing source.
    pub creates_source: bool,
}

/// The Compose project of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Project {
    /// The project's name.
    pub name: String,
    /// The container's service.
    pub service: String,
    /// The project directory on the client's machine.
    pub directory: String,
    /// The Compose files there.
    pub files: Vec<String>,
}

impl Bind {
    /// Returns the valid binds of a create body. The engine rejects the others.
    pub fn all(body: View<'_>) -> Vec<Self> {
        let host = body.get_folded("HostConfig");
        let lists = ["Binds", "Mounts"].map(|list| host?.get_folded(list));
        let entries = lists.iter().flatten().flat_map(View::elements);
        entries.filter_map(Self::read).collect()
    }

    /// Returns the valid binds of a service's spec.
    pub fn of_service(spec: View<'_>) -> Vec<Self> {
        let mounts = ["TaskTemplate", "ContainerSpec", "Mounts"]
            .into_iter()
            .try_fold(spec, |object, field| object.get_folded(field));
        mounts
            .iter()
            .flat_map(View::elements)
            .filter_map(Self::read)
            .collect()
    }

    /// Reads an entry of `Binds` or `Mounts`.
    pub fn read(entry: View<'_>) -> Option<Self> {
        let bind = match entry.str() {
            Some(text) => Self::of_text(&text)?,
            None => Self::of_mount(entry)?,
        };
        let is_absolute = bind.source.starts_with('/') && bind.target.starts_with('/');
        is_absolute.then(|| Self {
            source: clean(&bind.source),
            target: clean(&bind.target),
            ..bind
        })
    }

    fn of_text(text: &str) -> Option<Self> {
        const OPTIONS: [&str; 13] = [
            "ro",
            "rw",
            "z",
            "Z",
            "cached",
            "consistent",
            "delegated",
            "private",
            "rprivate",
            "shared",
            "rshared",
            "slave",
            "rslave",
        ];
        let (source, rest) = text.split_once(':')?;
        let (target, mode) = rest.split_once(':').unwrap_or((rest, ""));
        let is_valid = mode.is_empty() || mode.split(',').all(|it| OPTIONS.contains(&it));
        is_valid.then(|| Self {
            source: source.to_owned(),
            target: target.to_owned(),
            mode: mode.to_owned(),
            is_read_only: mode.split(',').any(|option| option == "ro"),
            creates_source: true,
        })
    }

    fn of_mount(mount: View<'_>) -> Option<Self> {
        let text = |field| Some(mount.get_folded(field)?.str()?.into_owned());
        let is_set =
            |of: View<'_>, field| of.get_folded(field).and_then(|it| it.bool()) == Some(true);
        text("Type").filter(|kind| kind == "bind")?;
        Some(Self {
            source: text("Source")?,
            target: text("Target")?,
            mode: String::new(),
            is_read_only: is_set(mount, "ReadOnly"),
            creates_source: mount
                .get_folded("BindOptions")
                .is_some_and(|it| is_set(it, "CreateMountpoint")),
        })
    }
}

impl Project {
    /// Returns the project of a create body, if it has a directory.
    pub fn of(body: View<'_>) -> Option<Self> {
        let all = body.get_folded("Labels")?;
        let name = all.text_of(labels::COMPOSE_PROJECT);
        let directory = all.text_of(labels::COMPOSE_DIRECTORY);
        (!name.is_empty() && directory.starts_with('/')).then(|| Self {
            name: name.into_owned(),
            service: all.text_of(labels::COMPOSE_SERVICE).into_owned(),
            directory: clean(&directory),
            files: all
                .text_of(labels::COMPOSE_FILES)
                .split(',')
                .map(str::to_owned)
                .collect(),
        })
    }
}
