//! Corrects the list item of a container that has exited while its engine's disk was full. The engine updates its list
//! only if it can save the container, so it shows the container as running until its next change. An inspect is right.

use api_compat::json::edit::{Edit, quote};
use api_compat::json::view::{Malformed, View};

/// Returns the list item with the state that an inspect shows, if that is an exit.
pub(super) fn corrected(item: &[u8], inspect: &[u8]) -> Result<Option<Vec<u8>>, Malformed> {
    let state = View::parse(inspect)?.get("State");
    let Some(state) = state.filter(|it| it.text_of("Status") == "exited") else {
        return Ok(None);
    };
    let code = state.get("ExitCode").and_then(|it| it.i64()).unwrap_or(255);
    let mut edit = Edit::new(item)?;
    edit.set(&["State"], &quote("exited"));
    // Clients get the age from the time of the exit.
    edit.set(
        &["Status"],
        &quote(&format!("Exited ({code}) 1 second ago")),
    );
    edit.set(&["Ports"], "[]");
    Ok(Some(edit.finish()))
}

#[cfg(test)]
mod tests {
    use api_compat::containers::status::ContainerStatus;

    use super::*;

    #[test]
    fn only_an_exit_replaces_the_listed_state() {
        let item = br#"{"Id":"a","State":"running","Status":"Up 2 minutes","Ports":[{}]}"#;
        let with = |state: &str| {
            let inspect = format!(r#"{{"State":{{"Status":"{state}","ExitCode":134}}}}"#);
            corrected(item, inspect.as_bytes()).unwrap()
        };
        assert_eq!((with("running"), with("restarting")), (None, None));
        let exited = with("exited").unwrap();
        let exited = View::parse(&exited).unwrap();
        assert_eq!(exited.text_of("State"), "exited");
        assert_eq!(
            ContainerStatus::parse(&exited.text_of("Status")).exit_code(),
            Some(134)
        );
    }
}
