//! The container spec of a service.
//!
//! Fields that only the engine uses are translated once into members of a create request. The cluster reads the rest.
//!
//! Source: moby 28.5.2 `daemon/cluster/convert/container.go` and `executor/container`.
//!
//! **Invariant**: two specs that produce the same container are equal, even if different clients wrote them.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::fields::Fields;
use super::normalize;
use crate::go::strconv::quote;
use crate::images::reference::ImageRef;
use crate::protocol::error::ApiError;

/// The container of a task.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ContainerSpec {
    /// The image, as sent. The CLI adds the digest.
    pub image: String,
    /// Labels of the container.
    pub labels: BTreeMap<String, String>,
    /// Environment variables as `NAME=value`. Values may contain templates.
    pub env: Vec<String>,
    /// The host name. May contain templates.
    pub hostname: String,
    /// The grace period between the stop signal and `SIGKILL`; `None` for the engine's default of 10 seconds.
    pub stop_grace: Option<Duration>,
    /// Mounts.
    pub mounts: Vec<Mount>,
    /// Secrets.
    pub secrets: Vec<FileReference>,
    /// Configs.
    pub configs: Vec<FileReference>,
    /// Other top-level members of the create request.
    pub(super) config: Map<String, Value>,
    /// Other members of `HostConfig`.
    pub(super) host: Map<String, Value>,
}

/// A mount of a task.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Mount {
    /// `bind`, `volume`, `tmpfs`, `npipe` or `image`.
    pub kind: String,
    /// The host path or the volume's name. May contain templates.
    pub source: String,
    /// The path in the container. May contain templates.
    pub target: String,
    /// Labels for a new volume. May contain templates.
    pub(super) labels: BTreeMap<String, String>,
    /// Options for the driver of a new volume. May contain templates.
    pub(super) driver_options: BTreeMap<String, String>,
    /// The complete mount in the engine's format.
    pub(crate) json: Map<String, Value>,
}

impl Mount {
    /// Returns true if the container cannot write to it.
    pub fn is_read_only(&self) -> bool {
        self.json.get("ReadOnly") == Some(&Value::Bool(true))
    }

    /// Returns the labels for a new volume. They may contain templates.
    pub const fn labels(&self) -> &BTreeMap<String, String> {
        &self.labels
    }

    /// Returns the driver options for a new volume. They may contain templates.
    pub const fn driver_options(&self) -> &BTreeMap<String, String> {
        &self.driver_options
    }
}

/// A secret or config that is mounted as a file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FileReference {
    /// The object ID.
    pub id: String,
    /// The object name.
    pub name: String,
    /// The path: absolute, or relative to `/run/secrets` for secrets and to `/` for configs.
    pub target: String,
    /// The user ID.
    pub uid: String,
    /// The group ID.
    pub gid: String,
    /// The permissions.
    pub mode: u32,
}

/// The type of a field that is passed to the engine unchanged.
#[derive(Clone, Copy)]
enum Type {
    Text,
    Strings,
    Bool,
    Number,
    Map,
}

/// The engine's default stop grace period.
const DEFAULT_STOP_GRACE: Duration = Duration::from_secs(10);
/// Fields copied to the container config: spec name, type and engine name.
const CONFIG_FIELDS: [(&str, Type, &str); 7] = [
    ("Args", Type::Strings, "Cmd"),
    ("Command", Type::Strings, "Entrypoint"),
    ("Dir", Type::Text, "WorkingDir"),
    ("OpenStdin", Type::Bool, "OpenStdin"),
    ("StopSignal", Type::Text, "StopSignal"),
    ("TTY", Type::Bool, "Tty"),
    ("User", Type::Text, "User"),
];
/// Fields copied to `HostConfig`.
const HOST_CONFIG_FIELDS: [(&str, Type, &str); 6] = [
    ("CapabilityAdd", Type::Strings, "CapAdd"),
    ("CapabilityDrop", Type::Strings, "CapDrop"),
    ("Groups", Type::Strings, "GroupAdd"),
    ("OomScoreAdj", Type::Number, "OomScoreAdj"),
    ("ReadOnly", Type::Bool, "ReadonlyRootfs"),
    ("Sysctls", Type::Map, "Sysctls"),
];
/// Fields copied from `DNSConfig` to `HostConfig`.
const DNS_FIELDS: [(&str, Type, &str); 3] = [
    ("Nameservers", Type::Strings, "Dns"),
    ("Options", Type::Strings, "DnsOptions"),
    ("Search", Type::Strings, "DnsSearch"),
];

impl ContainerSpec {
    pub(super) fn read(container: &Fields<'_>) -> Result<Self, ApiError> {
        let mut config = Map::new();
        let mut host = Map::new();
        copy(container, &CONFIG_FIELDS, &mut config)?;
        copy(container, &HOST_CONFIG_FIELDS, &mut host)?;
        copy(&container.object("DNSConfig")?, &DNS_FIELDS, &mut host)?;
        let health = healthcheck(&container.object("Healthcheck")?)?;
        put(&mut config, "Healthcheck", Value::Object(health));
        if container.value("Init").is_some() {
            host.insert("Init".to_owned(), json!(container.bool("Init")?));
        }
        let isolation = container.text("Isolation")?.to_ascii_lowercase();
        if !matches!(&*isolation, "" | "default") {
            host.insert("Isolation".to_owned(), json!(isolation));
        }
        let ulimits = container.objects("Ulimits", |ulimit| {
            Ok(json!({"Name": ulimit.text("Name")?, "Soft": ulimit.int("Soft")?, "Hard": ulimit.int("Hard")?}))
        })?;
        put(&mut host, "Ulimits", json!(ulimits));
        put(
            &mut host,
            "ExtraHosts",
            json!(extra_hosts(&container.strings("Hosts")?)),
        );
        put(
            &mut host,
            "SecurityOpt",
            json!(security(&container.object("Privileges")?)?),
        );
        let image = container.text("Image")?;
        check_image(&image)?;
        Ok(Self {
            image,
            labels: container.map("Labels")?,
            env: container.strings("Env")?,
            hostname: container.text("Hostname")?,
            // Some clients set the default explicitly when they send a spec back.
            stop_grace: container
                .duration(
                    "StopGracePeriod",
                    "ContainerSpec: stop-grace-period cannot be negative",
                )?
                .filter(|grace| *grace != DEFAULT_STOP_GRACE),
            mounts: container.objects("Mounts", Mount::read)?,
            secrets: references(container, "secret", "Secrets")?,
            configs: references(container, "config", "Configs")?,
            config,
            host,
        })
    }
}

/// Copies fields that are not empty.
fn copy(
    from: &Fields<'_>,
    fields: &[(&str, Type, &str)],
    to: &mut Map<String, Value>,
) -> Result<(), ApiError> {
    for (field, kind, name) in fields {
        let value = match kind {
            Type::Text => json!(from.text(field)?),
            Type::Strings => json!(from.strings(field)?),
            Type::Bool => json!(from.bool(field)?),
            Type::Number => json!(from.int(field)?),
            Type::Map => json!(from.map(field)?),
        };
        put(to, name, value);
    }
    Ok(())
}

/// Sets a member unless its value is empty.
fn put(members: &mut Map<String, Value>, name: &str, value: Value) {
    let is_empty = match &value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
    };
    if !is_empty {
        members.insert(name.to_owned(), value);
    }
}

fn check_image(image: &str) -> Result<(), ApiError> {
    let reject = |reason: String| Err(ApiError::bad_parameter(format!("ContainerSpec: {reason}")));
    if image.is_empty() {
        return reject("image reference must be provided".to_owned());
    }
    match ImageRef::parse(image) {
        Ok(_) => Ok(()),
        Err(_) => reject(format!("{} is not a valid repository/tag", quote(image))),
    }
}

/// Validates `Healthcheck`, which has the same format on the engine.
fn healthcheck(health: &Fields<'_>) -> Result<Map<String, Value>, ApiError> {
    const MIN_NANOS: i64 = 1_000_000;
    let reject = |reason: String| Err(ApiError::bad_parameter(format!("ContainerSpec: {reason}")));
    let mut checked = Map::new();
    put(&mut checked, "Test", json!(health.strings("Test")?));
    for field in ["Interval", "Timeout", "StartPeriod", "StartInterval"] {
        let nanos = health.int(field)?;
        if nanos != 0 && nanos < MIN_NANOS {
            return reject(format!("{field} in HealthConfig cannot be less than 1ms"));
        }
        put(&mut checked, field, json!(nanos));
    }
    let retries = health.int("Retries")?;
    if retries < 0 {
        return reject("Retries in HealthConfig cannot be negative".to_owned());
    }
    put(&mut checked, "Retries", json!(retries));
    Ok(checked)
}

/// Converts `10.0.0.1 db main` to `db:10.0.0.1` and `main:10.0.0.1`. Swarm mode keeps only the first name.
fn extra_hosts(hosts: &[String]) -> Vec<String> {
    let entries = hosts.iter().flat_map(|entry| {
        let mut parts = entry.split_whitespace();
        let address = parts.next().unwrap_or_default();
        parts.map(move |name| format!("{name}:{address}"))
    });
    entries.collect()
}

/// Converts `Privileges` to security options.
fn security(privileges: &Fields<'_>) -> Result<Vec<String>, ApiError> {
    let mut options = credentials(&privileges.object("CredentialSpec")?)?;
    let selinux = privileges.object("SELinuxContext")?;
    if selinux.bool("Disable")? {
        options.push("label=disable".to_owned());
    }
    for (field, name) in [
        ("User", "user"),
        ("Role", "role"),
        ("Level", "level"),
        ("Type", "type"),
    ] {
        let value = selinux.text(field)?;
        if !value.is_empty() {
            options.push(format!("label={name}:{value}"));
        }
    }
    let seccomp = privileges.object("Seccomp")?;
    match &*seccomp.text("Mode")? {
        "" | "default" => {}
        "unconfined" => options.push("seccomp=unconfined".to_owned()),
        "custom" => options.push(format!("seccomp={}", seccomp_profile(&seccomp)?)),
        other => {
            return Err(unknown(
                "seccomp mode",
                other,
                "default, unconfined or custom",
            ));
        }
    }
    match &*privileges.object("AppArmor")?.text("Mode")? {
        "" | "default" => {}
        "disabled" => options.push("apparmor=unconfined".to_owned()),
        other => return Err(unknown("AppArmor mode", other, "default or disabled")),
    }
    if privileges.bool("NoNewPrivileges")? {
        options.push("no-new-privileges=true".to_owned());
    }
    Ok(options)
}

fn seccomp_profile(seccomp: &Fields<'_>) -> Result<String, ApiError> {
    let profile = STANDARD.decode(seccomp.text("Profile")?).ok();
    let profile = profile.and_then(|profile| String::from_utf8(profile).ok());
    profile
        .ok_or_else(|| ApiError::bad_parameter("the seccomp profile is not base64-encoded UTF-8"))
}

/// Converts the `CredentialSpec` of a Windows container to security options.
fn credentials(spec: &Fields<'_>) -> Result<Vec<String>, ApiError> {
    if !spec.is_present() {
        return Ok(Vec::new());
    }
    let file = spec.text("File")?;
    let registry = spec.text("Registry")?;
    match (
        !spec.text("Config")?.is_empty(),
        !file.is_empty(),
        !registry.is_empty(),
    ) {
        (true, false, false) => Err(ApiError::not_implemented(
            "credential specs from configs are not supported: use file:// or registry://",
        )),
        (false, true, false) => Ok(vec![format!("credentialspec=file://{file}")]),
        (false, false, true) => Ok(vec![format!("credentialspec=registry://{registry}")]),
        (false, false, false) => Err(ApiError::bad_parameter(
            r#"invalid CredentialSpec: must either provide "file", "registry", or "config" for credential spec"#,
        )),
        _ => Err(ApiError::bad_parameter(
            "invalid CredentialSpec: cannot specify more than one of \"config\", \"file\" and \"registry\"",
        )),
    }
}

pub(super) fn unknown(what: &str, value: &str, known: &str) -> ApiError {
    ApiError::bad_parameter(format!("invalid {what} {}: expected {known}", quote(value)))
}

impl Mount {
    fn read(mount: &Fields<'_>) -> Result<Self, ApiError> {
        let volume = mount.object("VolumeOptions")?;
        let driver = volume.object("DriverConfig")?;
        let kind = match &*mount.text("Type")? {
            // As in swarm mode.
            "" => "bind".to_owned(),
            kind => kind.to_ascii_lowercase(),
        };
        match &*kind {
            "bind" | "volume" | "tmpfs" | "npipe" | "image" => {}
            "cluster" => {
                return Err(ApiError::not_implemented(
                    "volumes of the type cluster are not supported: use a volume with a driver that all nodes share",
                ));
            }
            _ => {
                let message = format!("invalid MountType: {}", quote(&kind));
                return Err(ApiError::bad_parameter(message));
            }
        }
        Ok(Self {
            kind,
            source: mount.text("Source")?,
            target: mount.text("Target")?,
            labels: volume.map("Labels")?,
            driver_options: driver.map("Options")?,
            json: match normalize::mount(mount.view()) {
                Some(normalized) => Fields::parse(&normalized, "Mount")?.compact(),
                // An invalid mount stored by an earlier release. The engine reports the error.
                None => mount.compact(),
            },
        })
    }
}

/// Parses secret or config references.
fn references(
    container: &Fields<'_>,
    kind: &str,
    list: &str,
) -> Result<Vec<FileReference>, ApiError> {
    let field = |end: &str| format!("{}{end}", &list[..list.len() - 1]);
    let references = container.objects(list, |reference| {
        let file = reference.object("File")?;
        let mode = file.optional_count("Mode")?.unwrap_or(0o444);
        let id = reference.text(&field("ID"))?;
        let name = reference.text(&field("Name"))?;
        if id.is_empty() || name.is_empty() {
            return Err(ApiError::bad_parameter(format!("malformed {kind} reference")));
        }
        if reference.object("Runtime")?.is_present() {
            return Err(ApiError::not_implemented(format!(
                "{kind} {name}: runtime targets are only for credential specs, which cannot be read from a {kind}"
            )));
        }
        if !file.is_present() {
            return Err(ApiError::bad_parameter(format!("malformed {kind} reference, no target provided")));
        }
        let target = file.text("Name")?;
        if target.is_empty() {
            return Err(ApiError::bad_parameter(format!("malformed file {kind} reference, invalid target file name provided")));
        }
        Ok(FileReference {
            id,
            name,
            target,
            uid: owner(&file, "UID")?,
            gid: owner(&file, "GID")?,
            mode: u32::try_from(mode).unwrap_or(0o444) & 0o7777,
        })
    })?;
    let mut by_target = BTreeMap::new();
    for reference in &references {
        let FileReference { name, target, .. } = reference;
        if let Some(other) = by_target.insert(target, name) {
            return Err(ApiError::bad_parameter(format!(
                "{kind} references '{other}' and '{name}' have a conflicting target: '{target}'"
            )));
        }
    }
    Ok(references)
}

/// Parses a numeric user or group ID.
fn owner(file: &Fields<'_>, field: &str) -> Result<String, ApiError> {
    let owner = file.text(field)?;
    if owner.is_empty() {
        return Ok("0".to_owned());
    }
    match owner.parse::<u32>() {
        Ok(_) => Ok(owner),
        Err(_) => Err(ApiError::bad_parameter(format!(
            "{field} of the file {} is not a number: {}",
            file.text("Name")?,
            quote(&owner)
        ))),
    }
}
