//! The web console's page of connected clients.

use maud::html;
use minimq_ops::failure::Failure;
use minimq_ops::queries::clients::{ClientSummary, connected, group_list};

use super::page::{Fields, Page, Table, empty, group_link, paginate};
use super::site::Site;

pub(super) async fn list(site: &Site, query: &Fields) -> Result<Page, Failure> {
    let brokers = site.cx.list_brokers(None).await?;
    let addrs = Vec::from_iter(brokers.into_iter().map(|broker| broker.addr));
    let (clients, broker_errors) = connected(&site.cx, &addrs).await?;
    let (page_rows, page_links) = paginate(&clients, query, "/clients", &[]);
    let body = html! {
        @if clients.is_empty() {
            (empty("No client is connected."))
        } @else {
            (clients_table(page_rows))
            (page_links)
        }
        p.dim { "A client is listed from its first heartbeat on, which can take 30 s." }
    };
    Ok(Page::new("/clients", "Clients", body).notices(broker_errors))
}

fn clients_table(clients: &[ClientSummary]) -> Table<'_, ClientSummary> {
    Table::of(clients)
        .text("Client", |client| &client.id)
        .text("User", |client| client.user.as_deref().unwrap_or("-"))
        .nowrap("Host", |client| &client.host)
        .text("Library", |client| {
            format!("{} {}", client.language, client.version)
        })
        .text("Produces as", |client| group_list(&client.producer_groups))
        .text("Consumes as", |client| {
            html! { span { @for group in &client.consumer_groups { (group_link(group)) " " } } }
        })
}
