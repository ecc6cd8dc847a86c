//! The fields that a team may send to an engine. The other modules check the values of some.
//!
//! Source: the API types of moby 29.

use super::schema::Shape::{
    self, Absent, Any, Bool, Ignored, Int, List, Map, Object, Text, TextMap, Texts,
};

/// `POST /containers/create`
pub(super) const CONTAINER: Shape = Object(&[
    ("ArgsEscaped", Bool),
    ("AttachStderr", Bool),
    ("AttachStdin", Bool),
    ("AttachStdout", Bool),
    // Some SDKs repeat their own options in the body.
    ("AuthConfig", Ignored),
    ("Cmd", Any),
    ("Domainname", Text),
    ("Entrypoint", Any),
    ("Env", Texts),
    ("ExposedPorts", Any),
    ("Healthcheck", Any),
    ("HostConfig", HOST_CONFIG),
    ("Hostname", Text),
    ("Image", Text),
    ("Labels", TextMap),
    ("Name", Ignored),
    ("NetworkDisabled", Bool),
    (
        "NetworkingConfig",
        Object(&[("EndpointsConfig", Map(&ENDPOINT))]),
    ),
    ("OnBuild", Texts),
    ("OpenStdin", Bool),
    ("Platform", Ignored),
    ("Shell", Any),
    ("StdinOnce", Bool),
    ("StopSignal", Text),
    ("StopTimeout", Int),
    ("Tty", Bool),
    ("User", Text),
    ("Volumes", Any),
    ("WorkingDir", Text),
]);

const HOST_CONFIG: Shape = Object(&[
    ("AutoRemove", Bool),
    ("Binds", Texts),
    ("CapAdd", Texts),
    ("CapDrop", Texts),
    ("CgroupnsMode", Text),
    ("ConsoleSize", Any),
    ("ContainerIDFile", Ignored),
    ("CpuPeriod", Int),
    ("CpuQuota", Int),
    ("CpuShares", Int),
    ("Dns", Texts),
    ("DnsOptions", Texts),
    ("DnsSearch", Texts),
    ("ExtraHosts", Texts),
    ("GroupAdd", Texts),
    ("Init", Bool),
    ("IpcMode", Text),
    ("Isolation", Text),
    ("Links", Texts),
    ("LogConfig", Object(&[("Config", TextMap), ("Type", Text)])),
    ("MaskedPaths", Absent),
    ("Memory", Int),
    // A team's container reserves its whole limit.
    ("MemoryReservation", Ignored),
    ("MemorySwap", Int),
    ("MemorySwappiness", Int),
    ("Mounts", List(&MOUNT)),
    ("NanoCpus", Int),
    ("NetworkMode", Text),
    ("OomScoreAdj", Int),
    ("PidMode", Text),
    ("PidsLimit", Int),
    (
        "PortBindings",
        Map(&List(&Object(&[("HostIp", Text), ("HostPort", Text)]))),
    ),
    ("PublishAllPorts", Bool),
    ("ReadonlyPaths", Absent),
    ("ReadonlyRootfs", Bool),
    ("RestartPolicy", RESTART_POLICY),
    ("SecurityOpt", Texts),
    // Shared memory and tmpfs count against the memory limit.
    ("ShmSize", Int),
    ("Sysctls", TextMap),
    ("Tmpfs", TextMap),
    (
        "Ulimits",
        List(&Object(&[("Hard", Int), ("Name", Text), ("Soft", Int)])),
    ),
    ("VolumeDriver", Text),
    ("VolumesFrom", Texts),
]);

const RESTART_POLICY: Shape = Object(&[("MaximumRetryCount", Int), ("Name", Text)]);

const MOUNT: Shape = Object(&[
    (
        "BindOptions",
        Object(&[
            ("CreateMountpoint", Bool),
            ("NonRecursive", Bool),
            ("Propagation", Text),
        ]),
    ),
    ("Consistency", Text),
    ("ReadOnly", Bool),
    ("Source", Text),
    ("Target", Text),
    // An engine accepts only `exec` and `noexec` as options here.
    (
        "TmpfsOptions",
        Object(&[("Mode", Int), ("Options", Any), ("SizeBytes", Int)]),
    ),
    ("Type", Text),
    (
        "VolumeOptions",
        Object(&[
            ("DriverConfig", Object(&[("Name", Text)])),
            ("Labels", TextMap),
            ("NoCopy", Bool),
            ("Subpath", Text),
        ]),
    ),
]);

const ENDPOINT: Shape = Object(&[
    ("Aliases", Texts),
    ("DNSNames", Ignored),
    ("GwPriority", Int),
    (
        "IPAMConfig",
        Object(&[("IPv4Address", Text), ("IPv6Address", Text)]),
    ),
    // Compose repeats a static address in these two.
    ("IPAddress", Ignored),
    ("IPv6Gateway", Ignored),
    ("Links", Texts),
    ("MacAddress", Text),
    // An engine would prefer it to the name, which is what is checked.
    ("NetworkID", Ignored),
]);

/// `POST /containers/{id}/update`
pub(super) const UPDATE: Shape = Object(&[
    ("CpuPeriod", Int),
    ("CpuQuota", Int),
    ("CpuShares", Int),
    ("Memory", Int),
    ("MemoryReservation", Ignored),
    ("MemorySwap", Int),
    ("NanoCpus", Int),
    ("PidsLimit", Int),
    ("RestartPolicy", RESTART_POLICY),
]);

/// `POST /containers/{id}/exec`
pub(super) const EXEC: Shape = Object(&[
    ("AttachStderr", Bool),
    ("AttachStdin", Bool),
    ("AttachStdout", Bool),
    ("Cmd", Any),
    ("ConsoleSize", Any),
    ("Container", Ignored),
    ("ContainerId", Ignored),
    ("Detach", Bool),
    ("DetachKeys", Text),
    ("Env", Texts),
    ("Tty", Bool),
    ("User", Text),
    ("WorkingDir", Text),
]);

/// `POST /networks/create`
pub(super) const NETWORK: Shape = Object(&[
    ("Attachable", Bool),
    ("CheckDuplicate", Bool),
    ("Driver", Text),
    ("EnableIPv4", Bool),
    ("EnableIPv6", Bool),
    (
        "IPAM",
        Object(&[
            (
                "Config",
                List(&Object(&[
                    ("AuxiliaryAddresses", TextMap),
                    ("Gateway", Text),
                    ("IPRange", Text),
                    ("Subnet", Text),
                ])),
            ),
            ("Driver", Text),
        ]),
    ),
    ("Internal", Bool),
    ("Labels", TextMap),
    ("Name", Text),
    ("Options", TextMap),
    ("Scope", Text),
]);

/// `POST /networks/{id}/connect` and `/disconnect`
pub(super) const MEMBER: Shape = Object(&[
    ("Container", Text),
    ("EndpointConfig", ENDPOINT),
    ("Force", Bool),
]);

/// `POST /volumes/create`
pub(super) const VOLUME: Shape = Object(&[("Driver", Text), ("Labels", TextMap), ("Name", Text)]);

/// `POST /auth`
pub(super) const LOGIN: Shape = Object(&[
    ("auth", Text),
    ("email", Ignored),
    ("identitytoken", Text),
    ("password", Text),
    ("registrytoken", Text),
    ("serveraddress", Text),
    ("username", Text),
]);
