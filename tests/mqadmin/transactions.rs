//! An operator finds and ends the transactions of a producer that is gone.

use minimq_client::{Client, Message, TransactionState};

use super::support::{Lab, WAIT, exit, runtime};

#[test]
fn health_names_the_transactions_of_a_lost_producer_and_its_remedy_ends_them() {
    let lab = Lab::start(
        &[
            ("transactionCheckInterval", "200"),
            ("transactionTimeOut", "0"),
        ],
        1,
    );
    lab.topic("T", 1);
    runtime().block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let producer = client.producer("payments").timeout(WAIT.0);
        let producer = producer.transaction_checker(|_| async { TransactionState::Unknown });
        let producer = producer.build().await.unwrap();
        for key in ["paid", "unpaid"] {
            drop(
                producer
                    .begin(Message::new("T", key).key(key))
                    .await
                    .unwrap(),
            );
        }
        producer.shutdown().await;
    });
    let health = || lab.line("cluster health -o json").out;
    WAIT.until("the finding", || {
        health().contains("topic T, producer group payments at broker-a: 2 open")
    });
    assert!(health().contains("`mqadmin transaction list T -g payments`"));

    let open = |options| {
        lab.verb_json(&format!("transaction list T {options}"))
            .as_array()
            .unwrap()
            .len()
    };
    lab.fails("transaction commit T", exit::USAGE);
    lab.ok("transaction rollback T -g payments --dry-run");
    assert_eq!(
        [open("-g payments"), open("-g other"), open("-k paid")],
        [2, 0, 1]
    );
    lab.ok("transaction commit T -k paid");
    lab.ok("transaction rollback T -g payments");
    assert_eq!(open(""), 0);
    lab.stored("T", 1);
    assert_eq!(lab.line("topic consume T --each body").out.trim(), "paid");
    WAIT.until("the end of the finding", || {
        !health().contains("producer group payments")
    });
}
