//! The API of Amazon's SQS. `tests/interop/sqs.sh` runs Amazon's SDKs and Celery against it.

mod access;
mod fifo;
mod messages;
mod queues;

use std::io::{Read, Write};
use std::net::TcpStream;

use minimq::ClusterBuilder;
use minimq_common::clock::Clock;
use minimq_protocol::wire::aws_signature::SignedPost;
use serde_json::{Value, json};

use super::WAIT;
use crate::mqadmin::support::Lab;

const HOST: &str = "mq:8081";

#[derive(Debug)]
struct Answer {
    status: u16,
    head: String,
    body: String,
}

impl Answer {
    #[track_caller]
    fn ok(self) -> Value {
        assert_eq!(self.status, 200, "{}", self.body);
        serde_json::from_str(&self.body).unwrap()
    }

    #[track_caller]
    fn is(&self, code: &str, words: &str) {
        let error: Value = serde_json::from_str(&self.body).unwrap();
        assert_eq!(
            error["__type"],
            format!("com.amazonaws.sqs#{code}"),
            "{self:?}"
        );
        assert!(
            self.status >= 400 && error["message"].as_str().unwrap().contains(words),
            "{self:?}"
        );
    }
}

/// A client that connects anew for each request.
#[derive(Clone)]
struct Sqs {
    address: String,
    account: (&'static str, &'static str),
}

async fn start(builder: ClusterBuilder) -> (Lab, Sqs) {
    let lab = Lab {
        cluster: builder.start().await.unwrap(),
    };
    let sqs = Sqs::at(lab.cluster.proxy().unwrap());
    (lab, sqs)
}

/// The fields of both objects.
fn merged(mut first: Value, second: Value) -> Value {
    first
        .as_object_mut()
        .unwrap()
        .extend(second.as_object().unwrap().clone());
    first
}

fn redrive_to(queue: &str, max_receives: u32) -> Value {
    let arn = format!("arn:aws:sqs:us-east-1:000000000000:{queue}");
    json!({ "RedrivePolicy": json!({ "deadLetterTargetArn": arn, "maxReceiveCount": max_receives }).to_string() })
}

impl Sqs {
    fn at(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            account: ("any", "any"),
        }
    }

    fn user(&self, name: &'static str, password: &'static str) -> Self {
        Self {
            account: (name, password),
            ..self.clone()
        }
    }

    /// Announces `len` bytes, whatever the body has.
    fn post(&self, header_lines: &str, len: usize, body: &[u8]) -> Answer {
        let head = format!(
            "POST / HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\nContent-Length: {len}\r\n{header_lines}\r\n"
        );
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(WAIT.0)).unwrap();
        stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").expect(&text);
        Answer {
            status: head[9..12].parse().unwrap(),
            head: head.to_owned(),
            body: body.to_owned(),
        }
    }

    fn sign(&self, action: &str, body: &str) -> SignedPost {
        SignedPost::new(
            self.account,
            HOST,
            action,
            body.as_bytes(),
            Clock::system().now_ms(),
        )
    }

    fn call(&self, action: &str, request: Value) -> Answer {
        let body = request.to_string();
        self.post(
            &self.sign(action, &body).header_lines,
            body.len(),
            body.as_bytes(),
        )
    }

    fn on(&self, queue: &str, action: &str, request: Value) -> Answer {
        let url = format!("https://elsewhere/123456789012/{queue}");
        self.call(action, merged(json!({ "QueueUrl": url }), request))
    }

    fn create(&self, queue: &str, attributes: Value) -> Answer {
        self.call(
            "CreateQueue",
            json!({ "QueueName": queue, "Attributes": attributes }),
        )
    }

    fn alter(&self, queue: &str, attributes: Value) -> Answer {
        self.on(
            queue,
            "SetQueueAttributes",
            json!({ "Attributes": attributes }),
        )
    }

    #[track_caller]
    fn attributes(&self, queue: &str) -> Value {
        self.on(
            queue,
            "GetQueueAttributes",
            json!({ "AttributeNames": ["All"] }),
        )
        .ok()["Attributes"]
            .take()
    }

    /// Waits until this many messages are visible, in flight and delayed.
    fn wait_for_counts(&self, queue: &str, wanted: [u32; 3]) {
        WAIT.until(&format!("the counts {wanted:?}"), || {
            let attributes = self.attributes(queue);
            let count = |kind| {
                attributes[format!("ApproximateNumberOfMessages{kind}")]
                    .as_str()
                    .unwrap()
                    .parse::<u32>()
                    .unwrap()
            };
            ["", "NotVisible", "Delayed"].map(count) == wanted
        });
    }

    fn send(&self, queue: &str, body: &str, rest: Value) -> Answer {
        self.on(
            queue,
            "SendMessage",
            merged(json!({ "MessageBody": body }), rest),
        )
    }

    /// Receives once. The messages have all attributes, and stay hidden for an hour unless `rest` says otherwise.
    #[track_caller]
    fn receive(&self, queue: &str, rest: Value) -> Vec<Value> {
        let usual = json!({ "AttributeNames": ["All"], "MessageAttributeNames": ["All"], "VisibilityTimeout": 3600 });
        let answer = self.on(queue, "ReceiveMessage", merged(usual, rest)).ok();
        answer["Messages"].as_array().cloned().unwrap_or_default()
    }

    fn next(&self, queue: &str) -> Value {
        WAIT.until("a message", || {
            self.receive(queue, json!({ "WaitTimeSeconds": 5 })).pop()
        })
    }

    fn delete(&self, queue: &str, message: &Value) -> Answer {
        self.on(
            queue,
            "DeleteMessage",
            json!({ "ReceiptHandle": message["ReceiptHandle"] }),
        )
    }

    fn hide(&self, queue: &str, message: &Value, seconds: u32) -> Answer {
        let request =
            json!({ "ReceiptHandle": message["ReceiptHandle"], "VisibilityTimeout": seconds });
        self.on(queue, "ChangeMessageVisibility", request)
    }
}
