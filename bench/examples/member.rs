//! The client crate's consumers for `tests/interop/positions.sh`. `tests/interop/sdk/harness.py` describes the
//! requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use minimq_client::{Client, Delivery, PullConsumer, PushConsumer, StartFrom};
use serde_json::{Value, json};
use tokio::sync::Mutex;

type Bodies = Arc<Mutex<Vec<String>>>;
type Members = Mutex<HashMap<String, Arc<Member>>>;

enum Consumer {
    Push(PushConsumer),
    Pull(PullConsumer),
}

struct Member {
    client: Client,
    consumer: Consumer,
    got: Bodies,
}

fn text(value: &Value) -> Result<&str> {
    value.as_str().context("a text is missing")
}

async fn note(got: Bodies, message: Delivery) {
    let body = String::from_utf8_lossy(message.body()).into_owned();
    got.lock().await.push(body);
}

async fn poll(consumer: PullConsumer, got: Bodies) {
    while let Ok(messages) = consumer.poll(Duration::from_millis(500)).await {
        for message in messages {
            note(got.clone(), message).await;
        }
    }
}

async fn start(request: &Value) -> Result<Member> {
    let (kind, group) = (text(&request["kind"])?, text(&request["group"])?);
    let topics = request["topics"].as_array().context("no topics")?;
    let tags = request["tags"].as_str().unwrap_or("*");
    let commit_every = Duration::from_millis(request["commit_ms"].as_u64().context("no period")?);
    let client = Client::connect(text(&request["namesrv"])?).await?;
    let got = Bodies::default();
    let consumer = if kind == "poll" {
        let mut builder = client
            .pull_consumer(group)
            .start_from(StartFrom::End)
            .commit_every(commit_every);
        for topic in topics {
            builder = builder.subscribe(text(topic)?, tags);
        }
        let consumer = builder.start().await?;
        tokio::spawn(poll(consumer.clone(), got.clone()));
        Consumer::Pull(consumer)
    } else {
        let mut builder = client
            .push_consumer(group)
            .start_from(StartFrom::End)
            .commit_every(commit_every);
        for topic in topics {
            builder = builder.subscribe(text(topic)?, tags);
        }
        let got = got.clone();
        let handler = move |message| note(got.clone(), message);
        Consumer::Push(builder.receiving(kind == "receive").run(handler).await?)
    };
    Ok(Member {
        client,
        consumer,
        got,
    })
}

async fn run(members: &Members, request: &Value) -> Result<Value> {
    let (call, name) = (text(&request["call"])?, text(&request["client"])?);
    if call == "join" {
        let member = Arc::new(start(request).await?);
        members.lock().await.insert(name.to_owned(), member);
        return Ok(Value::Null);
    }
    let member = members.lock().await.get(name).cloned();
    let member = member.context("no such client")?;
    match call {
        "got" => Ok(json!(*member.got.lock().await)),
        "leave" => {
            match &member.consumer {
                Consumer::Push(consumer) => consumer.stop().await?,
                Consumer::Pull(consumer) => consumer.stop().await?,
            }
            member.client.shutdown().await;
            Ok(Value::Null)
        }
        _ => bail!("no such call: {call}"),
    }
}

fn main() -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let members = Arc::new(Members::default());
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        let members = members.clone();
        runtime.spawn(async move {
            let number = &request["request"];
            let response = match run(&members, &request).await {
                Ok(result) => json!({"request": number, "result": result}),
                Err(error) => json!({"request": number, "error": format!("{error:#}")}),
            };
            println!("{response}");
        });
    }
    Ok(())
}
