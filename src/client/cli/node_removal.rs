//! Removes a node, and describes what stays on its engine.

use flotilla_model::admin_api::NodeRemoval;
use http::Method;

use crate::client::{self, Client};
use crate::node::path;

/// Removes a node.
pub(crate) async fn remove(
    client: &Client,
    node: &str,
    force: bool,
) -> Result<NodeRemoval, client::Error> {
    let path = format!("{}?report=1&force={force}", path(node));
    let client = client.with_long_timeout();
    let body = client.send(Method::DELETE, &path, Default::default());
    let body = body.await?;
    if !body.is_empty() {
        return client.decode(&body);
    }
    // A new leader found the node removed already, and has no report.
    Ok(NodeRemoval {
        problem: Some("the leader has changed meanwhile".to_owned()),
        ..NodeRemoval::default()
    })
}

/// Formats a report. It is empty if nothing stays.
pub(crate) fn text(node: &str, report: &NodeRemoval) -> String {
    let mut text = String::new();
    for (title, names) in [
        ("containers, which are unmanaged now", &report.containers),
        (
            "containers stopped, because their work may continue on another node",
            &report.stopped,
        ),
        (
            "objects of Flotilla, which containers there need",
            &report.in_use,
        ),
        ("volumes", &report.volumes),
    ] {
        if !names.is_empty() {
            text += &format!("{node} keeps these {title}:\n");
            text.extend(names.iter().map(|name| format!("  {name}\n")));
        }
    }
    if let Some(problem) = &report.problem {
        text += &format!(
            "WARNING: {node} may still have tasks and other objects of Flotilla: {problem}. To remove them, add the node \
             and remove it again.\n"
        );
    }
    text.replace(|it: char| it.is_control() && it != '\n', " ")
}
