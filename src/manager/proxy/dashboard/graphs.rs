//! Gathers the samples and marks of a page's graphs.

use api_compat::protocol::query::Query;
use flotilla_dashboard::{Page, graphs};
use flotilla_model::Service;
use flotilla_planner::graphs::Series;
use flotilla_planner::history::Entry;
use flotilla_runtime::clock;

use crate::Proxy;

/// Appends graphs to a page. `is_marked` selects from the history.
pub(super) async fn with_graphs(
    proxy: &Proxy,
    page: Page,
    query: &Query,
    (series, service): (Series, Option<&Service>),
    is_marked: impl Fn(&Entry) -> bool,
) -> Page {
    let Some(stored) = &proxy.settings.graphs else {
        return page;
    };
    let points = stored.points(series, graphs::period(query)).await;
    let input = graphs::Input {
        points: &points,
        entries: &proxy.manager.history.entries(is_marked),
        query,
        service,
        now: clock::now(),
    };
    graphs::below(page, &input)
}
