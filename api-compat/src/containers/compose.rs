//! Labels that identify a container's role in a Compose project.
//!
//! Source: Compose 5.5 `pkg/api/labels.go` and `pkg/compose/pre_start.go`.

use crate::extensions::labels::{COMPOSE_ONE_OFF, COMPOSE_PROJECT};
use crate::json::view::View;

/// The name of the engine that runs a container, which `docker compose ps` prints. Added to responses, never stored.
pub const ENGINE: &str = "com.docker.compose.engine";
const SERVICE: &str = "com.docker.compose.service";
/// The label of a container that runs a hook.
pub const HOOK: &str = "com.docker.compose.hook";

/// Returns true for a container that runs a lifecycle hook such as `pre_start`. It has its service's labels but is not
/// a replica.
pub fn is_hook(has_label: impl Fn(&str) -> bool) -> bool {
    has_label(HOOK)
}

/// Returns true for a container of `docker compose run` or of a hook. It has its service's labels, but serves no clients.
pub fn is_one_off<T: AsRef<str>>(label: impl Fn(&str) -> Option<T>) -> bool {
    label(COMPOSE_ONE_OFF).is_some_and(|value| value.as_ref().eq_ignore_ascii_case("true"))
        || is_hook(|name| label(name).is_some())
}

/// Returns true if responses show [`ENGINE`] on this container.
pub fn shows_engine(has_label: impl Fn(&str) -> bool) -> bool {
    has_label(COMPOSE_PROJECT) && has_label(SERVICE)
}

/// [`shows_engine`] for a JSON object of labels.
pub(crate) fn shows_engine_in(labels: View<'_>) -> bool {
    shows_engine(|name| labels.get(name).is_some())
}
