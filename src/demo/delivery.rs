//! The steps of `minimq demo` on delivery: ordering, deduplication, timers, delay levels and transactions.

use std::time::{Duration, Instant};

use minimq_client::{Delivery, Filter, Message, OrderedOutcome, TransactionState};
use minimq_protocol::body::TopicConfig;

use super::seen::{Seen, body, consumer_from_beginning, start_recording};
use super::{StepResult, Tour, check, error_text};

const LEVEL_1_DELAY: Duration = Duration::from_secs(1);

/// The delay of the timer message, chosen to match no delay level.
const TIMER_DELAY: Duration = Duration::from_millis(250);

impl Tour {
    pub(super) async fn ordered(&self) -> StepResult {
        let steps = ["created", "paid", "shipped"];
        let producer = self.client.producer("demo-orders-producer");
        let producer = producer.build().await.map_err(error_text)?;
        for step in steps {
            for order in ["order-1", "order-2"] {
                let message = Message::new("DemoOrders", step).key(order);
                producer
                    .send_keyed(order, message)
                    .await
                    .map_err(error_text)?;
            }
        }
        let seen = Seen::default();
        let seen_by_handler = seen.clone();
        let consumer =
            consumer_from_beginning(&self.client, "demo-orders", "DemoOrders", Filter::all())
                .run_ordered(move |message| {
                    let order = message.keys().next().unwrap_or_default().to_owned();
                    let outcome = if order == "order-2" && message.attempts() == 0 {
                        OrderedOutcome::SuspendFor(Duration::from_millis(20))
                    } else {
                        seen_by_handler.add((order, body(&message)));
                        OrderedOutcome::Done
                    };
                    async move { outcome }
                })
                .await
                .map_err(error_text)?;
        seen.wait(6).await?;
        consumer.stop().await.map_err(error_text)?;
        producer.shutdown().await;
        let all = seen.all();
        for order in ["order-1", "order-2"] {
            let received: Vec<&str> = all
                .iter()
                .filter(|(message_order, _)| message_order == order)
                .map(|(_, step)| step.as_str())
                .collect();
            check(received == steps, || {
                format!("{order} came as {received:?}")
            })?;
        }
        Ok(
            "two orders were created, paid and shipped in that order, though each message of the second one failed once"
                .to_owned(),
        )
    }

    pub(super) async fn no_duplicates(&self) -> StepResult {
        let topic = TopicConfig::new("DemoOnce");
        let admin = self.client.admin();
        for broker in self.cluster.brokers() {
            admin
                .create_topic(broker, &topic)
                .await
                .map_err(error_text)?;
        }
        let producer = self.producer("demo-once-producer").await?;
        let payment = Message::new("DemoOnce", "paid").dedup_id("order-17");
        let first = producer.send(payment.clone()).await.map_err(error_text)?;
        let second = producer.send(payment).await.map_err(error_text)?;
        producer.shutdown().await;
        check(
            !first.is_duplicate() && second.is_duplicate() && second.offset_id == first.offset_id,
            || format!("the receipts are {first:?} and {second:?}"),
        )?;
        Ok(
            "a payment was sent twice and stored once; the second receipt has the ids of the first"
                .to_owned(),
        )
    }

    pub(super) async fn timer(&self) -> StepResult {
        let producer = self.producer("demo-timer-producer").await?;
        let timed = |body, delay| Message::new("DemoTimer", body).deliver_after(delay);
        let receipt = producer
            .send(timed("cancel", Duration::from_secs(90)))
            .await
            .map_err(error_text)?;
        let handle = receipt
            .recall_handle()
            .ok_or("the receipt has no recall handle")?;
        producer.recall(handle).await.map_err(error_text)?;
        let (any_key, max_listed) = (None, 10);
        let waiting = self
            .client
            .admin()
            .waiting_messages("DemoTimer", any_key, max_listed)
            .await
            .map_err(error_text)?;
        check(waiting.is_empty(), || {
            format!("after the recall these wait: {waiting:?}")
        })?;
        producer
            .send(timed("remind", TIMER_DELAY))
            .await
            .map_err(error_text)?;
        let consumer =
            consumer_from_beginning(&self.client, "demo-timer", "DemoTimer", Filter::all());
        let waited_ms = |message: &Delivery| message.stored_ms() - message.born_ms();
        let (consumer, seen) = start_recording(consumer, waited_ms).await?;
        seen.wait(1).await?;
        consumer.stop().await.map_err(error_text)?;
        producer.shutdown().await;
        let (after, expected) = (seen.all()[0], TIMER_DELAY.as_millis() as i64);
        check(after >= expected, || {
            format!("a timer of {expected} ms took {after} ms")
        })?;
        Ok(format!(
            "a message for {expected} ms later was delivered after {after} ms; one for 90 s later was recalled"
        ))
    }

    pub(super) async fn delay(&self) -> StepResult {
        let producer = self.producer("demo-delay-producer").await?;
        // Wait for a first message, so that the consumer's startup does not count towards the delay.
        let first = producer.send(Message::new("DemoDelay", "first")).await;
        first.map_err(error_text)?;
        let started = Instant::now();
        let consumer =
            consumer_from_beginning(&self.client, "demo-delay", "DemoDelay", Filter::all());
        let arrival = move |message: &Delivery| (started.elapsed(), body(message));
        let (consumer, seen) = start_recording(consumer, arrival).await?;
        seen.wait(1).await?;
        let sent_at = started.elapsed();
        for message in [
            Message::new("DemoDelay", "later").delay_level(1),
            Message::new("DemoDelay", "now"),
        ] {
            producer.send(message).await.map_err(error_text)?;
        }
        seen.wait(3).await?;
        consumer.stop().await.map_err(error_text)?;
        producer.shutdown().await;
        let all = seen.all();
        let received: Vec<&str> = all.iter().map(|(_, body)| body.as_str()).collect();
        check(received == ["first", "now", "later"], || {
            format!("they came as {received:?}")
        })?;
        let after = all.last().map_or(Duration::ZERO, |(arrived_at, _)| {
            arrived_at.saturating_sub(sent_at)
        });
        // Allow a small tolerance, since the broker rounds times to milliseconds.
        check(after + Duration::from_millis(10) >= LEVEL_1_DELAY, || {
            format!("a delay of 1 s took {} ms", after.as_millis())
        })?;
        Ok(format!(
            "a message with delay level 1 came after {} ms, behind one that was sent after it",
            after.as_millis()
        ))
    }

    pub(super) async fn transaction(&self) -> StepResult {
        let checked = Seen::default();
        let checked_so_far = checked.clone();
        let producer = self
            .client
            .producer("demo-transactions-producer")
            .transaction_checker(move |message| {
                // Of the three transactions below, commit only "left open", and only once. On a slow disk the broker
                // may also check the other two, or check this one twice, and each extra commit could deliver an extra
                // message.
                let label = body(&message);
                let state = match label == "left open" && !checked_so_far.all().contains(&label) {
                    true => TransactionState::Commit,
                    false => TransactionState::Unknown,
                };
                checked_so_far.add(label);
                async move { state }
            })
            .build()
            .await
            .map_err(error_text)?;
        let topic = "DemoTransactions";
        for (label, state) in [
            ("committed", TransactionState::Commit),
            ("rolled back", TransactionState::Rollback),
            ("left open", TransactionState::Unknown),
        ] {
            let transaction = producer.begin(Message::new(topic, label)).await;
            let transaction = transaction.map_err(error_text)?;
            transaction.end(state).await.map_err(error_text)?;
        }
        let consumer =
            consumer_from_beginning(&self.client, "demo-transactions", topic, Filter::all());
        let (consumer, seen) = start_recording(consumer, body).await?;
        seen.wait(2).await?;
        consumer.stop().await.map_err(error_text)?;
        producer.shutdown().await;
        check(seen.sorted() == ["committed", "left open"], || {
            format!("{:?} were delivered", seen.sorted())
        })?;
        check(checked.all().contains(&"left open".to_owned()), || {
            "the broker never asked about the open one".to_owned()
        })?;
        Ok("one committed and delivered, one rolled back and not; the broker asked about a third left open, then \
            delivered it".to_owned())
    }
}
