//! `topic resize`, and `broker drain`, `resume`, `describe` and `retire`. `tests/interop/scaling.sh` tries them with
//! stock clients.

mod broadcast;
mod drain;
mod load;
mod lost_sets;
mod order;
mod resize;
mod risky_changes;
mod set_requirements;

use minimq_protocol::body::TopicRouteData;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::SendMessageRequest;
use minimq_protocol::{Command, name};
use minimq_testkit::Program;

use crate::mqadmin::support::WAIT;
use crate::processes::TestCluster;

const AT_ONCE: &str = "--route-wait 0s";

fn request_with(code: i32, fields: &[(&str, &str)]) -> Command {
    fields
        .iter()
        .fold(Command::request(code), |request, (key, value)| {
            request.with_ext(key, value)
        })
}

impl TestCluster {
    /// `properties` has the form `KEY=VALUE`.
    fn try_store(&self, set: &str, topic: &str, queue_id: i32, properties: &[&str]) -> Command {
        let properties = properties.join("\u{2}").replace('=', "\u{1}");
        let header = SendMessageRequest {
            producer_group: "producers",
            topic,
            default_topic: name::AUTO_CREATE_TOPIC,
            default_topic_queue_nums: 1,
            queue_id,
            born_timestamp: std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64,
            properties: Some(&properties),
            ..Default::default()
        };
        self.call(
            &self.master(set),
            Command::request_with(request::SEND_MESSAGE, &header).with_body("body"),
        )
    }

    /// Sends a message to the set's master, asserts that it is stored, and returns the answer.
    #[track_caller]
    fn stores(&self, set: &str, topic: &str, queue_id: i32, properties: &[&str]) -> Command {
        let answer = self.try_store(set, topic, queue_id, properties);
        assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
        answer
    }

    /// Waits until a send is refused with `why` in the remark, and asserts that none is stored meanwhile.
    #[track_caller]
    fn refuses_sends(&self, set: &str, topic: &str, why: &str) {
        WAIT.until(why, || {
            let answer = self.try_store(set, topic, 0, &[]);
            assert_ne!(answer.code, response::SUCCESS);
            answer.code == response::SERVICE_NOT_AVAILABLE && answer.remark().contains(why)
        });
    }

    /// Sends a request to the set's master, and asserts that it succeeds.
    #[track_caller]
    fn does(&self, set: &str, code: i32, fields: &[(&str, &str)]) {
        let answer = self.call(&self.master(set), request_with(code, fields));
        assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
    }

    #[track_caller]
    fn commit_billing(&self, set: &str, topic: &str, queue_id: i32, offset: i64) {
        let fields = [
            ("consumerGroup", "billing"),
            ("topic", topic),
            ("queueId", &queue_id.to_string()),
            ("commitOffset", &offset.to_string()),
        ];
        self.does(set, request::UPDATE_CONSUMER_OFFSET, &fields);
    }

    /// Waits for a route such as `a:4/2 b:2/2`, which has the read and write counts.
    #[track_caller]
    fn has_queues(&self, topic: &str, wanted: &str) {
        let queues = || {
            let answer = self.call(
                "n0",
                request_with(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", topic)]),
            );
            let route = TopicRouteData::from_json(&answer.body).unwrap_or_default();
            let parts = route.queue_datas.iter().map(|set| {
                format!(
                    "{}:{}/{}",
                    set.broker_name, set.read_queue_nums, set.write_queue_nums
                )
            });
            Vec::from_iter(parts).join(" ").replace("broker-", "")
        };
        assert!(
            WAIT.attempt(|| queues() == wanted).is_some(),
            "{topic} has {}, not {wanted}",
            queues()
        );
    }

    fn order_config_at(&self, name_server: &str, topic: &str) -> String {
        let request = request_with(
            request::GET_KV_CONFIG,
            &[("namespace", "ORDER_TOPIC_CONFIG"), ("key", topic)],
        );
        self.call(name_server, request)
            .ext
            .get("value")
            .unwrap_or_default()
            .to_owned()
    }

    /// Starts a command, and returns when it has switched the queues. It then waits for an hour.
    fn switching(&self, line: &str) -> Program {
        let tool = Program::spawn(self.command(&format!("{line} --route-wait 1h")));
        tool.wait_for_output("for producers to fetch");
        tool
    }

    /// Starts a command, and ends it when it names this obstacle.
    fn waits_for(&self, line: &str, obstacle: &str) {
        Program::spawn(self.command(line)).wait_for_output(obstacle);
    }

    /// Asserts the exit status, and that the standard error has `words`. With status 0 they are a warning.
    #[track_caller]
    fn fails_with(&self, line: &str, status: i32, words: &str) {
        let error = self.fails(line, status);
        assert!(error.contains(words), "{line}: {error}");
    }
}
