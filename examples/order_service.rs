//! An order service that loses no order and charges none twice: a transaction, retries and an uploaded filter.
//!
//! `cargo run --example order_service` places and ships ten orders, with the cluster at `NAMESRV_ADDR` or
//! 127.0.0.1:9876.
//!
//! Nodes need `--allow-filter-uploads` and the user below. Set `SHOP_PASSWORD`, and run the example beside
//! `cluster.ca.pem`.
//!
//! ```text
//! mqadmin user create shop -p PASSWORD
//! mqadmin user grant shop Create,Pub,Sub Topic:PaidOrders Group:shipping
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Result, ensure};
use minimq_client::{
    Client, Credentials, Delivery, Error, Filter, Message, Producer, PushConsumer, TransactionState,
};
use serde::{Deserialize, Serialize};

const TOPIC: &str = "PaidOrders";
const PAUSE: Duration = Duration::from_millis(200);

/// Keeps the messages whose property `grams` is above 0. `mqadmin filter new` lets you write such a filter in Rust.
const PARCELS: &str = r#"(module
  (import "minimq" "property_f64" (func $property_f64 (param i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "grams")
  (func (export "minimq_filter_abi_1"))
  (func (export "filter") (result i32)
    (if (call $property_f64 (i32.const 0) (i32.const 5) (i32.const 8))
      (then (return (i32.const 0))))
    (f64.gt (f64.load (i32.const 8)) (f64.const 0))))"#;

#[derive(Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) number: u64,
    /// 0 for a download, which is not shipped.
    pub(crate) grams: u64,
}

/// Stands for a durable database that all instances of the service share.
#[derive(Clone, Default)]
pub(crate) struct Database(Arc<Mutex<Tables>>);

#[derive(Default)]
pub(crate) struct Tables {
    /// By the id of the message. The first decision holds.
    decisions: BTreeMap<String, TransactionState>,
    pub(crate) charged: Vec<u64>,
    pub(crate) shipped: BTreeSet<u64>,
}

impl Database {
    pub(crate) fn tables(&self) -> MutexGuard<'_, Tables> {
        self.0.lock().expect("no holder panics")
    }

    /// The local transaction: it stores the payment together with the decision.
    fn charge(&self, order: &Order, message_id: String) -> TransactionState {
        let Tables {
            decisions, charged, ..
        } = &mut *self.tables();
        *decisions.entry(message_id).or_insert_with(|| {
            charged.push(order.number);
            TransactionState::Commit
        })
    }

    fn has_charged(&self, order: &Order) -> bool {
        self.tables().charged.contains(&order.number)
    }

    /// The checker. It stores a rollback, so that a slow local transaction cannot commit afterwards.
    fn check(&self, message_id: String) -> TransactionState {
        *self
            .tables()
            .decisions
            .entry(message_id)
            .or_insert(TransactionState::Rollback)
    }
}

pub(crate) struct Service {
    database: Database,
    checkout: Producer,
    pub(crate) shipping: PushConsumer,
}

impl Service {
    pub(crate) async fn start(client: &Client, database: Database) -> Result<Self> {
        client.create_topic(TOPIC).await?;
        let (for_checker, for_handler) = (database.clone(), database.clone());
        let checkout = client
            .producer("checkout")
            .transaction_checker(move |message| std::future::ready(for_checker.check(message.id())))
            .build()
            .await?;
        // The brokers can now ask about the transactions that an earlier run has left open.
        checkout.warm_up(&[TOPIC]).await?;
        let shipping = client
            .push_consumer("shipping")
            .subscribe(TOPIC, Filter::wasm(PARCELS))
            .run(move |message| ship(for_handler.clone(), message))
            .await?;
        shipping.ready().await?;
        Ok(Self {
            database,
            checkout,
            shipping,
        })
    }

    /// Returns when the order is charged, however long the cluster is away. Its message then follows.
    pub(crate) async fn place(&self, order: &Order) -> Result<()> {
        let message = Message::json(TOPIC, order)?
            .key(order.number.to_string())
            .property("grams", order.grams.to_string());
        loop {
            let sending = self
                .checkout
                .send_in_transaction(message.clone(), async |receipt| {
                    self.database.charge(order, receipt.id)
                });
            // A rollback or a retryable error has charged nothing, so it is safe to repeat.
            match sending.await {
                Ok((_, TransactionState::Commit)) => return Ok(()),
                Ok((_, state)) => eprintln!("order {}: {state:?}", order.number),
                // The checker will tell the broker what the database says.
                Err(Error::TransactionLeftOpen { .. }) if self.database.has_charged(order) => {
                    return Ok(());
                }
                Err(error @ Error::TransactionLeftOpen { .. }) => {
                    eprintln!("order {}: {error}", order.number)
                }
                Err(error) if error.is_retryable() => eprintln!("order {}: {error}", order.number),
                Err(error) => return Err(error.into()),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// After an error the message comes again. It may also come twice, which the set of shipped orders absorbs.
async fn ship(database: Database, message: Delivery) -> Result<()> {
    let order: Order = message.json()?;
    book_carrier(&order, message.attempts()).await?;
    database.tables().shipped.insert(order.number);
    Ok(())
}

/// Stands for another service, which fails once for every seventh order.
async fn book_carrier(order: &Order, earlier_attempts: i32) -> Result<()> {
    ensure!(
        earlier_attempts > 0 || !order.number.is_multiple_of(7),
        "the carrier does not answer"
    );
    Ok(())
}

pub(crate) async fn connect_to_nodes(
    name_servers: &str,
    ca_file: &Path,
    password: &str,
) -> Result<Client> {
    let client = Client::builder()
        .name_servers(name_servers)
        .tls_ca(ca_file)
        .credentials(Credentials::new("shop", password))
        .build()
        .await?;
    Ok(client)
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    let name_servers =
        std::env::var("NAMESRV_ADDR").unwrap_or_else(|_| "127.0.0.1:9876".to_owned());
    let client = match std::env::var("SHOP_PASSWORD") {
        Ok(password) => {
            connect_to_nodes(&name_servers, Path::new("cluster.ca.pem"), &password).await?
        }
        Err(_) => Client::connect(name_servers).await?,
    };
    let database = Database::default();
    let service = Service::start(&client, database.clone()).await?;
    let orders = Vec::from_iter((1..=10).map(|number| Order {
        number,
        grams: number % 3 * 500,
    }));
    for order in &orders {
        service.place(order).await?;
    }
    for parcel in orders.iter().filter(|order| order.grams > 0) {
        while !database.tables().shipped.contains(&parcel.number) {
            tokio::time::sleep(PAUSE).await;
        }
        println!("order {} is shipped", parcel.number);
    }
    service.shipping.stop().await?;
    client.shutdown().await;
    Ok(())
}
