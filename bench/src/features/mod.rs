//! Times each feature through each interface, to find the worst gap between them.
//!
//! This file chooses the rows, `trial` measures and checks one, and `table` prints them.

mod table;
mod trial;

use anyhow::{Context, ensure};
use clap::ValueEnum;

use self::table::{Outcome, Row};
pub(crate) use self::trial::Trials;
use crate::access::Access;
use crate::bodies::Bodies;
use crate::interfaces::{Driver, Http, Java, JavaClient, RustClient, Sqs, Tool};
use crate::nodes::Deployed;
use crate::options::{BodyKind, Content, Feature, FeaturesOptions, Interface, name_of};

const DEFAULT_BODIES: [BodyKind; 6] = [
    BodyKind::USUAL,
    BodyKind {
        content: Content::Json,
        bytes: 100,
    },
    BodyKind {
        content: Content::Json,
        bytes: 64 << 10,
    },
    BodyKind {
        content: Content::Noise,
        bytes: 64 << 10,
    },
    BodyKind {
        content: Content::Json,
        bytes: 1 << 20,
    },
    BodyKind {
        content: Content::Noise,
        bytes: 1 << 20,
    },
];

pub fn run(options: &FeaturesOptions) -> anyhow::Result<()> {
    ensure!(!options.seconds.is_zero(), "--seconds must be more than 0");
    let cluster = Deployed::start(options.on, &options.launch)?;
    let mut trials = Trials::new(&cluster.access, &options.launch.programs)?;
    let mut drivers = Vec::new();
    for &interface in chosen(&options.interfaces, Interface::value_variants()) {
        drivers.push((
            interface,
            start_driver(interface, options, &cluster, &mut trials)?,
        ));
    }
    let mut rows = Vec::new();
    for &body in chosen(&options.bodies, &DEFAULT_BODIES) {
        let bodies = Bodies::new(body)?;
        for feature in features_for(body, options) {
            for (interface, driver) in &mut drivers {
                let outcome = match interface
                    .has(feature, body)
                    .then(|| trials.run(&mut **driver, feature, &bodies, options.seconds))
                {
                    None => Outcome::Lacking,
                    Some(Ok(report)) => Outcome::Measured(Box::new(report)),
                    Some(Err(error)) => {
                        eprintln!("error: {error:#}");
                        // The failure may have ended a JVM.
                        *driver = start_driver(*interface, options, &cluster, &mut trials)?;
                        Outcome::Failed
                    }
                };
                let row = Row {
                    feature,
                    body,
                    interface: *interface,
                    outcome,
                };
                eprintln!("{row}");
                rows.push(row);
            }
        }
    }
    table::print(&rows)?;
    let has_failed = rows
        .iter()
        .any(|row| matches!(row.outcome, Outcome::Failed));
    ensure!(
        !has_failed,
        "some rows have failed: the reasons are above the table"
    );
    Ok(())
}

fn chosen<'a, T>(named: &'a [T], default: &'a [T]) -> &'a [T] {
    if named.is_empty() { default } else { named }
}

fn features_for(body: BodyKind, options: &FeaturesOptions) -> impl Iterator<Item = Feature> {
    let gets_all = !options.bodies.is_empty() || body == BodyKind::USUAL;
    let features = chosen(&options.features, Feature::value_variants());
    features
        .iter()
        .copied()
        .filter(move |feature| match feature {
            Feature::Send | Feature::Pull | Feature::Receive => true,
            Feature::Filter => gets_all && body.content == Content::Json,
            _ => gets_all,
        })
}

fn start_driver(
    interface: Interface,
    options: &FeaturesOptions,
    cluster: &Deployed,
    trials: &mut Trials,
) -> anyhow::Result<Box<dyn Driver>> {
    let access = Access::clone(&cluster.access);
    let mut start_java = |client| {
        let mut java = Java::start(client, options, &access, cluster.folder())?;
        trials.warm_up(&mut java, options.java_warmup)?;
        anyhow::Ok(java)
    };
    let advice = || {
        format!(
            "cannot use the interface {}: choose others with --interfaces",
            name_of(&interface)
        )
    };
    Ok(match interface {
        Interface::Crate => Box::new(RustClient::connect(&access)?),
        Interface::Http => Box::new(Http(access)),
        Interface::Java => Box::new(start_java(JavaClient::Classic).with_context(advice)?),
        Interface::Sdk => Box::new(start_java(JavaClient::Grpc).with_context(advice)?),
        Interface::Sqs => Box::new(Sqs(access)),
        Interface::Tool => Box::new(Tool {
            programs: options.launch.programs.clone(),
            access,
        }),
    })
}
