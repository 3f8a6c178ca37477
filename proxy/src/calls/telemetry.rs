//! Answers the settings that a client sends on its `Telemetry` stream. No other call depends on this stream, because
//! several SDKs reopen a broken stream late or never.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use futures_util::stream::{self, StreamExt};
use minimq_protocol::Language;
use minimq_protocol::header::{DescribeForSdkRequest, MOST_RECEIVED};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::calls::call::Call;
use crate::calls::context::Context;
use crate::calls::link::ConnectionContext;
use crate::calls::membership::{Description, filter_of};
use crate::sessions::slot::ClientSlot;
use crate::sessions::stream::TelemetrySender;
use crate::wire::headers::Headers;
use crate::wire::memory::RequestCharge;
use crate::wire::requests::{RequestReader, decode};
use crate::wire::resource::requested_name;
use crate::wire::responses::Frames;
use crate::wire::status::{Refusal, Result, code, ok};
use crate::wire::{
    CustomizedBackoff, ExponentialBackoff, Metric, Publishing, RetryPolicy, Settings, Subscription,
    TelemetryCommand, Time, client_type,
};

/// The capacity of the queue of commands for the client. A transaction check that does not fit is dropped, and the
/// broker repeats it.
const MAX_QUEUED_COMMANDS: usize = 1024;

/// Roughly the memory of one decoded list item in the settings. On the wire it may have only 2 bytes.
const ITEM_BYTES: usize = 256;

fn to_grpc_status(refusal: Refusal) -> tonic::Status {
    match refusal.code {
        code::TOO_MANY_REQUESTS => tonic::Status::resource_exhausted(refusal.message),
        code::PAYLOAD_TOO_LARGE => tonic::Status::out_of_range(refusal.message),
        _ => tonic::Status::invalid_argument(refusal.message),
    }
}

/// The command's settings, if it has any, and the number of items in their lists.
fn settings_of(command: TelemetryCommand) -> Option<(Settings, usize)> {
    let mut settings = command.settings?;
    // Drop the client's backoff policy, since the answer replaces it.
    settings.backoff_policy = None;
    let items = [
        settings
            .access_point
            .as_ref()
            .map(|endpoints| endpoints.addresses.len()),
        settings
            .publishing
            .as_ref()
            .map(|publishing| publishing.topics.len()),
        settings
            .subscription
            .as_ref()
            .map(|subscription| subscription.subscriptions.len()),
    ];
    Some((settings, items.into_iter().flatten().sum()))
}

/// Answers the client's commands until one side ends the stream, or the client loses an access right that it uses.
pub(crate) fn open(
    connection: &Arc<ConnectionContext>,
    headers: &Headers,
    commands: RequestReader,
) -> Result<Frames> {
    // Create a `Call` only to validate the headers. Drop it at once, because it holds a slot, and no broker checks the
    // client's account until the first settings arrive.
    drop(Call::new(connection, headers)?);
    let connection = connection.clone();
    let headers = headers.clone();
    let (frames, mut receiver) = mpsc::channel(MAX_QUEUED_COMMANDS);
    let sender = TelemetrySender {
        frames,
        responses: connection.responses.clone(),
    };
    tokio::spawn(async move {
        let ended = tokio::select! {
            ended = serve(&connection, &headers, commands, &sender) => ended,
            () = sender.frames.closed() => Ok(()),
            () = connection.context.stopping.cancelled() => Err(tonic::Status::unavailable("the proxy stops")),
        };
        if let Err(status) = ended {
            let _ = sender.frames.try_send(Err(status));
        }
    });
    Ok(Frames::Stream(
        stream::poll_fn(move |cx| receiver.poll_recv(cx)).boxed(),
    ))
}

/// On drop, removes the stream from the client's session and notifies the brokers.
struct StreamGuard<'s>(&'s Call, &'s TelemetrySender);

impl Drop for StreamGuard<'_> {
    fn drop(&mut self) {
        let Self(call, sender) = self;
        call.session
            .member
            .activity
            .lock()
            .stream
            .take_if(|stream| stream.frames.same_channel(&sender.frames));
        call.announce_stream();
    }
}

async fn serve(
    connection: &Arc<ConnectionContext>,
    headers: &Headers,
    mut commands: RequestReader,
    sender: &TelemetrySender,
) -> tonic::Result<()> {
    let Some(first) = next_settings(&connection.context, &mut commands).await? else {
        return Ok(());
    };
    let call = Call::new(connection, headers).map_err(to_grpc_status)?;
    let _stream_guard = StreamGuard(&call, sender);
    let revoked = OptionFuture::from(call.slot.as_deref().map(ClientSlot::revoked));
    tokio::select! {
        biased;
        ended = answer_commands(&call, first, commands, sender) => ended,
        never = call.keep_announcing_stream() => match never {},
        Some(refusal) = revoked => {
            sender.try_send(&TelemetryCommand {
                status: refusal.status(),
                ..Default::default()
            });
            Err(tonic::Status::permission_denied(refusal.message))
        }
    }
}

/// Reads commands until one has settings. `None` when the client has ended the stream.
async fn next_settings(
    context: &Context,
    commands: &mut RequestReader,
) -> tonic::Result<Option<(Settings, RequestCharge)>> {
    while let Some((bytes, mut charge)) = commands
        .next(&context.memory)
        .await
        .map_err(to_grpc_status)?
    {
        if let Some((settings, items)) = settings_of(decode(bytes).map_err(to_grpc_status)?) {
            charge.add(items * ITEM_BYTES).map_err(to_grpc_status)?;
            return Ok(Some((settings, charge)));
        }
    }
    Ok(None)
}

/// Answers each settings message, beginning with `first`. If the first settings are refused, the stream ends. A refusal
/// of later settings is only reported to the client.
async fn answer_commands(
    call: &Call,
    first: (Settings, RequestCharge),
    mut commands: RequestReader,
    sender: &TelemetrySender,
) -> tonic::Result<()> {
    let mut is_first = true;
    let retry_interval = call.context.timings.settings_backoff;
    let mut unanswered = Some(first);
    loop {
        if unanswered.is_none() {
            unanswered = next_settings(&call.context, &mut commands).await?;
        }
        let Some((settings, _charge)) = unanswered.take() else {
            return Ok(());
        };
        let answer = loop {
            match negotiate_settings(
                &call.with_timeout(call.context.timings.settings_attempt),
                settings.clone(),
            )
            .await
            {
                // Retry until a broker answers. Guessed settings could make a consumer ignore its group's FIFO order
                // permanently.
                Err(refusal) if refusal.is_transient() => sleep(retry_interval).await,
                answer => break answer,
            }
        };
        let command = match answer {
            Ok(settings) => TelemetryCommand {
                status: ok(),
                settings: Some(settings),
                ..Default::default()
            },
            Err(refusal) => {
                let client = &call.session.member.identity.client_id;
                tracing::info!(
                    client,
                    code = refusal.code,
                    why = refusal.message,
                    "settings refused"
                );
                if is_first {
                    record_refused_start(call, &settings, &refusal).await;
                }
                let command = TelemetryCommand {
                    status: refusal.status(),
                    ..Default::default()
                };
                sender.send(&command, is_first, retry_interval).await;
                // Some SDKs wait forever for the answer to their first settings, unless the stream fails.
                match (is_first, refusal.code) {
                    (false, _) => continue,
                    (true, code::UNAUTHORIZED) => {
                        return Err(tonic::Status::permission_denied(refusal.message));
                    }
                    (true, _) => return Err(tonic::Status::invalid_argument(refusal.message)),
                }
            }
        };
        // Admit the client, and make this stream the target for transaction checks.
        call.context
            .refused_starts
            .forget(&call.session.member.identity);
        call.admit();
        call.session.member.activity.lock().stream = Some(sender.clone());
        call.announce_stream();
        sender.send(&command, is_first, retry_interval).await;
        let was_first = std::mem::take(&mut is_first);
        if was_first && call.session.member.language == Language::NodeJs {
            tokio::spawn(resend_settings(
                sender.frames.downgrade(),
                call.responses.encode(&command),
                call.context.timings.settings_repeats,
            ));
        }
    }
}

/// Remembers that a Java client's first settings were refused, so that its next `QueryRoute` calls fail with the same
/// reason. The Java SDK hides errors of this stream, but shows those of `QueryRoute`.
async fn record_refused_start(call: &Call, settings: &Settings, refusal: &Refusal) {
    let member = &call.session.member;
    let call = call.with_timeout(call.context.timings.settings_attempt);
    // Record the refusal only if a broker authenticates the caller. Otherwise anybody who knows a client's id could
    // make that client's calls fail.
    if member.language == Language::Java && authenticate(&call).await.is_ok() {
        call.context
            .refused_starts
            .record(&member.identity, settings, refusal);
    }
}

/// Sends the first settings again after each of the `pauses`, because the Node.js SDK misses settings that arrive
/// before it has fetched all its routes.
async fn resend_settings(
    sender: mpsc::WeakSender<tonic::Result<Bytes>>,
    command: Bytes,
    pauses: [Duration; 3],
) {
    for pause in pauses {
        sleep(pause).await;
        if let Some(sender) = sender.upgrade() {
            let _ = sender.try_send(Ok(command.clone()));
        }
    }
}

async fn negotiate_settings(call: &Call, mut settings: Settings) -> Result<Settings> {
    if settings
        .client_type
        .is_some_and(|kind| kind > client_type::SIMPLE_CONSUMER)
    {
        return Err(Refusal::new(
            code::NOT_IMPLEMENTED,
            "the proxy serves producers, simple consumers and push consumers",
        ));
    }
    let is_push = settings.client_type == Some(client_type::PUSH_CONSUMER);
    let policy = match (&mut settings.publishing, &mut settings.subscription) {
        (Some(publishing), None) => answer_producer(call, publishing).await?,
        (None, Some(subscription)) => answer_consumer(call, subscription, is_push).await?,
        _ => {
            return Err(Refusal::new(
                code::BAD_REQUEST,
                "settings must be those of a producer or those of a consumer",
            ));
        }
    };
    // Turn metrics off, because SDKs would otherwise export them to the proxy.
    Ok(Settings {
        backoff_policy: Some(policy),
        metric: Some(Metric { on: false }),
        ..settings
    })
}

/// A missing topic does not fail the settings. The calls that use the topic report it.
fn ignore_missing_topic<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(refusal) if refusal.code == code::TOPIC_NOT_FOUND => Ok(None),
        other => other.map(Some),
    }
}

async fn authenticate(call: &Call) -> Result<Description> {
    let (topic, consumer_group) = (None, None);
    authenticate_and_describe(call, topic, consumer_group).await
}

/// Asks a broker of `topic`, or else any broker, to authenticate the client and to describe `consumer_group`, if given.
/// `ensure_publishing` and `ensure_subscribed` are not enough to authenticate, because they contact no broker if the
/// client has already registered the topic.
async fn authenticate_and_describe(
    call: &Call,
    topic: Option<&str>,
    consumer_group: Option<&str>,
) -> Result<Description> {
    let mut masters = match topic {
        Some(topic) => call
            .route(topic)
            .await?
            .masters()
            .cloned()
            .collect::<Vec<_>>(),
        None => Vec::new(),
    };
    if masters.is_empty() {
        masters = call.context.routes.local_cluster_masters().await?;
    }
    call.describe_at(
        masters,
        &DescribeForSdkRequest {
            consumer_group,
            ..Default::default()
        },
    )
    .await
}

async fn answer_producer(call: &Call, publishing: &mut Publishing) -> Result<RetryPolicy> {
    authenticate(call).await?;
    for topic in &publishing.topics {
        let topic = Some(topic.clone());
        ignore_missing_topic(
            call.ensure_publishing(&call.topic(&topic)?, requested_name(&topic))
                .await,
        )?;
    }
    publishing.max_body_size = call.context.body_limit.get() as i32;
    publishing.validate_message_type = true;
    let (max_attempts, initial_ms, max_ms) = (3, 10, 1000);
    Ok(exponential_retry_policy(max_attempts, initial_ms, max_ms))
}

async fn answer_consumer(
    call: &Call,
    subscription: &mut Subscription,
    is_push: bool,
) -> Result<RetryPolicy> {
    let group = &*call.group(&subscription.group)?;
    let entries = &subscription.subscriptions;
    let topics = entries
        .iter()
        .map(|entry| call.topic(&entry.topic))
        .collect::<Result<Vec<_>>>()?;
    // Unsubscribe first, because the new subscriptions may need the memory of the old ones.
    unsubscribe_others(call, group, &topics).await?;
    for (topic, entry) in topics.iter().zip(entries) {
        ignore_missing_topic(
            call.ensure_subscribed(group, topic, filter_of(&entry.expression), is_push)
                .await,
        )?;
    }
    let Description {
        is_ordered,
        max_attempts,
        retry_delays_ms,
        ..
    } = authenticate_and_describe(call, topics.first().map(Cow::as_ref), Some(group)).await?;
    call.send_heartbeat().await?;
    subscription.fifo = Some(is_ordered);
    subscription.receive_batch_size = Some(MOST_RECEIVED);
    subscription.long_polling_timeout = Some(Time::of_ms(
        call.context.timings.max_receive_wait.as_millis() as i64,
    ));
    Ok(
        match (
            call.session.member.language,
            retry_delays_ms.first(),
            retry_delays_ms.iter().max(),
        ) {
            // The Node.js SDK supports only exponential backoff, and the Python SDK only a list of delays.
            (Language::NodeJs, Some(first), Some(longest)) => {
                exponential_retry_policy(max_attempts, *first, *longest)
            }
            _ => RetryPolicy {
                max_attempts,
                exponential: None,
                customized: Some(CustomizedBackoff {
                    next: retry_delays_ms.into_iter().map(Time::of_ms).collect(),
                }),
            },
        },
    )
}

async fn unsubscribe_others(call: &Call, group: &str, topics: &[Cow<'_, str>]) -> Result<()> {
    let kept: HashSet<&str> = topics.iter().map(Cow::as_ref).collect();
    let activity = &call.session.member.activity;
    let dropped_topic = activity
        .lock()
        .subscriptions
        .keys()
        .find(|topic| !kept.contains(topic.as_str()))
        .cloned();
    if let Some(dropped_topic) = dropped_topic {
        // Have a broker authenticate the caller before the client's subscriptions are removed.
        authenticate_and_describe(call, Some(&dropped_topic), Some(group)).await?;
        activity
            .lock()
            .subscriptions
            .retain(|topic, _| kept.contains(topic.as_str()));
    }
    Ok(())
}

fn exponential_retry_policy(max_attempts: i32, initial_ms: i64, max_ms: i64) -> RetryPolicy {
    let backoff = ExponentialBackoff {
        initial: Some(Time::of_ms(initial_ms)),
        max: Some(Time::of_ms(max_ms)),
        multiplier: 2.0,
    };
    RetryPolicy {
        max_attempts,
        exponential: Some(backoff),
        customized: None,
    }
}
