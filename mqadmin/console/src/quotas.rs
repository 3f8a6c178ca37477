//! The web console's page of rate quotas: who is being limited, and by which quota.

use maud::html;
use minimq_ops::failure::Failure;
use minimq_ops::queries::quotas::{Quota, quotas_at, totals_note};

use super::page::{Fields, Page, Table, badge, empty, group_link, paginate, topic_link};
use super::site::Site;

pub(super) async fn list(site: &Site, query: &Fields) -> Result<Page, Failure> {
    let any_cluster = None;
    let brokers = site.cx.list_brokers(any_cluster).await?;
    let addrs: Vec<String> = brokers.iter().map(|broker| broker.addr.clone()).collect();
    let (quotas, broker_errors) = quotas_at(&site.cx, &addrs, &brokers).await?;
    let (page_rows, page_links) = paginate(&quotas, query, "/quotas", &[]);
    let body = html! {
        @if quotas.is_empty() {
            (empty("No quota found."))
        } @else {
            (quotas_table(page_rows))
            (page_links)
            @if let Some(note) = totals_note(&quotas) { p.dim { (note) } }
            p.dim { "A quota is limiting if it has refused or held a request in the last minute. Dropped requests are \
                     one-way sends." }
        }
        p.dim {
            "Set quotas with " code { "mqadmin quota set" } "."
        }
    };
    Ok(Page::new("/quotas", "Quotas", body).notices(broker_errors))
}

fn quotas_table(quotas: &[Quota]) -> Table<'_, Quota> {
    Table::of(quotas)
        .text("Applies to", |Quota { usage, .. }| {
            let owner = match &*usage.kind {
                "topic" => topic_link(&usage.name),
                "group" => group_link(&usage.name),
                _ => html! { (usage.name) },
            };
            html! { span { (usage.kind) " " (owner) } }
        })
        .nowrap("Quota", |quota| &quota.usage.quota)
        .text("Broker", Quota::broker_label)
        .nowrap("State", |quota| match quota.is_limiting() {
            true => badge("warn", "limiting"),
            false => badge("good", "not reached"),
        })
        .number("Limit/s", |quota| quota.usage.limit)
        .number("Used/s", |quota| quota.used().round() as i64)
        .number("Limited", |quota| quota.usage.limited)
        .number("Dropped", |quota| quota.usage.dropped)
}
