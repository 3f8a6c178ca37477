//! Whether servers can do their jobs, as they say it themselves, and `clusterWait`, which waits until they can.

use std::time::{Duration, Instant};

use crate::command::{CommandSpec, Kind, Outcome, long, optional};
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::health::Health;
use crate::report::Report;
use crate::text;

const PAUSE: Duration = Duration::from_millis(100);

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "clusterWait",
    about: "Wait until brokers have started and can do their jobs",
    example: "clusterWait --brokers 2",
    options: &[
        optional('c', "clusterName", "Only this cluster's brokers"),
        long(
            "brokers",
            Kind::Default("1"),
            "How many there must be, masters and slaves together",
        ),
        long("seconds", Kind::Default("60"), "Gives up after this time"),
    ],
    danger: None,
    run: |cx| Box::pin(wait(cx)),
}];

async fn wait(cx: &Context) -> Outcome {
    let wanted = cx.number_in("brokers", 0..=10_000usize)?;
    let seconds = cx.number_in("seconds", 0..=86_400)?;
    let until = Instant::now() + Duration::from_secs(seconds);
    loop {
        match why_not_ready(cx, wanted).await {
            None => return Ok(Report::done("the brokers are ready")),
            Some(why) if Instant::now() >= until => {
                return Err(Failure::Refused(format!(
                    "not ready after {seconds} s: {why}"
                )));
            }
            Some(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

async fn why_not_ready(cx: &Context, wanted: usize) -> Option<String> {
    let places = match cx.places(cx.optional("clusterName")).await {
        Ok(places) if places.len() >= wanted => places,
        Ok(places) => {
            return Some(format!(
                "{} of {} registered",
                places.len(),
                text::count_as(wanted, "broker is", "brokers are")
            ));
        }
        Err(failure) => return Some(failure.describe()),
    };
    let answers = cx
        .all(&places, |place| cx.admin.broker_runtime(&place.addr))
        .await;
    places.iter().zip(&answers).find_map(|(place, figures)| {
        // A broker that refuses this account does answer.
        let health =
            Some(Health::of_broker(figures)).filter(|health| *health != Health::NeedsAccount)?;
        Some(format!(
            "{} at {}: {}",
            place.broker,
            place.addr,
            health.reason()?
        ))
    })
}
