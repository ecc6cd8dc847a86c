//! Parses the items of `GET /containers/json`, and renders them without re-encoding.
//!
//! Source: moby 28.5.2 `container.Summary` and `getContainersJSON`, which drops `HostConfig.Annotations` below API 1.46
//! and `ImageManifestDescriptor` below 1.48.
//!
//! **Invariant**: fields that are not rewritten keep the engine's bytes.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::io::Write as _;
use std::ops::Range;

use crate::containers::compose;
use crate::containers::compression::{compress, decompress};
use crate::containers::published_ports::{Row, Rows};
use crate::extensions::client_files;
use crate::extensions::labels;
use crate::extensions::scoped_socket;
use crate::json::edit::{Change, Edit, quote};
use crate::json::view::{Malformed, ObjectMember, View, compact};
use crate::protocol::version::ApiVersion;

/// The fields of a list item that Flotilla uses. Missing, `null` and unknown members are accepted.
#[derive(Debug, Clone, Default)]
pub struct ItemFields<'a> {
    /// `Id`
    pub id: Cow<'a, str>,
    /// `Names`, each with its leading slash; aliases of links have a second one.
    pub names: Vec<Cow<'a, str>>,
    /// `Image`
    pub image: Cow<'a, str>,
    /// `ImageID`
    pub image_id: Cow<'a, str>,
    /// `Created`, in Unix seconds.
    pub created: i64,
    /// `State`
    pub state: Cow<'a, str>,
    /// `Status`
    pub status: Cow<'a, str>,
    /// `Labels`
    pub labels: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// `Ports`
    pub ports: Vec<Port<'a>>,
    /// `HostConfig.NetworkMode`
    pub network_mode: Cow<'a, str>,
    /// `NetworkSettings.Networks`
    pub networks: Vec<Network<'a>>,
    /// `Mounts`
    pub mounts: Vec<Mount<'a>>,
}

/// A port of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Port<'a> {
    /// The host's address; empty if not published.
    pub ip: Cow<'a, str>,
    /// The container's port.
    pub private: u16,
    /// The host's port; 0 if not published.
    pub public: u16,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: Cow<'a, str>,
}

/// A network that a container is attached to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Network<'a> {
    /// The network name.
    pub name: Cow<'a, str>,
    /// `NetworkID`, empty before the first start on some engines.
    pub id: Cow<'a, str>,
    /// `IPAddress`; empty unless the container is running.
    pub address: Cow<'a, str>,
    /// `IPAMConfig.IPv4Address`: the static address, or empty if the engine assigns one.
    pub chosen_address: Cow<'a, str>,
    /// `MacAddress`; may be empty unless the container is running.
    pub mac: Cow<'a, str>,
}

/// A mount of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mount<'a> {
    /// `volume`, `bind` or another.
    pub kind: Cow<'a, str>,
    /// The volume's name; empty for binds.
    pub name: Cow<'a, str>,
    /// The path on the host.
    pub source: Cow<'a, str>,
    /// The path in the container.
    pub destination: Cow<'a, str>,
}

impl<'a> ItemFields<'a> {
    /// Parses a list item.
    pub fn parse(item: &'a [u8]) -> Result<Self, Malformed> {
        Ok(Self::of(View::parse(item)?))
    }

    /// Reads an item of a list that is already parsed.
    pub fn of(item: View<'a>) -> Self {
        let mut item_fields = Self::default();
        for member in item.members() {
            let value = member.value;
            let text = || value.str().unwrap_or_default();
            match &*member.key {
                "Id" => item_fields.id = text(),
                "Names" => {
                    item_fields.names = value.elements().filter_map(|name| name.str()).collect()
                }
                "Image" => item_fields.image = text(),
                "ImageID" => item_fields.image_id = text(),
                "Created" => item_fields.created = value.i64().unwrap_or_default(),
                "State" => item_fields.state = text(),
                "Status" => item_fields.status = text(),
                "Labels" => item_fields.labels = value.string_pairs().collect(),
                "Ports" => item_fields.ports = value.elements().map(Port::of).collect(),
                "HostConfig" => item_fields.network_mode = value.text_of("NetworkMode"),
                "NetworkSettings" => item_fields.networks = networks(value),
                "Mounts" => item_fields.mounts = value.elements().map(Mount::of).collect(),
                _ => {}
            }
        }
        item_fields
    }

    /// Returns the container's own name without the slash. Dead containers may have none; then it is empty.
    pub fn name(&self) -> &str {
        let own = |name: &&Cow<'_, str>| !name.get(1..).unwrap_or_default().contains('/');
        let name = self.names.iter().find(own).map_or("", |name| name);
        name.strip_prefix('/').unwrap_or(name)
    }

    /// Returns the value of a label.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| &**value)
    }
}

/// The sort key of containers in lists: newest first, then by ID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Order<'a> {
    created_nanos: Reverse<i64>,
    id: Cow<'a, str>,
}

impl<'a> Order<'a> {
    /// Returns the sort key of the container with this ID and creation time.
    pub fn of(created_nanos: i64, id: &'a str) -> Self {
        Self {
            created_nanos: Reverse(created_nanos),
            id: Cow::Borrowed(id),
        }
    }

    /// Returns a copy that does not borrow the ID.
    pub fn into_owned(self) -> Order<'static> {
        Order {
            created_nanos: self.created_nanos,
            id: Cow::Owned(self.id.into_owned()),
        }
    }
}

impl<'a> Port<'a> {
    fn of(port: View<'a>) -> Self {
        let number = |key| u16::try_from(port.int_of(key)).unwrap_or_default();
        Self {
            ip: port.text_of("IP"),
            private: number("PrivatePort"),
            public: number("PublicPort"),
            protocol: port.text_of("Type"),
        }
    }
}

impl<'a> Mount<'a> {
    fn of(mount: View<'a>) -> Self {
        Self {
            kind: mount.text_of("Type"),
            name: mount.text_of("Name"),
            source: mount.text_of("Source"),
            destination: mount.text_of("Destination"),
        }
    }
}

fn networks<'a>(settings: View<'a>) -> Vec<Network<'a>> {
    let networks = settings
        .get("Networks")
        .into_iter()
        .flat_map(|networks| networks.members());
    let text = |value: Option<View<'a>>| value.and_then(|it| it.str()).unwrap_or_default();
    let read = |member: ObjectMember<'a>| {
        let [id, address, ipam, mac] =
            member
                .value
                .get_many(["NetworkID", "IPAddress", "IPAMConfig", "MacAddress"]);
        Network {
            name: member.key,
            id: text(id),
            address: text(address),
            chosen_address: text(ipam.and_then(|ipam| ipam.get("IPv4Address"))),
            mac: text(mac),
        }
    };
    networks.map(read).collect()
}

/// Values that replace the engine's in a rendered item.
pub struct RenderOptions<'a> {
    /// The node name.
    pub name: &'a str,
    /// The node ID.
    pub id: &'a str,
    /// The address of published ports; `None` keeps the engine's.
    pub address: Option<&'a str>,
    /// True if names are shown as `/node/name`.
    pub prefix_names: bool,
    /// Maps the engine's ID of a network to the cluster's ID; `None` keeps the engine's.
    pub network_id: &'a dyn Fn(&str) -> Option<String>,
}

/// An item that is ready to render: compact JSON without the values of `State` and `Status`, which change with time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template {
    /// The JSON, compressed by [`crate::containers::compression`]. No dictionary entry spans one of the offsets below.
    bytes: Box<[u8]>,
    /// Offsets at which the values of `State` and `Status` are inserted.
    state: u32,
    status: u32,
    /// Spans that clients below API 1.46 and below 1.48 do not get.
    annotations: (u32, u32),
    descriptor: (u32, u32),
    /// Spans of the values of `Image` and `ImageID`.
    image: (u32, u32),
    image_id: (u32, u32),
}

/// The sentinel offset of an absent member.
const ABSENT: u32 = u32::MAX;

impl Template {
    /// Applies the changes that do not depend on time or client.
    pub fn new(item: &[u8], node: &RenderOptions<'_>) -> Result<Self, Malformed> {
        Self::edited(Edit::new(item)?, node)
    }

    /// Returns the results of [`ItemFields::parse`] and [`Self::new`], but validates the item only once.
    pub fn with_fields<'a>(
        item: &'a [u8],
        node: &RenderOptions<'_>,
    ) -> Result<(ItemFields<'a>, Self), Malformed> {
        let edit = Edit::new(item)?;
        Ok((ItemFields::of(edit.root()), Self::edited(edit, node)?))
    }

    fn edited(mut edit: Edit<'_>, node: &RenderOptions<'_>) -> Result<Self, Malformed> {
        let [labels, ports, settings] =
            edit.root().get_many(["Labels", "Ports", "NetworkSettings"]);
        edit_labels(&mut edit, labels, node.name);
        if node.prefix_names {
            prefix_names(&mut edit, node.name);
        }
        if let Some((ports, address)) = ports.zip(node.address) {
            rewrite_port_addresses(&mut edit, ports, address);
        }
        if let Some(networks) = settings.and_then(|it| it.get("Networks")) {
            rewrite_network_ids(&mut edit, networks, node.network_id);
        }
        let rendered = format!(
            "{{\"Name\":{},\"ID\":{}}}",
            quote(node.name),
            quote(node.id)
        );
        edit.set(&["Node"], &rendered);
        let edited = edit.finish();
        let edited =
            str::from_utf8(&edited).map_err(<serde_json::Error as serde::de::Error>::custom)?;
        Self::cut(&compact(edited))
    }

    /// Returns a copy without the networks for which `has_left` returns true. Its arguments are the network's name and
    /// the client-visible ID.
    pub fn without_networks(
        &self,
        has_left: impl Fn(&str, &str) -> bool,
    ) -> Result<Self, Malformed> {
        let mut item = Vec::new();
        self.render(&mut item, ApiVersion::MAX, "", "");
        let mut edit = Edit::new(&item)?;
        if let Some(networks) = edit.root().at(&["NetworkSettings", "Networks"]) {
            edit.members(networks, |name, network| {
                if has_left(name, &network.text_of("NetworkID")) {
                    Change::Drop
                } else {
                    Change::Keep
                }
            });
        }
        let edited = edit.finish();
        Self::cut(View::parse(&edited)?.as_json())
    }

    /// Returns a renamed copy in which `label` replaces all user labels.
    pub fn superseded(
        &self,
        name: &str,
        new_name: &str,
        label: (&str, &str),
    ) -> Result<Self, Malformed> {
        let mut item = Vec::new();
        self.render(&mut item, ApiVersion::MAX, "", "");
        let mut edit = Edit::new(&item)?;
        if let Some(names) = edit.root().get("Names") {
            edit.elements(names, |rendered| {
                let rendered = rendered.str();
                let before = rendered
                    .as_ref()
                    .and_then(|rendered| rendered.strip_suffix(name));
                match before.filter(|before| before.ends_with('/')) {
                    Some(before) => Change::Replace(quote(&format!("{before}{new_name}"))),
                    None => Change::Keep,
                }
            });
        }
        if let Some(all) = edit.root().get("Labels") {
            edit.members(all, |name, _| match name == labels::NODE {
                true => Change::Keep,
                false => Change::Drop,
            });
            edit.add(all, label.0, &quote(label.1));
        }
        let edited = edit.finish();
        Self::cut(View::parse(&edited)?.as_json())
    }

    fn cut(json: &str) -> Result<Self, Malformed> {
        let item = View::parse(json.as_bytes())?;
        let members: Vec<_> = item.members().collect();
        let get = |key| {
            let member = members.iter().find(|member| member.key == key);
            member
                .map(|member| member.value)
                .filter(|value| !value.is_null())
        };
        let value = |key| get(key).map(|value| value.span());
        let mut cuts: Vec<Range<usize>> = [value("State"), value("Status")]
            .into_iter()
            .flatten()
            .collect();
        cuts.sort_by_key(|cut| cut.start);
        let host = get("HostConfig");
        let annotations = host.and_then(|host| with_comma(host.members(), "Annotations"));
        let descriptor = with_comma(members.iter().cloned(), "ImageManifestDescriptor");
        let spans = [annotations, descriptor, value("Image"), value("ImageID")];
        let ends = |span: &Range<usize>| [span.start, span.end];
        let mut boundaries: Vec<usize> = cuts
            .iter()
            .chain(spans.iter().flatten())
            .flat_map(ends)
            .collect();
        boundaries.push(json.len());
        boundaries.sort_unstable();
        let mut bytes = Vec::with_capacity(json.len());
        // Maps each offset in the JSON to its offset in the compressed bytes.
        let mut offsets = BTreeMap::new();
        let mut done = 0;
        for boundary in boundaries {
            if !cuts.iter().any(|cut| cut.contains(&done)) {
                compress(&json.as_bytes()[done..boundary], &mut bytes);
            }
            done = boundary;
            offsets.insert(boundary, u32::try_from(bytes.len()).unwrap_or(ABSENT));
        }
        let offset = |boundary: usize| offsets.get(&boundary).copied().unwrap_or(ABSENT);
        let placeholder = |key| value(key).map_or(ABSENT, |span| offset(span.start));
        let [annotations, descriptor, image, image_id] = spans.map(|span| {
            span.map_or((ABSENT, ABSENT), |span| {
                (offset(span.start), offset(span.end))
            })
        });
        Ok(Self {
            state: placeholder("State"),
            status: placeholder("Status"),
            annotations,
            descriptor,
            image,
            image_id,
            // A copy, because an allocator may keep the whole block of a vector that shrinks.
            bytes: bytes.as_slice().into(),
        })
    }

    /// Returns the image's name and ID, or `None` if the engine reports neither.
    pub fn image(&self) -> Option<(String, String)> {
        let text = |span| {
            let mut json = Vec::new();
            self.write_part(span, &mut json);
            Some(View::parse(&json).ok()?.str()?.into_owned())
        };
        Some((text(self.image)?, text(self.image_id)?))
    }

    fn write_part(&self, (start, end): (u32, u32), out: &mut Vec<u8>) {
        let span = start as usize..end as usize;
        decompress(self.bytes.get(span).unwrap_or_default(), out);
    }

    /// Writes the item for a client with this API version.
    pub fn render(
        &self,
        out: &mut Vec<u8>,
        version: ApiVersion,
        state: &str,
        status: impl Display,
    ) {
        self.write(out, version, state, status, false);
    }

    /// Like [`Self::render`], but writes the image's ID instead of its name. Engines do so once the name refers to
    /// another image.
    pub fn render_with_image_id(
        &self,
        out: &mut Vec<u8>,
        version: ApiVersion,
        state: &str,
        status: impl Display,
    ) {
        self.write(out, version, state, status, true);
    }

    fn write(
        &self,
        out: &mut Vec<u8>,
        version: ApiVersion,
        state: &str,
        status: impl Display,
        has_image_id: bool,
    ) {
        let mut steps = [
            (self.image.0, self.image.1, Step::Image),
            (self.state, self.state, Step::State),
            (self.status, self.status, Step::Status),
            (
                self.annotations.0,
                self.annotations.1,
                Step::Since(ApiVersion::new(1, 46)),
            ),
            (
                self.descriptor.0,
                self.descriptor.1,
                Step::Since(ApiVersion::new(1, 48)),
            ),
        ];
        steps.sort_unstable_by_key(|step| step.0);
        out.reserve(2 * self.bytes.len() + 64);
        let mut done = 0;
        for (start, end, step) in steps {
            if start == ABSENT {
                break;
            }
            let start = start as usize;
            let end = end as usize;
            let is_kept = match step {
                Step::Since(since) => version >= since,
                Step::Image => !has_image_id,
                Step::State | Step::Status => false,
            };
            if is_kept {
                continue;
            }
            decompress(self.bytes.get(done..start).unwrap_or_default(), out);
            done = end;
            match step {
                Step::State => write_text(out, state),
                Step::Status => write_text(out, &status),
                Step::Image => self.write_part(self.image_id, out),
                Step::Since(_) => {}
            }
        }
        decompress(self.bytes.get(done..).unwrap_or_default(), out);
    }

    /// Returns the memory usage in bytes, including the struct itself.
    pub fn size(&self) -> usize {
        size_of::<Self>() + self.bytes.len()
    }
}

#[derive(Clone, Copy)]
enum Step {
    State,
    Status,
    Image,
    Since(ApiVersion),
}

/// Writes a JSON string. Text without escapes, such as states and statuses, is written in place.
fn write_text(out: &mut Vec<u8>, text: impl Display) {
    let start = out.len();
    out.push(b'"');
    // Writing to memory cannot fail.
    let _ = write!(out, "{text}");
    let plain = |byte: &u8| *byte >= b' ' && !matches!(byte, b'"' | b'\\');
    if out[start + 1..].iter().all(plain) {
        out.push(b'"');
        return;
    }
    out.truncate(start);
    let mut unescaped = String::new();
    let _ = write!(unescaped, "{text}");
    out.extend_from_slice(quote(&unescaped).as_bytes());
}

/// Returns the span of a member together with its comma.
fn with_comma<'a>(
    mut members: impl Iterator<Item = ObjectMember<'a>>,
    key: &str,
) -> Option<Range<usize>> {
    let mut before: Option<usize> = None;
    while let Some(member) = members.next() {
        if member.key == key {
            let after = members.next().map(|next| next.span.start);
            return Some(match (before, after) {
                (Some(before), _) => before..member.span.end,
                (None, Some(after)) => member.span.start..after,
                (None, None) => member.span,
            });
        }
        before = Some(member.span.end);
    }
    None
}

fn edit_labels<'a>(edit: &mut Edit<'a>, all: Option<View<'a>>, node: &str) {
    if let Some(rendered) = all {
        let mut has_files = false;
        let mut has_socket = false;
        edit.members(rendered, |name, _| {
            if labels::is_hidden(name) {
                has_files |= name == labels::FILES;
                has_socket |= name == labels::SOCKET_BINDS;
                Change::Drop
            } else {
                Change::Keep
            }
        });
        if has_files {
            client_files::restore(edit, rendered);
        }
        if has_socket {
            scoped_socket::restore_item(edit, rendered);
        }
        if compose::shows_engine_in(rendered) {
            edit.set(&["Labels", compose::ENGINE], &quote(node));
        }
    }
    edit.set(&["Labels", labels::NODE], &quote(node));
}

fn prefix_names(edit: &mut Edit<'_>, node: &str) {
    if let Some(names) = edit.root().get("Names") {
        edit.elements(names, |name| match name.str() {
            Some(name) => Change::Replace(quote(&format!("/{node}{name}"))),
            None => Change::Keep,
        });
    }
}

fn rewrite_port_addresses<'a>(edit: &mut Edit<'a>, ports: View<'a>, address: &str) {
    let all = ports.elements().map(Port::of);
    let all = all.map(|port| (port.ip, (port.private, port.public, port.protocol)));
    let mut rows = Rows::new(address, all);
    let mut rendered = Vec::new();
    edit.elements(ports, |row| {
        let port = Port::of(row);
        if port.public == 0 {
            return Change::Keep;
        }
        match rows.next(&port.ip, (port.private, port.public, port.protocol)) {
            Row::Keep => Change::Keep,
            Row::Drop => Change::Drop,
            Row::Show(address) => {
                rendered.push((row, quote(address)));
                Change::Keep
            }
        }
    });
    for (row, address) in rendered {
        match row.get("IP") {
            Some(ip) => edit.replace(ip, address),
            None => edit.add(row, "IP", &address),
        }
    }
}

fn rewrite_network_ids<'a>(
    edit: &mut Edit<'a>,
    networks: View<'a>,
    network_id: &dyn Fn(&str) -> Option<String>,
) {
    for network in networks.members() {
        let Some(id) = network.value.get("NetworkID") else {
            continue;
        };
        if let Some(cluster_id) = network_id(&id.str().unwrap_or_default()) {
            edit.replace(id, quote(&cluster_id));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::containers::status::ContainerStatus;

    /// The item that Engine 28.5.2 lists for `docker run -d -p 80:80 busybox sleep 1d`.
    const ITEM: &str = concat!(
        r#"{"Id":"8dfafdbc3a40a2f9b2a1c0f2a6d3e4b5c6d7e8f90123456789abcdef01234567","Names":["/web","/db/alias"],"#,
        r#""Image":"busybox","ImageID":"sha256:5c1b2d4f0a9e8d7c6b5a49382716050493827160504938271605049382716050","#,
        r#""Command":"sleep 1d","Created":1731000000,"Ports":[{"IP":"0.0.0.0","PrivatePort":80,"PublicPort":8080,"#,
        r#""Type":"tcp"},{"IP":"::","PrivatePort":80,"PublicPort":8080,"Type":"tcp"},{"PrivatePort":443,"Type":"tcp"},"#,
        r#"{"IP":"10.0.0.9","PrivatePort":81,"PublicPort":81,"Type":"udp"}],"#,
        r#""Labels":{"com.flotilla.cluster":"c","a":"b","com.flotilla.id":"i"},"State":"running","#,
        r#""Status":"Up 3 minutes","HostConfig":{"NetworkMode":"bridge","Annotations":{"x":"y"}},"#,
        r#""NetworkSettings":{"Networks":{"bridge":{"IPAMConfig":null,"Links":null,"Aliases":null,"MacAddress":"","#,
        r#""NetworkID":"abc","EndpointID":"","Gateway":"","IPAddress":"","DNSNames":null}}},"#,
        r#""Mounts":[{"Type":"volume","Name":"data","Source":"","Destination":"/data"}],"#,
        r#""ImageManifestDescriptor":{"digest":"sha256:00"}}"#
    );

    fn cluster_id(id: &str) -> Option<String> {
        (id == "abc").then(|| "net1".to_owned())
    }

    fn node(address: Option<&'static str>, prefix_names: bool) -> RenderOptions<'static> {
        RenderOptions {
            name: "host1",
            id: "n1",
            address,
            prefix_names,
            network_id: &cluster_id,
        }
    }

    #[track_caller]
    fn rendered(item: &str, node: &RenderOptions<'_>, version: ApiVersion) -> String {
        let item_fields = ItemFields::parse(item.as_bytes()).expect("an item");
        let template = Template::new(item.as_bytes(), node).expect("an item");
        let mut out = Vec::new();
        let status = ContainerStatus::parse(&item_fields.status);
        template.render(&mut out, version, &item_fields.state, status.render(180));
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn image_id_replaces_a_retagged_name() {
        let template = Template::new(ITEM.as_bytes(), &node(None, false)).expect("an item");
        let (name, id) = template.image().expect("both are there");
        assert_eq!((&*name, &id[..12]), ("busybox", "sha256:5c1b2"));
        let mut named = Vec::new();
        let mut by_id = Vec::new();
        template.render(&mut named, ApiVersion::MAX, "running", "Up");
        template.render_with_image_id(&mut by_id, ApiVersion::MAX, "running", "Up");
        let named = String::from_utf8(named).expect("text");
        let expected = named.replace(r#""Image":"busybox""#, &format!(r#""Image":"{id}""#));
        assert_eq!(String::from_utf8(by_id).expect("text"), expected);
    }

    #[test]
    fn unrelated_bytes_are_preserved() {
        let expected = ITEM
            .replace(
                r#"{"IP":"::","PrivatePort":80,"PublicPort":8080,"Type":"tcp"},"#,
                "",
            )
            .replace("0.0.0.0", "192.0.2.7")
            .replace(
                r#"{"com.flotilla.cluster":"c","a":"b","com.flotilla.id":"i"}"#,
                r#"{"a":"b","com.flotilla.node":"host1"}"#,
            )
            .replace(r#""NetworkID":"abc""#, r#""NetworkID":"net1""#)
            .replace(
                r#""sha256:00"}}"#,
                r#""sha256:00"},"Node":{"Name":"host1","ID":"n1"}}"#,
            );
        let with_address = node(Some("192.0.2.7"), false);
        assert_eq!(rendered(ITEM, &with_address, ApiVersion::MAX), expected);
        let without_annotations = expected.replace(r#","Annotations":{"x":"y"}"#, "");
        let without_descriptor =
            |item: &str| item.replace(r#","ImageManifestDescriptor":{"digest":"sha256:00"}"#, "");
        assert_eq!(
            rendered(ITEM, &with_address, ApiVersion::new(1, 47)),
            without_descriptor(&expected)
        );
        assert_eq!(
            rendered(ITEM, &with_address, ApiVersion::new(1, 45)),
            without_descriptor(&without_annotations)
        );
        let spaced = format!(
            " {} ",
            ITEM.replace("\":{", "\" : { ").replace(",\"", ",\n \"")
        );
        assert_eq!(rendered(&spaced, &with_address, ApiVersion::MAX), expected);
    }

    #[test]
    fn disconnected_networks_are_removed() {
        let both = ITEM.replace(
            r#""Networks":{"#,
            r#""Networks":{"front":{"NetworkID":"f00d"},"never-ran":{"NetworkID":""},"#,
        );
        let template = Template::new(both.as_bytes(), &node(None, true)).expect("reads");
        let rendered = |template: &Template| {
            let mut out = Vec::new();
            template.render(&mut out, ApiVersion::new(1, 45), "running", "Up 3 minutes");
            String::from_utf8(out).expect("text")
        };
        let left = template
            .without_networks(|name, id| id == "f00d" || (id.is_empty() && name == "never-ran"))
            .expect("reads");
        let without = rendered(&template).replace(
            r#""front":{"NetworkID":"f00d"},"never-ran":{"NetworkID":""},"#,
            "",
        );
        assert_eq!(rendered(&left), without);
        let same = template.without_networks(|_, _| false).expect("reads");
        assert_eq!(rendered(&same), rendered(&template));
    }

    #[test]
    fn superseded_item_is_renamed_and_relabelled() {
        let template = Template::new(ITEM.as_bytes(), &node(None, true)).expect("reads");
        let superseded = template
            .superseded("web", "web.superseded", (labels::SUPERSEDED, "web"))
            .expect("reads");
        let mut out = Vec::new();
        superseded.render(&mut out, ApiVersion::MAX, "exited", "Exited (0)");
        let out = String::from_utf8(out).expect("text");
        for part in [
            r#""Names":["/host1/web.superseded","/host1/db/alias"]"#,
            r#""Labels":{"com.flotilla.node":"host1","com.flotilla.superseded":"web"}"#,
            r#""State":"exited","Status":"Exited (0)""#,
        ] {
            assert!(out.contains(part), "{out}");
        }
    }

    #[test]
    fn names_are_prefixed_and_addresses_optional() {
        let rendered = rendered(ITEM, &node(None, true), ApiVersion::MAX);
        assert!(
            rendered.contains(r#""Names":["/host1/web","/host1/db/alias"]"#),
            "{rendered}"
        );
        assert!(rendered.contains(r#""IP":"::""#), "{rendered}");
    }

    #[test]
    fn empty_items_are_accepted() {
        assert_eq!(
            rendered("{}", &node(None, true), ApiVersion::MAX),
            r#"{"Labels":{"com.flotilla.node":"host1"},"Node":{"Name":"host1","ID":"n1"}}"#
        );
        assert_eq!(
            rendered(
                r#"{"Status":"\"","Labels":null,"Ports":null,"State":null}"#,
                &node(Some("a"), true),
                ApiVersion::MAX
            ),
            r#"{"Status":"\"","Labels":{"com.flotilla.node":"host1"},"Ports":null,"State":null,"Node":{"Name":"host1","ID":"n1"}}"#
        );
    }

    #[test]
    fn parses_fields_for_lists_and_filters() {
        let item_fields = ItemFields::parse(ITEM.as_bytes()).expect("an item");
        assert_eq!(
            (item_fields.name(), item_fields.created, &*item_fields.state),
            ("web", 1_731_000_000, "running")
        );
        assert_eq!(
            (item_fields.label("a"), item_fields.label("x")),
            (Some("b"), None)
        );
        assert_eq!(
            (
                item_fields.ports.len(),
                item_fields.ports[0].public,
                &*item_fields.ports[3].ip
            ),
            (4, 8080, "10.0.0.9")
        );
        assert_eq!(
            (&*item_fields.networks[0].name, &*item_fields.networks[0].id),
            ("bridge", "abc")
        );
        assert_eq!(
            (&*item_fields.mounts[0].name, &*item_fields.network_mode),
            ("data", "bridge")
        );
        let alias_first = ItemFields {
            names: vec!["/db/alias".into(), "/web".into()],
            ..ItemFields::default()
        };
        assert_eq!(alias_first.name(), "web");
    }

    #[test]
    fn template_is_smaller_than_its_json() {
        let template =
            Template::new(ITEM.as_bytes(), &node(Some("192.0.2.7"), false)).expect("an item");
        let size = template.size();
        let item = ITEM.len();
        assert!(size <= item * 4 / 5, "{size} of {item}");
    }

    proptest! {
        #[test]
        fn mutated_items_render_valid_json(cut in 0..ITEM.len(), put in "[\\[\\]{}\",:0a]{0,3}") {
            let mut item = ITEM.to_owned();
            item.replace_range(cut..(cut + put.len()).min(ITEM.len()), &put);
            if ItemFields::parse(item.as_bytes()).is_ok() {
                let template = Template::new(item.as_bytes(), &node(Some("192.0.2.7"), true)).expect("well-formed");
                let mut out = Vec::new();
                template.render(&mut out, ApiVersion::MIN, "running", "Up 1 second");
                if item.starts_with('{') { prop_assert!(View::parse(&out).is_ok(), "{}", String::from_utf8_lossy(&out)); }
            }
        }
    }
}
