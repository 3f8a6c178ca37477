//! The web console's home page. `snapshot` reads the cluster's state for each request, and the other modules render it.

mod servers;
mod sets;
mod snapshot;
mod totals;
mod verdict;

use std::rc::Rc;

use maud::html;
use minimq_ops::failure::Failure;
use minimq_ops::queries::cluster::Layout;

use self::snapshot::Overview;
use super::diagnosis;
use super::page::{Fields, Page, age, banner};
use super::plot::plot;
use super::site::Site;

pub(super) const FORGET_SERVERS_PATH: &str = "/forget-servers";

pub(super) async fn page(site: &Rc<Site>) -> Result<Page, Failure> {
    let overview = Overview::read(site).await?;
    let have_servers_changed = site.roster.borrow_mut().take_changed();
    if have_servers_changed {
        site.diagnoses.invalidate();
    }
    diagnosis::refresh_if_stale(site).await;
    let samples = site.samples.borrow();
    // Each line of a plot has a label, a CSS class and its samples.
    let rates = [
        ("in", "", &samples.incoming),
        ("out", "second", &samples.outgoing),
    ];
    // A cluster of nodes lists its missing nodes itself, so removing them from the roster would not hide them.
    let shows_forget_button =
        site.roster.borrow().has_missing() && overview.state.layout != Layout::Nodes;
    let body = html! {
        (verdict::render(&overview, &site.diagnoses))
        (servers::nodes_table(&overview.state))
        div.actions {
            a.button href="/groups?sort=lag" { "Which groups are late?" }
            a.button href="/topics?sort=size" { "What fills the disk?" }
        }
        (totals::render(&overview))
        div.plots {
            (plot("Messages per second", &samples.times, &rates))
            (plot("Lag of all groups", &samples.times, &[("lag", "", &samples.lag)]))
        }
        p.note {
            "Totals and tables were read " (age(overview.stats.time_ms)) ". "
            "The plots get a sample every " (site.interval.as_secs()) " s"
            @if let Some(last_ms) = samples.last_complete_ms { "; the last complete sample was taken " (age(last_ms)) }
            "."
        }
        h2 { "Groups that are furthest behind in time" }
        (overview.lag_table(&samples))
        (sets::tables(&overview.sets))
        (servers::other_servers_table(&overview.state, &overview.missing_servers))
        @if shows_forget_button {
            form.actions method="post" action=(FORGET_SERVERS_PATH) {
                input type="hidden" name="token" value=(site.tokens.issue()?);
                button { "Forget missing servers" }
                span.dim { "For servers that you removed on purpose. The cluster does not change." }
            }
        }
    };
    Ok(Page::new("/", "Overview", body))
}

pub(super) fn forget_missing(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    site.tokens.redeem(fields.get("token"))?;
    site.roster.borrow_mut().dismiss_missing();
    let body = html! {
        (banner("good", "Done.", html! { p { "The console has forgotten the missing servers." } }))
        div.actions { a.button href="/" { "Back" } }
    };
    Ok(Page::new("/", "Forget missing servers", body))
}
