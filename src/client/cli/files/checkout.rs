//! Finds the Compose project that contains a path, so that any checkout finds the project's data.

use flotilla_model::files::paths;

use super::compose_file::read_text;
use super::yaml::Loader;

/// Compose's default files, in its order.
const FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// Returns the name and directory of the nearest project at or above a clean path. Compose's `-p` and environment are unknown.
pub(super) fn around(path: &str, is_visible: &dyn Fn(&str) -> bool) -> Option<(String, String)> {
    let mut directory = path.to_owned();
    loop {
        let read = |name: &str| read_text(&paths::join(&directory, name), is_visible);
        if let Some(file) = FILES.into_iter().find_map(read) {
            let name = project_name(&directory, &file, &read(".env").unwrap_or_default());
            return (!name.is_empty()).then_some((name, directory));
        }
        if directory == "/" {
            return None;
        }
        directory = paths::parent(&directory);
    }
}

fn project_name(directory: &str, file: &str, environment: &str) -> String {
    let variable = environment.lines().rev().find_map(|line| {
        let line = line.trim().trim_start_matches("export ");
        line.strip_prefix("COMPOSE_PROJECT_NAME=")?
            .split_whitespace()
            .next()
    });
    let documents = Loader::default().load(file).unwrap_or_default();
    let key = documents.iter().rev().find_map(|it| it.get("name")?.text());
    let name = variable.or(key).or(directory.rsplit('/').next());
    let mut name = name.unwrap_or_default().to_ascii_lowercase();
    name.retain(|it| it.is_ascii_alphanumeric() || matches!(it, '-' | '_'));
    name.trim_start_matches(['-', '_']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_is_named_as_compose_names_it() {
        for (file, environment, expected) in [
            ("services: {}", "", "myshop"),
            ("name: store", "A=1", "store"),
            (
                "name: store",
                "export COMPOSE_PROJECT_NAME='live' # here",
                "live",
            ),
        ] {
            assert_eq!(project_name("/ci/_My.Shop", file, environment), expected);
        }
    }
}
