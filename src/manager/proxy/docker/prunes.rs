//! Node selection, request and timeout shared by all prunes.
//!
//! **Invariant**: engines never see Flotilla's own filters.

use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::filters::Filters;
use api_compat::protocol::query::Query;
use api_compat::protocol::version::ApiVersion;
use flotilla_engine::{EngineCall, Host};

use crate::Proxy;
use crate::forward::{engines_query, with_query};

/// Timeout for one node's prune.
pub(crate) const PRUNE_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the nodes that are to prune, and the request for them.
pub(crate) fn prepare(
    proxy: &Proxy,
    path: &str,
    query: &Query,
    filters: &Filters,
    version: ApiVersion,
) -> (Vec<Arc<Host>>, EngineCall) {
    let wanted = |host: &Arc<Host>| {
        filters.exact_match("node", host.info.name.as_str())
            || filters.exact_match("node", &host.info.id.to_string())
    };
    let hosts = proxy.fleet.by_name().into_iter().filter(wanted).collect();
    let target = with_query(path.to_owned(), &engines_query(query, filters));
    (hosts, EngineCall::post(target, None).at(version))
}

/// Returns filters with which an engine also keeps objects that have `label` (`KEY` or `KEY=VALUE`). Returns `None` if
/// the client excludes labels itself: an engine keeps only objects that have *all* excluded labels.
pub(crate) fn sparing(filters: &Filters, label: &str) -> Option<Filters> {
    filters.get("label!").next().is_none().then(|| {
        let mut filters = filters.clone();
        filters.add("label!", label);
        filters
    })
}
