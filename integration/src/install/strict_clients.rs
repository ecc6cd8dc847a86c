//! Installs the Engine API's OpenAPI document and validating clients, for the tests of response types.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::libraries::{create_venv, pip};
use super::{Archive, NEW_SUITES, Unavailable, client, print_line};

/// Returns the OpenAPI document of the newest API version that Flotilla serves, as gzipped YAML.
pub fn openapi_document() -> Result<PathBuf, Unavailable> {
    let root = client("docker-doc", unpack_documentation)?;
    let version = api_compat::ApiVersion::MAX;
    Ok(root.join(format!("usr/share/doc/docker-doc/api/v{version}.yaml.gz")))
}

/// Returns the Python of an environment with python-on-whales, docker-py and PyYAML.
pub fn strict_python() -> Result<PathBuf, Unavailable> {
    let root = client("strict-python", install_strict_python)?;
    Ok(root.join("bin/python"))
}

fn unpack_documentation(root: &Path) -> Result<()> {
    print_line("fetching the Engine API's OpenAPI document (about 3 MB)");
    Archive::open(NEW_SUITES[0])?.unpack(&["docker-doc"], root)
}

fn install_strict_python(root: &Path) -> Result<()> {
    print_line("fetching python-on-whales");
    create_venv(root)?;
    pip(
        root,
        &["python-on-whales==0.81.*", "docker==7.*", "PyYAML==6.*"],
    )
}
