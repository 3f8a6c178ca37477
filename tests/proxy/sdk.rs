//! A gRPC client that makes the calls of an SDK, and wrong ones too.

use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine;
use bytes::{Buf, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use minimq_protocol::wire::signature::SigningKey;
use minimq_proxy::code;
use minimq_proxy::wire::*;
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncWrite};

use super::WAIT;

/// Values of `grpc-status`. They concern the call itself, unlike the `Status` in a response.
pub(super) mod grpc_status {
    pub(crate) const OK: &str = "0";
    pub(crate) const INVALID_ARGUMENT: &str = "3";
    pub(crate) const NOT_FOUND: &str = "5";
    pub(crate) const PERMISSION_DENIED: &str = "7";
    pub(crate) const RESOURCE_EXHAUSTED: &str = "8";
    pub(crate) const UNIMPLEMENTED: &str = "12";
    pub(crate) const UNAVAILABLE: &str = "14";
}

/// The `kind` of a `FilterExpression` that lists tags.
pub(super) const FILTER_TAG: i32 = 1;
/// What the Node.js SDK sends as `x-mq-language`.
pub(super) const NODE_JS_LANGUAGE: &str = "HTTP";
/// gRPC puts this many bytes before each message: one that says whether it is compressed, and four with its length.
const PREFIX_LEN: usize = 5;

#[derive(Clone)]
pub(super) struct Sdk {
    sender: SendRequest<Bytes>,
    headers: http::HeaderMap,
}

/// An open call.
pub(super) struct Stream {
    pub(super) requests: SendStream<Bytes>,
    head: Option<ResponseFuture>,
    body: Option<RecvStream>,
    buffer: BytesMut,
    /// `grpc-status` and `grpc-message`, once the call has ended.
    pub(super) end: (String, String),
}

impl Stream {
    pub(super) fn write(&mut self, message: &[u8], is_last: bool) {
        let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        // The proxy may have refused the call already.
        let _ = self.requests.send_data(framed.into(), is_last);
    }

    fn note_end(&mut self, headers: &http::HeaderMap) {
        let text = |name| {
            headers
                .get(name)
                .map_or("", |value| value.to_str().unwrap())
                .replace("%20", " ")
        };
        self.end = (text("grpc-status"), text("grpc-message"));
    }

    /// Waits until the response has begun.
    pub(super) async fn answered(&mut self) {
        if let Some(head) = self.head.take() {
            let (head, body) = head.await.unwrap().into_parts();
            self.note_end(&head.headers);
            self.body = Some(body);
        }
    }

    pub(super) async fn next<M: prost::Message + Default>(&mut self) -> Option<M> {
        self.answered().await;
        loop {
            let len = self
                .buffer
                .get(1..PREFIX_LEN)
                .map(|mut len| len.get_u32() as usize);
            if let Some(len) = len.filter(|len| self.buffer.len() >= PREFIX_LEN + len) {
                return Some(
                    M::decode(&self.buffer.split_to(PREFIX_LEN + len)[PREFIX_LEN..]).unwrap(),
                );
            }
            let body = self.body.as_mut().unwrap();
            let Some(Ok(data)) = tokio::time::timeout(WAIT.0, body.data()).await.unwrap() else {
                if let Ok(Some(trailers)) = body.trailers().await {
                    self.note_end(&trailers);
                }
                return None;
            };
            body.flow_control().release_capacity(data.len()).unwrap();
            self.buffer.extend_from_slice(&data);
        }
    }
}

pub(super) fn message(topic: &str, body: impl Into<Bytes>) -> Message {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let system = SystemProperties {
        message_id: format!("01{:032X}", NUMBER.fetch_add(1, Ordering::Relaxed)),
        message_type: message_type::NORMAL,
        ..Default::default()
    };
    Message {
        topic: Resource::named(topic),
        system_properties: Some(system),
        body: body.into(),
        ..Default::default()
    }
}

pub(super) fn with(mut message: Message, change: impl FnOnce(&mut SystemProperties)) -> Message {
    change(message.system_properties.as_mut().unwrap());
    message
}

pub(super) fn system(message: &Message) -> &SystemProperties {
    message.system_properties.as_ref().unwrap()
}

/// The request of a simple consumer that does not wait.
pub(super) fn receive_request(group: &str, topic: &str) -> ReceiveMessageRequest {
    ReceiveMessageRequest {
        group: Resource::named(group),
        message_queue: Some(MessageQueue {
            topic: Resource::named(topic),
            ..Default::default()
        }),
        batch_size: 32,
        invisible_duration: Some(Time::of_ms(3_600_000)),
        long_polling_timeout: Some(Time::of_ms(0)),
        ..Default::default()
    }
}

pub(super) fn push_request(group: &str, topic: &str) -> ReceiveMessageRequest {
    ReceiveMessageRequest {
        auto_renew: true,
        invisible_duration: None,
        ..receive_request(group, topic)
    }
}

pub(super) fn producer_settings(topics: &[&str]) -> Settings {
    let topics = topics
        .iter()
        .filter_map(|topic| Resource::named(topic))
        .collect();
    Settings {
        client_type: Some(client_type::PRODUCER),
        publishing: Some(Publishing {
            topics,
            ..Default::default()
        }),
        ..Default::default()
    }
}

pub(super) fn consumer_settings(group: &str, topic: &str) -> Settings {
    let subscriptions = vec![SubscriptionEntry {
        topic: Resource::named(topic),
        expression: None,
    }];
    let subscription = Subscription {
        group: Resource::named(group),
        subscriptions,
        ..Default::default()
    };
    Settings {
        client_type: Some(client_type::PUSH_CONSUMER),
        subscription: Some(subscription),
        ..Default::default()
    }
}

/// An address behind a port mapping.
pub(super) fn endpoints() -> Option<Endpoints> {
    Some(Endpoints {
        scheme: 3,
        addresses: vec![Address {
            host: "mapped.example".to_owned(),
            port: 18_081,
        }],
    })
}

/// Asserts the code of a status, and that its text has these words.
#[track_caller]
pub(super) fn is(status: &Option<Status>, code: i32, words: &str) {
    assert!(
        status
            .as_ref()
            .is_some_and(|status| status.code == code && status.message.contains(words)),
        "{status:?}, not {code} {words}"
    );
}

#[track_caller]
pub(super) fn is_ok(status: &Option<Status>) {
    is(status, code::OK, "");
}

impl Sdk {
    pub(super) async fn connect(address: &str, id: &str) -> Self {
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        Self::over(socket, id).await
    }

    pub(super) async fn over(
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        id: &str,
    ) -> Self {
        Self::handshake(&h2::client::Builder::new(), socket, id).await
    }

    /// A client that takes no byte of any response.
    pub(super) async fn not_reading(address: &str, id: &str) -> Self {
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        Self::handshake(
            h2::client::Builder::new().initial_window_size(0),
            socket,
            id,
        )
        .await
    }

    async fn handshake(
        settings: &h2::client::Builder,
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        id: &str,
    ) -> Self {
        let (sender, connection) = settings.handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let sdk = Self {
            sender,
            headers: Default::default(),
        };
        let sdk = sdk.with("x-mq-client-id", id).with("grpc-timeout", "30S");
        sdk.with("x-mq-language", "PYTHON")
            .with("x-mq-client-version", "5.1.2")
    }

    /// The same connection, with another value of a header.
    pub(super) fn with(&self, name: &'static str, value: &str) -> Self {
        let mut other = self.clone();
        other.headers.insert(name, value.parse().unwrap());
        other
    }

    pub(super) fn signed(&self, key: &str, secret: &str) -> Self {
        self.signing("20260101T000000Z", key, secret)
    }

    /// An SDK signs only the date, so `date` may be any text that the test wants signed.
    pub(super) fn signing(&self, date: &str, key: &str, secret: &str) -> Self {
        let signature = base64::prelude::BASE64_STANDARD
            .decode(SigningKey::new(secret).sign([], date.as_bytes()));
        let signature = minimq_protocol::hex::encode(&signature.unwrap()).to_lowercase();
        let value = format!(
            "MQv2-HMAC-SHA1 Credential={key}/region, SignedHeaders=x-mq-date-time, Signature={signature}"
        );
        self.with("x-mq-date-time", date)
            .with("authorization", &value)
    }

    /// Starts a call, and sends no request yet.
    pub(super) async fn open(&self, method: &str) -> Stream {
        self.open_path(&format!("{SERVICE}{method}")).await
    }

    pub(super) async fn open_path(&self, path: &str) -> Stream {
        let mut request = http::Request::post(format!("http://proxy{path}"))
            .body(())
            .unwrap();
        *request.headers_mut() = self.headers.clone();
        let (head, requests) = self
            .sender
            .clone()
            .ready()
            .await
            .unwrap()
            .send_request(request, false)
            .unwrap();
        Stream {
            requests,
            head: Some(head),
            body: None,
            buffer: BytesMut::new(),
            end: Default::default(),
        }
    }

    /// Starts a call, and sends its only request. Does not wait for the response.
    pub(super) async fn begin(&self, method: &str, request: &[u8]) -> Stream {
        let mut stream = self.open(method).await;
        stream.write(request, true);
        stream
    }

    pub(super) async fn call<A: prost::Message + Default>(
        &self,
        method: &str,
        request: &impl prost::Message,
    ) -> A {
        let mut stream = self.begin(method, &request.encode_to_vec()).await;
        let answer = stream.next().await;
        assert!(
            stream.next::<A>().await.is_none() && stream.end.0 == grpc_status::OK,
            "{:?}",
            stream.end
        );
        answer.unwrap()
    }

    pub(super) async fn outcome(
        &self,
        method: &str,
        request: &impl prost::Message,
    ) -> Option<Status> {
        self.call::<Outcome>(method, request).await.status
    }

    pub(super) async fn route(&self, topic: &str) -> QueryRouteResponse {
        self.call(
            "QueryRoute",
            &QueryRouteRequest {
                topic: Resource::named(topic),
                endpoints: endpoints(),
            },
        )
        .await
    }

    pub(super) async fn try_send(&self, messages: &[Message]) -> SendMessageResponse {
        let messages = messages
            .iter()
            .map(|message| message.encode_to_vec().into())
            .collect();
        self.call("SendMessage", &SendMessageRequest { messages })
            .await
    }

    /// Sends a message, and asserts that it is stored.
    pub(super) async fn send(&self, message: Message) -> SendResult {
        let mut response = self.try_send(std::slice::from_ref(&message)).await;
        is_ok(&response.status);
        assert_eq!(response.entries[0].message_id, system(&message).message_id);
        response.entries.remove(0)
    }

    /// Ends the transaction of a half message.
    pub(super) async fn end(
        &self,
        topic: &str,
        sent: &SendResult,
        resolution: i32,
    ) -> Option<Status> {
        let message_id = sent.message_id.clone();
        let transaction_id = sent.transaction_id.clone();
        let request = EndTransactionRequest {
            topic: Resource::named(topic),
            message_id,
            transaction_id,
            resolution,
            source: 1,
        };
        self.outcome("EndTransaction", &request).await
    }

    pub(super) async fn try_receive(
        &self,
        request: &ReceiveMessageRequest,
    ) -> (Option<Status>, Vec<Message>) {
        let mut stream = self.begin("ReceiveMessage", &request.encode_to_vec()).await;
        let mut status = None;
        let mut messages = Vec::new();
        let mut has_time = false;
        while let Some(frame) = stream.next::<ReceiveMessageResponse>().await {
            assert!(status.is_none() || frame.status.is_none());
            has_time |= frame.delivery_timestamp.is_some();
            status = status.or(frame.status);
            messages.extend(frame.message);
        }
        assert_eq!(has_time, !messages.is_empty());
        (status, messages)
    }

    /// Receives until exactly so many messages have come.
    pub(super) async fn receive(
        &self,
        request: &ReceiveMessageRequest,
        count: usize,
    ) -> Vec<Message> {
        let mut all = Vec::new();
        WAIT.until_async("the messages", async || {
            all.extend(self.try_receive(request).await.1);
            all.len() >= count
        })
        .await;
        assert_eq!(all.len(), count, "{all:?}");
        all
    }

    /// Asserts that one receive finds no message.
    pub(super) async fn gets_nothing(&self, request: &ReceiveMessageRequest) {
        is(
            &self.try_receive(request).await.0,
            code::MESSAGE_NOT_FOUND,
            "",
        );
    }

    pub(super) async fn ack(&self, group: &str, message: &Message) -> Option<Status> {
        let entry = AckEntry {
            message_id: system(message).message_id.clone(),
            receipt_handle: handle(message),
        };
        let request = AckMessageRequest {
            group: Resource::named(group),
            topic: message.topic.clone(),
            entries: vec![entry],
        };
        let response: AckMessageResponse = self.call("AckMessage", &request).await;
        assert_eq!(response.entries[0].status, response.status);
        response.status
    }

    /// Changes the invisible time of a received message. With 0, it is due again at once.
    pub(super) async fn change(&self, group: &str, message: &Message, ms: i64) -> Option<Status> {
        let request = ChangeInvisibleDurationRequest {
            group: Resource::named(group),
            topic: message.topic.clone(),
            receipt_handle: handle(message),
            invisible_duration: Some(Time::of_ms(ms)),
            suspend: None,
        };
        let response: ChangeInvisibleDurationResponse =
            self.call("ChangeInvisibleDuration", &request).await;
        assert_eq!(response.receipt_handle, request.receipt_handle);
        response.status
    }

    /// Forwards a received message to the dead letters of the group.
    pub(super) async fn forward(&self, group: &str, message: &Message) -> Option<Status> {
        let group = Resource::named(group);
        let topic = message.topic.clone();
        let request = ForwardMessageToDeadLetterQueueRequest {
            group,
            topic,
            receipt_handle: handle(message),
        };
        self.outcome("ForwardMessageToDeadLetterQueue", &request)
            .await
    }

    /// Opens Telemetry, and returns the first answer.
    pub(super) async fn telemetry(&self, settings: Settings) -> (Stream, TelemetryCommand) {
        let mut stream = self.open("Telemetry").await;
        stream.write(
            &TelemetryCommand {
                settings: Some(settings),
                ..Default::default()
            }
            .encode_to_vec(),
            false,
        );
        let answer = stream.next().await.unwrap();
        (stream, answer)
    }
}

fn handle(message: &Message) -> String {
    system(message).receipt_handle.clone().unwrap()
}
