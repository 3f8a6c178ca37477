//! An application can name the types in the client's signatures without another dependency. These tests pass if they
//! compile.

use minimq_client::hooks::{ConsumeHook, Consuming};
use minimq_client::protocol::body::{ClusterInfo, TopicConfig};
use minimq_client::protocol::{ByteStr, Command, ExtFields, FrameError, OffsetId, code, perm};
use minimq_client::{
    Admin, Bytes, CallError, ClientNameError, CloseReason, Delivery, Error, MessageView,
    Properties, Receiver, Result, SendError, Span, Stream, StreamExt, Taken, TlsError,
};

#[test]
fn the_parts_of_a_delivery_can_be_named() {
    let _: fn(&Delivery) -> &Bytes = Delivery::body;
    let _: fn(&Delivery) -> Properties<'_> = Delivery::properties;
    let _: fn(&Delivery) -> &MessageView = Delivery::record;
    let _: fn(&MessageView) -> OffsetId = MessageView::message_id;
}

#[test]
fn the_causes_of_errors_can_be_named() {
    let _: fn(CallError) -> Error = Error::from;
    let _: fn(ClientNameError) -> Error = Error::from;
    let _: fn(TlsError) -> Error = Error::from;
    let _: fn(SendError) -> CallError = CallError::from;
    let _: fn(FrameError) -> CloseReason = CloseReason::BadFrame;
}

#[test]
fn a_stream_can_be_named_and_read() {
    async fn first(mut messages: impl Stream<Item = Result<Taken>> + Unpin) -> Option<Taken> {
        messages.next().await?.ok()
    }
    let _ = async |receiver: Receiver| first(receiver.messages()).await;
}

#[test]
fn the_span_of_a_hook_can_be_named() {
    let _ =
        |hook: &dyn ConsumeHook, consuming: &Consuming| -> Option<Span> { hook.span(consuming) };
}

#[test]
fn the_arguments_and_results_of_the_admin_can_be_named() {
    let _ = async |admin: Admin, broker: &str| -> Result<ClusterInfo> {
        let topic = TopicConfig {
            perm: perm::READ,
            ..TopicConfig::default()
        };
        admin.create_topic(broker, &topic).await?;
        let request = Command::request(code::request::GET_BROKER_CONFIG);
        let answer: Command = admin.raw(broker, request).await?;
        let _: ExtFields = answer.ext;
        let _: Option<ByteStr> = answer.remark;
        admin.cluster_info().await
    };
}
