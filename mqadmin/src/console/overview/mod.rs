//! The first page. It answers whether all is well (`verdict`), and what is going on (`totals`, the plots, `servers`). Only the plots
//! and the diagnosis come from the past; everything else is read for each request.

mod servers;
mod totals;
mod verdict;

use std::cmp::Reverse;
use std::rc::Rc;

use maud::{Markup, html};
use tokio::time::timeout;

use self::servers::Server;
use super::page::{Column, Fields, MAX_WAIT, Page, age, banner, empty, group_link, number, table};
use super::plot::{plot, spark};
use super::reading::{self, Progress, Reading};
use super::samples::Samples;
use super::site::Site;
use super::{diagnosis, groups};
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::dead_letters;

/// The address of the form that forgets missing servers.
pub(super) const FORGET: &str = "/forget-servers";
/// Most groups on the page.
const GROUPS: usize = 5;

/// A group that is behind.
struct Lagging {
    group: String,
    progress: Progress,
    members: Option<usize>,
}

/// What the page has read from the cluster.
struct Overview {
    reading: Reading,
    topics: Vec<String>,
    /// The servers that are not in the table of brokers.
    servers: Vec<Server>,
    /// The groups with the largest lag.
    lagging: Vec<Lagging>,
    /// The groups that have dead letters, with their number.
    dead_letters: Vec<(String, i64)>,
    /// Why some dead letters were not counted.
    uncounted: Vec<String>,
}

async fn lagging(cx: &Context, reading: &Reading) -> Vec<Lagging> {
    let mut groups: Vec<(&String, &Progress)> = reading.groups.iter().collect();
    groups.retain(|(_, progress)| progress.behind > 0);
    groups.sort_by_key(|(_, progress)| Reverse(progress.behind));
    groups.truncate(GROUPS);
    let masters = reading::reachable_masters(&reading.brokers);
    cx.all(&groups, async |&(group, progress)| Lagging {
        group: group.clone(),
        progress: *progress,
        members: reading::members(cx, &masters, group).await,
    })
    .await
}

async fn count_dead_letters(cx: &Context) -> (Vec<(String, i64)>, Vec<String>) {
    let reason = match timeout(MAX_WAIT, dead_letters::counts(cx)).await {
        Ok(Ok(counted)) => return counted,
        Ok(Err(failure)) => failure.describe(),
        Err(_) => format!("counting took more than {} s", MAX_WAIT.as_secs()),
    };
    (Vec::new(), vec![reason])
}

impl Overview {
    async fn read(site: &Site) -> Result<Self, Failure> {
        let cx = &site.cx;
        let (reading, topics, mut servers, (dead_letters, uncounted)) = tokio::join!(
            Reading::take(cx, &site.roster),
            cx.admin.topics(),
            servers::registered(cx),
            count_dead_letters(cx),
        );
        let reading = reading?;
        servers.extend(servers::missing(&site.roster.borrow()));
        let lagging = lagging(cx, &reading).await;
        Ok(Self {
            reading,
            topics: topics?,
            servers,
            lagging,
            dead_letters,
            uncounted,
        })
    }

    fn lag_table(&self, samples: &Samples) -> Markup {
        if self.lagging.is_empty() {
            return empty(if self.reading.has_all_groups() {
                "No group is behind."
            } else {
                "The lag is unknown, because not every master has reported its groups."
            });
        }
        let columns = [
            Column::Text("Group"),
            Column::Number("Members"),
            Column::Number("Consumed/s"),
            Column::Number("Lag"),
            Column::Text("Lag over time"),
        ];
        let rows = self.lagging.iter().map(|one| {
            vec![
                group_link(&one.group),
                groups::members_cell(one.members, &one.progress),
                html! { (format!("{:.1}", one.progress.rate)) },
                html! { (number(one.progress.behind)) },
                spark(&samples.times, samples.groups.of(&one.group), number),
            ]
        });
        table(&columns, rows)
    }
}

pub(super) async fn page(site: &Rc<Site>) -> Result<Page, Failure> {
    let overview = Overview::read(site).await?;
    if site.roster.borrow_mut().take_change() {
        site.diagnoses.outdate();
    }
    diagnosis::renew_if_old(site).await;
    let samples = site.samples.borrow();
    let rates = [
        ("in", "", &samples.incoming),
        ("out", "second", &samples.outgoing),
    ];
    let has_missing = site.roster.borrow().has_missing();
    let body = html! {
        (verdict::of(&overview, &site.diagnoses))
        (totals::of(&overview))
        div.plots {
            (plot("Messages per second", &samples.times, &rates))
            (plot("Lag of all groups", &samples.times, &[("lag", "", &samples.lag)]))
        }
        p.note {
            "Totals and tables were read " (age(overview.reading.time_ms)) ". "
            "The plots get a sample every " (site.interval.as_secs()) " s"
            @if let Some(last_ms) = samples.last_complete_ms { "; the last complete sample was taken " (age(last_ms)) }
            "."
        }
        h2 { "Groups with the largest lag" }
        (overview.lag_table(&samples))
        (servers::tables(&overview.reading.brokers, &overview.servers))
        @if has_missing {
            form.actions method="post" action=(FORGET) {
                input type="hidden" name="token" value=(site.tokens.make()?);
                button { "Forget missing servers" }
                span.dim { "For servers that you removed on purpose. The cluster does not change." }
            }
        }
    };
    Ok(Page::new("/", "Overview", body))
}

pub(super) fn forget_missing(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    site.tokens.redeem(fields.get("token"))?;
    site.roster.borrow_mut().forget_missing();
    let body = html! {
        (banner("good", "Done.", html! { p { "The console has forgotten the missing servers." } }))
        div.actions { a.button href="/" { "Back" } }
    };
    Ok(Page::new("/", "Forget missing servers", body))
}
