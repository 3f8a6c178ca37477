//! The example `order_service` on nodes, with TLS and the user that it names.

#[expect(dead_code, reason = "the example has a `main`")]
#[path = "../../examples/order_service.rs"]
mod example;

use std::collections::BTreeSet;
use std::time::Duration;

use example::{Database, Order, Service, connect_to_nodes};
use minimq_client::ErrorKind;

use super::*;

/// A transaction whose commit was lost waits for the broker's check, which comes once a minute.
const SHIPPING: Within = Within::seconds(300);

async fn start_nodes(peers: &[usize]) -> (Machines, Client) {
    let mut machines = Machines::new(peers.len());
    machines.start_all(peers, "--key cluster.key --allow-filter-uploads");
    machines.ok("user create shop -p secret-of-shop");
    machines.ok("user grant shop Create,Pub,Sub Topic:PaidOrders Group:shipping");
    let (name_servers, ca_file) = (machines.name_servers(), machines.path("cluster.ca.pem"));
    let client = connect_to_nodes(&name_servers, &ca_file, "secret-of-shop").await;
    (machines, client.unwrap())
}

fn order(number: u64) -> Order {
    Order {
        number,
        grams: number % 3,
    }
}

/// The orders from 1 to `last` are each charged once, and just the parcels among them are shipped.
async fn assert_fulfilled(database: &Database, last: u64) {
    let mut charged = database.tables().charged.clone();
    charged.sort_unstable();
    assert_eq!(charged, Vec::from_iter(1..=last));
    let parcels = BTreeSet::from_iter((1..=last).filter(|number| order(*number).grams > 0));
    SHIPPING
        .attempt_async(async || database.tables().shipped.is_superset(&parcels))
        .await;
    assert_eq!(&parcels ^ &database.tables().shipped, BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_creates_its_topic_and_ships_parcels() {
    let (machines, client) = start_nodes(&[0]).await;
    let database = Database::default();
    let service = Service::start(&client, database.clone()).await.unwrap();
    for number in 1..=5 {
        service.place(&order(number)).await.unwrap();
    }
    assert_fulfilled(&database, 5).await;

    let denied = client.create_topic("Salaries").await.unwrap_err();
    assert_eq!(denied.kind(), ErrorKind::PermissionDenied, "{denied}");
    machines.ok("topic create Salaries");
    client.create_topic("Salaries").await.unwrap();
}

mod soak {
    use super::*;

    const KILLS: usize = 5;
    const ORDERS_AT_ONCE: u64 = 8;
    const PARCELS_BETWEEN_KILLS: usize = 100;

    fn kill_masters(machines: &mut Machines, database: &Database) {
        let wait_for_parcels = || {
            let target = database.tables().shipped.len() + PARCELS_BETWEEN_KILLS;
            SHIPPING.until("orders are shipped", || {
                database.tables().shipped.len() >= target
            });
        };
        for _ in 0..KILLS {
            wait_for_parcels();
            let master = machines.master();
            machines.node(master).kill();
            WAIT.until("another master", || machines.master() != master);
            wait_for_parcels();
            machines.start_again(master);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "long; .ci/run full runs it"]
    async fn no_order_is_lost_or_charged_twice_through_five_kills_of_the_master() {
        let (mut machines, client) = start_nodes(&[0, 1, 2]).await;
        let database = Database::default();
        let service = Service::start(&client, database.clone()).await.unwrap();
        let watched = database.clone();
        let kills = tokio::task::spawn_blocking(move || {
            kill_masters(&mut machines, &watched);
            machines
        });
        let mut last = 0;
        while !kills.is_finished() {
            let place = async |number| service.place(&order(number)).await;
            let placing =
                futures_util::future::try_join_all((last + 1..=last + ORDERS_AT_ONCE).map(place));
            let placed = tokio::time::timeout(Duration::from_secs(120), placing).await;
            placed.expect("the cluster takes orders").unwrap();
            last += ORDERS_AT_ONCE;
        }
        let _machines = kills.await.unwrap();
        println!("{last} orders are placed");
        assert_fulfilled(&database, last).await;
    }
}
