//! The cluster for tests of deployed filters.

use minimq_client::{Client, Message, MessageQueue};
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{PullMessageRequest, PullMessageResponse};
use minimq_protocol::message::split_records;
use minimq_protocol::message::sys_flag::pull::SUBSCRIPTION;

use super::support::{Lab, WAIT, runtime};

/// A cluster whose brokers have the topic `T` with one queue.
pub(super) struct Scene {
    pub(super) lab: Lab,
    pub(super) client: Client,
    pub(super) runtime: tokio::runtime::Runtime,
    pub(super) folder: tempfile::TempDir,
}

impl Scene {
    pub(super) fn start(builder: minimq::ClusterBuilder) -> Self {
        let runtime = runtime();
        let builder = builder.set("messageDelayLevel", "1s");
        let cluster = runtime.block_on(builder.start()).unwrap();
        let client = runtime
            .block_on(Client::connect(cluster.name_server()))
            .unwrap();
        let (lab, folder) = (Lab { cluster }, tempfile::tempdir().unwrap());
        lab.topic("T", 1);
        Self {
            lab,
            client,
            runtime,
            folder,
        }
    }

    /// With one broker, whose filter server has these keys.
    pub(super) fn with_filter_server<const N: usize>(
        builder: minimq::ClusterBuilder,
        keys: [&str; N],
    ) -> (Self, minimq_testkit::Program) {
        let scene = Self::start(builder.filter_servers(0));
        let keys = minimq_testkit::Keys::filter_server(scene.lab.broker(0)).with(keys);
        let server =
            minimq_testkit::Program::start(keys.command(env!("CARGO_BIN_EXE_mqfiltersrv")));
        WAIT.until("the filter server", || {
            scene.lab.line("filter list").out.contains("broker-a")
        });
        (scene, server)
    }

    pub(super) fn file(&self, module: &str) -> String {
        let path = self.folder.path().join("module.wat");
        std::fs::write(&path, module).unwrap();
        path.display().to_string()
    }

    pub(super) fn deploy(&self, name: &str, module: &str) -> String {
        self.lab
            .ok(&format!("filter deploy {name} {}", self.file(module)))
    }

    /// Sends a message for each number, which is its `SequenceId`, to queue 0. Returns the message ids.
    pub(super) fn send(
        &self,
        (topic, broker): (&str, &str),
        numbers: impl IntoIterator<Item = i64>,
    ) -> Vec<String> {
        self.runtime.block_on(async {
            let producer = self.client.producer("P").build().await.unwrap();
            let (queue, mut ids) = (MessageQueue::new(topic, broker, 0), Vec::new());
            for number in numbers {
                let message = Message::new(topic, "x").property("SequenceId", number.to_string());
                ids.push(
                    producer
                        .send_to(&queue, message)
                        .await
                        .unwrap()
                        .id
                        .to_string(),
                );
            }
            producer.shutdown().await;
            ids
        })
    }

    /// What a group gets of queue 0 of a topic at an address, from offset 0 to `end`, and the refusal that stops it.
    pub(super) fn pull(
        &self,
        addr: &str,
        (group, topic): (&str, &str),
        end: i64,
    ) -> (Vec<i64>, Option<String>) {
        let (mut numbers, mut queue_offset) = (Vec::new(), 0);
        let refusal = WAIT.until("the end of the queue", || {
            let header = PullMessageRequest {
                consumer_group: group,
                topic,
                queue_offset,
                max_msg_nums: 8,
                sys_flag: SUBSCRIPTION,
                subscription: Some("*"),
                ..PullMessageRequest::default()
            };
            let request = Command::request_with(request::PULL_MESSAGE, &header);
            let admin = self.client.admin().timeout(WAIT.0);
            let answer = self.runtime.block_on(admin.raw(addr, request)).ok()?;
            if answer.code == response::SYSTEM_ERROR {
                return Some(Some(answer.remark().to_owned()));
            }
            queue_offset = answer
                .header::<PullMessageResponse>()
                .ok()?
                .next_begin_offset;
            let number = |one: minimq_protocol::message::MessageView| {
                one.properties().get("SequenceId")?.parse::<i64>().ok()
            };
            numbers.extend(split_records(answer.body).map(|one| number(one.unwrap()).unwrap()));
            (queue_offset >= end).then_some(None)
        });
        (numbers, refusal)
    }

    /// The numbers that a group gets of `T` up to the offset `end`, from the broker with this index. No pull may fail.
    pub(super) fn gets(&self, broker: usize, group: &str, end: i64) -> Vec<i64> {
        let (numbers, refusal) = self.pull(self.lab.broker(broker), (group, "T"), end);
        assert_eq!(refusal, None);
        numbers
    }

    pub(super) fn diagnosis(&self) -> String {
        self.lab.line("cluster health --stuck 1").out
    }
}

/// The topic and the broker for [`Scene::send`].
pub(super) const A: (&str, &str) = ("T", "broker-a");
