//! A client that outlives the runtime on which it was built.

use minimq_client::{ConsumerState, Error, StreamExt};
use tokio::runtime::Runtime;

use crate::support::scene::Scene;
use crate::support::{WAIT, ends};

#[track_caller]
fn assert_ended<T: std::fmt::Debug>(result: minimq_client::Result<T>) {
    assert!(matches!(result, Err(Error::RuntimeEnded)), "{result:?}");
}

#[test]
fn a_consumer_says_that_its_runtime_has_ended() {
    let (lasting, short) = (Runtime::new().unwrap(), Runtime::new().unwrap());
    let scene = lasting.block_on(Scene::start(1, 0..1));
    let (client, polled, receiver) = short.block_on(async {
        let client = scene.cluster.client().await;
        let polled = client.pull_consumer("A").subscribe("T", "*").start().await;
        let receiver = client.receiver("B").subscribe("T", "*").start().await;
        (client, polled.unwrap(), receiver.unwrap())
    });
    drop(short);
    lasting.block_on(ends(async {
        assert_ended(polled.poll(WAIT.0).await);
        assert_ended(polled.commit().await);
        assert_ended(receiver.receive(1, WAIT.0).await);
        assert_ended(receiver.ready().await);
        assert_eq!(receiver.messages().count().await, 1);
        assert_ended(receiver.run_until(std::future::pending::<()>()).await);
        let status = receiver.status();
        assert_eq!(status.state, ConsumerState::Stopped);
        assert!(status.to_string().contains("runtime"), "{status}");
        assert_ended(
            client
                .push_consumer("C")
                .subscribe("T", "*")
                .run(async |_| ())
                .await,
        );
        drop(scene);
    }));
}
