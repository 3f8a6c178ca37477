//! The page of quotas: who is being limited, and by which quota.

use maud::{Markup, html};

use super::page::{
    Column, Fields, Page, badge, empty, group_link, number, part, table, topic_link,
};
use super::site::Site;
use crate::failure::Failure;
use crate::queries::quotas::{Quota, quotas_at};

const COLUMNS: [Column; 8] = [
    Column::Text("Applies to"),
    Column::Whole("Quota"),
    Column::Text("Broker"),
    Column::Whole("State"),
    Column::Number("Limit/s"),
    Column::Number("Used/s"),
    Column::Number("Limited"),
    Column::Number("Dropped"),
];

pub(super) async fn list(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let places = site.cx.places(None).await?;
    let addrs: Vec<String> = places.iter().map(|place| place.addr.clone()).collect();
    let (quotas, missing) = quotas_at(&site.cx, &addrs, &places).await?;
    let (shown, others) = part(&quotas, fields, "/quotas", &[]);
    let body = html! {
        @if quotas.is_empty() {
            (empty("No quota found."))
        } @else {
            (table(&COLUMNS, shown.iter().map(row)))
            (others)
            p.dim { "A quota is limiting if it has refused or held a request in the last minute. Dropped requests are one-way sends." }
        }
        p.dim {
            "Set quotas with " code { "mqadmin quota set" } "."
        }
    };
    Ok(Page::new("/quotas", "Quotas", body).notices(missing))
}

fn row(quota: &Quota) -> Vec<Markup> {
    let usage = &quota.usage;
    let owner = match &*usage.kind {
        "topic" => topic_link(&usage.name),
        "group" => group_link(&usage.name),
        _ => html! { (usage.name) },
    };
    let state = if quota.is_limiting() {
        badge("warn", "limiting")
    } else {
        badge("good", "not reached")
    };
    vec![
        html! { span { (usage.kind) " " (owner) } },
        html! { (usage.quota) },
        html! { (quota.place()) },
        state,
        html! { (number(usage.limit)) },
        html! { (number(usage.rate.round() as i64)) },
        html! { (number(usage.limited)) },
        html! { (number(usage.dropped)) },
    ]
}
