//! Paths as text. They belong to other machines, so they are never resolved here.

/// Returns an absolute path without `.`, `..`, repeated slashes or a final slash.
pub fn clean(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Returns the part of a clean path below `directory`. It is empty for the directory itself.
pub fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    match path.strip_prefix(directory.trim_end_matches('/'))? {
        "" => Some(""),
        rest => rest.strip_prefix('/'),
    }
}

/// Returns true if one clean path is the other or contains it.
pub fn overlap(one: &str, other: &str) -> bool {
    below(one, other).or(below(other, one)).is_some()
}

/// Appends a relative path. Either part may be empty.
pub fn join(directory: &str, rest: &str) -> String {
    match (directory, rest) {
        (only, "") | ("", only) => only.to_owned(),
        _ => format!("{}/{rest}", directory.trim_end_matches('/')),
    }
}

/// Returns the directory that contains an absolute path.
pub fn parent(path: &str) -> String {
    clean(&join(path, ".."))
}

/// Returns a clean path as seen from `directory`, such as `./data` or `../shared`.
pub fn relative(path: &str, directory: &str) -> String {
    let mut directory = clean(directory);
    let mut up = String::new();
    loop {
        match below(path, &directory) {
            Some(rest) => return join(if up.is_empty() { "." } else { &up }, rest),
            None if directory == "/" => return path.to_owned(),
            None => (directory, up) = (parent(&directory), join(&up, "..")),
        }
    }
}

/// Returns true if every host has this path, so that a container finds it on any node.
pub fn is_everywhere(path: &str) -> bool {
    const FILES: [&str; 3] = ["/var/run/docker.sock", "/run/docker.sock", "/etc/localtime"];
    const DIRECTORIES: [&str; 3] = ["/dev", "/proc", "/sys"];
    FILES.contains(&path) || DIRECTORIES.iter().any(|it| below(path, it).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_paths_lead_back_to_the_path() {
        for (path, directory, expected) in [
            ("/p/data", "/p", "./data"),
            ("/p", "/p", "."),
            ("/p2/data", "/p", "../p2/data"),
            ("/data", "/", "./data"),
            ("/", "/a/b", "../.."),
        ] {
            assert_eq!(relative(path, directory), expected);
            assert_eq!(clean(&join(directory, expected)), path);
        }
    }
}
