//! `GET /containers/{id}/json` for a container whose node is down.
//!
//! `docker compose ps` and docker-py inspect every container in a list, and fail entirely if one inspect fails. So this
//! builds an inspect response from the list item.
//!
//! **Invariant**: everything comes from the list item or [`LastKnown`]. Missing values are empty, and never `null`
//! where clients dereference them.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::containers::list_item::{ItemFields, Port};
use crate::extensions::labels;
use crate::json::edit::quote;
use crate::json::view::{Malformed, View};

/// Container state that the list item does not include.
#[derive(Debug, Clone)]
pub struct LastKnown<'a> {
    /// The container's name, without a slash.
    pub name: &'a str,
    /// Creation time.
    pub created: Timestamp,
    /// `State.Status`
    pub state: &'a str,
    /// `State.ExitCode`
    pub exit_code: i32,
    /// The time of the last start.
    pub started: Option<Timestamp>,
    /// The time of the last exit.
    pub finished: Option<Timestamp>,
    /// `State.Error`: why the engine is unreachable.
    pub why: &'a str,
}

impl LastKnown<'_> {
    /// Builds the response body, which the caller then passes to [`crate::containers::inspect::edit`].
    pub fn inspect(&self, item: &[u8]) -> Result<Vec<u8>, Malformed> {
        let view = View::parse(item)?;
        let fields = ItemFields::of(view);
        let raw = |path: &[&str], absent: &str| {
            let found = view.at(path).filter(|value| value.as_json() != "null");
            found.map_or_else(|| absent.to_owned(), |value| value.as_json().to_owned())
        };
        let labels = fields.labels.iter().filter(|(key, _)| key != labels::NODE);
        let labels: BTreeMap<_, _> = labels.map(|(key, value)| (key, value)).collect();
        let time = |time: Option<Timestamp>| match time {
            Some(time) => time.to_string(),
            None => "0001-01-01T00:00:00Z".to_owned(),
        };
        let ports = ports(&fields.ports);
        let network_mode = quote(&fields.network_mode);
        let body = format!(
            r#"{{"Id":{id},"Created":"{created}","Path":"","Args":[],"State":{{"Status":{state},"Running":false,"Paused":false,"Restarting":false,"OOMKilled":false,"Dead":{dead},"Pid":0,"ExitCode":{code},"Error":{why},"StartedAt":"{started}","FinishedAt":"{finished}"}},"Image":{image_id},"ResolvConfPath":"","HostnamePath":"","HostsPath":"","LogPath":"","Name":{name},"RestartCount":0,"Driver":"","Platform":"linux","MountLabel":"","ProcessLabel":"","AppArmorProfile":"","ExecIDs":null,"HostConfig":{{"Binds":null,"LogConfig":{{"Type":"","Config":{{}}}},"NetworkMode":{network_mode},"PortBindings":{ports},"RestartPolicy":{{"Name":"","MaximumRetryCount":0}}}},"GraphDriver":{{"Data":null,"Name":""}},"Mounts":{mounts},"Config":{{"Hostname":"","Env":[],"Cmd":[],"Image":{image},"Volumes":null,"WorkingDir":"","Entrypoint":null,"Labels":{labels}}},"NetworkSettings":{{"Ports":{ports},"Networks":{networks}}}}}"#,
            id = quote(&fields.id),
            created = self.created,
            state = quote(self.state),
            dead = self.state == "dead",
            code = self.exit_code,
            why = quote(self.why),
            started = time(self.started),
            finished = time(self.finished),
            image_id = quote(&fields.image_id),
            name = quote(&format!("/{}", self.name)),
            mounts = raw(&["Mounts"], "[]"),
            image = quote(&fields.image),
            labels = serde_json::json!(labels),
            networks = raw(&["NetworkSettings", "Networks"], "{}"),
        );
        Ok(body.into_bytes())
    }
}

/// Formats ports for an inspect response: `{"80/tcp":[{"HostIp":"10.0.0.1","HostPort":"8080"}]}`.
fn ports(ports: &[Port<'_>]) -> String {
    let mut all: BTreeMap<String, Vec<serde_json::Value>> = BTreeMap::new();
    for port in ports {
        let bindings = all
            .entry(format!("{}/{}", port.private, port.protocol))
            .or_default();
        if port.public != 0 {
            bindings
                .push(serde_json::json!({"HostIp": port.ip, "HostPort": port.public.to_string()}));
        }
    }
    serde_json::json!(all).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::inspect::Summary;

    #[test]
    fn inspect_matches_the_list_item() {
        let item = br#"{"Id":"ab","Names":["/web"],"Image":"busybox","ImageID":"sha256:1f","Command":"sleep 600","Created":1,
            "Ports":[{"IP":"10.0.0.1","PrivatePort":80,"PublicPort":8080,"Type":"tcp"},{"PrivatePort":53,"Type":"udp"}],
            "Labels":{"com.flotilla.node":"host2","a":"\"b\""},"State":"dead","Status":"Host Down (last seen 5s)",
            "HostConfig":{"NetworkMode":"front"},"NetworkSettings":{"Networks":{"front":{"NetworkID":"f0"}}},
            "Mounts":[{"Type":"volume","Name":"data","Destination":"/data"}]}"#;
        let known = LastKnown {
            name: "web",
            created: Timestamp::UNIX_EPOCH,
            state: "dead",
            exit_code: 125,
            started: Some(Timestamp::UNIX_EPOCH),
            finished: None,
            why: "node host2 is not reachable",
        };
        let body = known.inspect(item).expect("an item");
        let parsed: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!(parsed["State"]["Error"], "node host2 is not reachable");
        assert_eq!(parsed["State"]["StartedAt"], "1970-01-01T00:00:00Z");
        assert_eq!(
            parsed["Config"]["Labels"],
            serde_json::json!({"a": "\"b\""})
        );
        assert_eq!(parsed["Config"]["Image"], "busybox");
        assert_eq!(
            parsed["NetworkSettings"],
            serde_json::json!({
                "Ports": {"53/udp": [], "80/tcp": [{"HostIp": "10.0.0.1", "HostPort": "8080"}]},
                "Networks": {"front": {"NetworkID": "f0"}},
            })
        );
        assert_eq!(parsed["Mounts"][0]["Name"], "data");
        let summary = Summary::parse(&body).expect("an inspect");
        assert_eq!(
            (&*summary.id, &*summary.name, summary.exit_code),
            ("ab", "web", 125)
        );
        assert_eq!(&*summary.network_mode, "front");
        // An item with only an ID still gives a valid inspect response.
        let body = known.inspect(br#"{"Id":"ab"}"#).expect("an item");
        serde_json::from_slice::<serde_json::Value>(&body).expect("JSON");
    }
}
