//! The fields of a service spec, in the order and with the defaults that an engine returns.
//!
//! Source: moby 28.5.2 `api/types/swarm`, `api/types/mount` and `daemon/cluster/convert`.
//!
//! **Invariant**: every field that affects a task is listed, so normalizing a spec never changes its tasks.

use Kind::{
    Addresses, Bool, Float, Int, Keyword, List, Map, Object, StringRows, Strings, Text, Uint,
    Uint32,
};

/// A field of an object.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) presence: Presence,
}

/// The type of a field.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Text,
    /// A string that is accepted in any case and returned in lower case.
    Keyword,
    Strings,
    /// A list of IP addresses.
    Addresses,
    /// A list of lists of strings.
    StringRows,
    /// A map of strings.
    Map,
    Bool,
    Int,
    Uint,
    Uint32,
    Float,
    Object(&'static [Field]),
    List(&'static [Field]),
}

/// When a field is returned.
#[derive(Debug, Clone, Copy)]
pub(super) enum Presence {
    /// Unless it is absent or empty: Go's `omitempty`.
    UnlessEmpty,
    /// If the client sent it, even empty: a pointer in Go.
    IfSent,
    /// Always. This JSON replaces an absent or empty value.
    Always(&'static str),
    /// Always. This JSON replaces only an absent value.
    DefaultsTo(&'static str),
}

const fn field(name: &'static str, kind: Kind, presence: Presence) -> Field {
    Field {
        name,
        kind,
        presence,
    }
}

const fn plain(name: &'static str, kind: Kind) -> Field {
    field(name, kind, Presence::UnlessEmpty)
}

const fn pointer(name: &'static str, kind: Kind) -> Field {
    field(name, kind, Presence::IfSent)
}

const fn always(name: &'static str, kind: Kind, json: &'static str) -> Field {
    field(name, kind, Presence::Always(json))
}

const fn default(name: &'static str, kind: Kind, json: &'static str) -> Field {
    field(name, kind, Presence::DefaultsTo(json))
}

const EMPTY: &str = r#""""#;

/// A service spec is these fields, then `TaskTemplate`, then [`SERVICE_END`].
pub(super) const SERVICE_START: &[Field] = &[plain("Name", Text), always("Labels", Map, "{}")];

pub(super) const SERVICE_END: &[Field] = &[
    always("Mode", Object(MODE), r#"{"Replicated":{"Replicas":1}}"#),
    pointer("UpdateConfig", Object(UPDATE)),
    pointer("RollbackConfig", Object(UPDATE)),
    plain("Networks", List(NETWORK)),
    pointer("EndpointSpec", Object(ENDPOINT)),
];

/// A task spec is these fields, then `Networks`, then [`TASK_END`].
pub(super) const TASK_START: &[Field] = &[
    pointer("ContainerSpec", Object(CONTAINER)),
    pointer("Resources", Object(RESOURCES)),
    pointer("RestartPolicy", Object(RESTART)),
    pointer("Placement", Object(PLACEMENT)),
];

pub(super) const NETWORKS: &[Field] = &[plain("Networks", List(NETWORK))];

pub(super) const TASK_END: &[Field] = &[
    pointer("LogDriver", Object(DRIVER)),
    always("ForceUpdate", Uint, "0"),
];

/// Only a service's template names its runtime; a task's spec does not.
pub(super) const RUNTIME: &[Field] = &[always("Runtime", Text, r#""container""#)];

const MODE: &[Field] = &[
    pointer("Replicated", Object(&[default("Replicas", Uint, "1")])),
    pointer("Global", Object(&[])),
    pointer("ReplicatedJob", Object(JOB)),
    pointer("GlobalJob", Object(&[])),
];

const JOB: &[Field] = &[
    pointer("MaxConcurrent", Uint),
    pointer("TotalCompletions", Uint),
];

const UPDATE: &[Field] = &[
    always("Parallelism", Uint, "0"),
    plain("Delay", Int),
    always("FailureAction", Text, r#""pause""#),
    plain("Monitor", Int),
    always("MaxFailureRatio", Float, "0"),
    always("Order", Text, r#""stop-first""#),
];

const NETWORK: &[Field] = &[
    plain("Target", Text),
    plain("Aliases", Strings),
    plain("DriverOpts", Map),
];

const ENDPOINT: &[Field] = &[always("Mode", Text, r#""vip""#), plain("Ports", List(PORT))];

const PORT: &[Field] = &[
    plain("Name", Text),
    always("Protocol", Keyword, r#""tcp""#),
    plain("TargetPort", Uint32),
    plain("PublishedPort", Uint32),
    always("PublishMode", Keyword, r#""ingress""#),
];

const DRIVER: &[Field] = &[plain("Name", Text), plain("Options", Map)];

const RESOURCES: &[Field] = &[
    pointer("Limits", Object(LIMITS)),
    pointer("Reservations", Object(RESERVATIONS)),
];

const LIMITS: &[Field] = &[
    plain("NanoCPUs", Int),
    plain("MemoryBytes", Int),
    plain("Pids", Int),
];

const RESERVATIONS: &[Field] = &[
    plain("NanoCPUs", Int),
    plain("MemoryBytes", Int),
    plain("GenericResources", List(GENERIC)),
];

const GENERIC: &[Field] = &[
    pointer("NamedResourceSpec", Object(NAMED)),
    pointer("DiscreteResourceSpec", Object(DISCRETE)),
];

const NAMED: &[Field] = &[plain("Kind", Text), plain("Value", Text)];

const DISCRETE: &[Field] = &[plain("Kind", Text), plain("Value", Int)];

const RESTART: &[Field] = &[
    always("Condition", Text, r#""any""#),
    pointer("Delay", Int),
    always("MaxAttempts", Uint, "0"),
    pointer("Window", Int),
];

const PLACEMENT: &[Field] = &[
    plain("Constraints", Strings),
    plain("Preferences", List(&[pointer("Spread", Object(SPREAD))])),
    plain("MaxReplicas", Uint),
    plain("Platforms", List(PLATFORM)),
];

const SPREAD: &[Field] = &[always("SpreadDescriptor", Text, EMPTY)];

const PLATFORM: &[Field] = &[plain("Architecture", Text), plain("OS", Text)];

const CONTAINER: &[Field] = &[
    plain("Image", Text),
    plain("Labels", Map),
    plain("Command", Strings),
    plain("Args", Strings),
    plain("Hostname", Text),
    plain("Env", Strings),
    plain("Dir", Text),
    plain("User", Text),
    plain("Groups", Strings),
    pointer("Privileges", Object(PRIVILEGES)),
    pointer("Init", Bool),
    plain("StopSignal", Text),
    plain("TTY", Bool),
    plain("OpenStdin", Bool),
    plain("ReadOnly", Bool),
    plain("Mounts", List(MOUNT)),
    pointer("StopGracePeriod", Int),
    pointer("Healthcheck", Object(HEALTHCHECK)),
    plain("Hosts", Strings),
    pointer("DNSConfig", Object(DNS)),
    plain("Secrets", List(SECRET)),
    plain("Configs", List(CONFIG)),
    always("Isolation", Keyword, r#""default""#),
    plain("Sysctls", Map),
    plain("CapabilityAdd", Strings),
    plain("CapabilityDrop", Strings),
    plain("Ulimits", List(ULIMIT)),
    plain("OomScoreAdj", Int),
];

/// An engine returns the first two as `null`; they are the only nulls in a spec.
const PRIVILEGES: &[Field] = &[
    default("CredentialSpec", Object(CREDENTIALS), "null"),
    default("SELinuxContext", Object(SELINUX), "null"),
    pointer("Seccomp", Object(SECCOMP)),
    pointer("AppArmor", Object(&[always("Mode", Text, r#""default""#)])),
    always("NoNewPrivileges", Bool, "false"),
];

const CREDENTIALS: &[Field] = &[
    always("Config", Text, EMPTY),
    always("File", Text, EMPTY),
    always("Registry", Text, EMPTY),
];

const SELINUX: &[Field] = &[
    always("Disable", Bool, "false"),
    always("User", Text, EMPTY),
    always("Role", Text, EMPTY),
    always("Type", Text, EMPTY),
    always("Level", Text, EMPTY),
];

const SECCOMP: &[Field] = &[always("Mode", Text, r#""default""#), plain("Profile", Text)];

/// `ImageOptions` and the last three bind options take effect here, so they are kept although swarm mode drops them.
pub(super) const MOUNT: &[Field] = &[
    always("Type", Keyword, r#""bind""#),
    plain("Source", Text),
    plain("Target", Text),
    plain("ReadOnly", Bool),
    plain("BindOptions", Object(BIND)),
    pointer("VolumeOptions", Object(VOLUME)),
    plain("ImageOptions", Object(&[plain("Subpath", Text)])),
    pointer("TmpfsOptions", Object(TMPFS)),
];

const BIND: &[Field] = &[
    plain("Propagation", Keyword),
    plain("NonRecursive", Bool),
    plain("CreateMountpoint", Bool),
    plain("ReadOnlyNonRecursive", Bool),
    plain("ReadOnlyForceRecursive", Bool),
];

const VOLUME: &[Field] = &[
    plain("NoCopy", Bool),
    plain("Labels", Map),
    plain("Subpath", Text),
    pointer("DriverConfig", Object(DRIVER)),
];

const TMPFS: &[Field] = &[
    plain("SizeBytes", Int),
    plain("Mode", Uint32),
    plain("Options", StringRows),
];

const HEALTHCHECK: &[Field] = &[
    plain("Test", Strings),
    plain("Interval", Int),
    plain("Timeout", Int),
    plain("StartPeriod", Int),
    plain("StartInterval", Int),
    plain("Retries", Int),
];

const DNS: &[Field] = &[
    plain("Nameservers", Addresses),
    plain("Search", Strings),
    plain("Options", Strings),
];

const SECRET: &[Field] = &[
    pointer("File", Object(FILE)),
    always("SecretID", Text, EMPTY),
    always("SecretName", Text, EMPTY),
];

const CONFIG: &[Field] = &[
    pointer("File", Object(FILE)),
    always("ConfigID", Text, EMPTY),
    always("ConfigName", Text, EMPTY),
];

/// A file without a mode gets 0444, and inspect reports it: sending back a 0 would make it unreadable.
const FILE: &[Field] = &[
    always("Name", Text, EMPTY),
    always("UID", Text, EMPTY),
    always("GID", Text, EMPTY),
    default("Mode", Uint32, "292"),
];

const ULIMIT: &[Field] = &[
    always("Name", Text, EMPTY),
    always("Hard", Int, "0"),
    always("Soft", Int, "0"),
];
