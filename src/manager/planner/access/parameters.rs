//! The query parameters that clients other than admins may send.

use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;

/// The parameters that are passed on. Others are dropped, since some SDKs repeat a whole body in the query.
const ALLOWED: &str = "all author before changes comment condition container copyUIDGID detachKeys details digests \
    filter filters follow force fromImage h identity insertDefaults limit logs manifests name names \
    noOverwriteDirNonDir noprune one-shot path pause platform ps_args registryAuthFrom repo rollback scope \
    shared-size signal since size status stderr stdin stdout stream t tag tail timestamps until v verbose version w";
/// The parameters that would change the meaning of a request if they were dropped.
const REFUSED: [&str; 4] = ["checkpoint", "checkpoint-dir", "fromSrc", "link"];
/// An engine runs its host's `ps` with these. Other arguments can show environments.
const PS_ARGUMENTS: [&str; 6] = ["", "-e", "-ef", "-aux", "aux", "ax"];

/// Returns the query to pass on. It has each parameter's first value only, unless the parameter is a list.
pub fn validate(query: &Query) -> Result<Query, ApiError> {
    let refuse = |what: String| {
        ApiError::forbidden(format!("{what} is not allowed: it needs the role admin"))
    };
    if let Some(name) = REFUSED.into_iter().find(|name| query.bool(name)) {
        return Err(refuse(format!("the parameter {name}")));
    }
    if !PS_ARGUMENTS.contains(&query.text("ps_args")) {
        return Err(refuse(
            "the parameter ps_args with other options than -ef or aux".to_owned(),
        ));
    }
    let mut allowed = Query::default();
    for (name, value) in query.pairs() {
        let is_list = matches!(name, "changes" | "names" | "platform");
        if ALLOWED.split(' ').any(|it| it == name) && (is_list || !allowed.contains(name)) {
            allowed.add(name, value);
        }
    }
    Ok(allowed)
}
