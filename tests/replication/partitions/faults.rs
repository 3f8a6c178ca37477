//! What goes wrong, and when: a seed repeats the schedule.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use rustix::process::Signal;

use minimq_testkit::Random;

use super::network::{Cuts, Network};
use super::node::Node;
use super::{HOSTS, SERVERS};
use crate::replication::load::now;

enum Fault {
    /// The process on a host ends by this signal.
    Ends(usize, Signal),
    /// It does nothing for a while.
    StandsStill(usize),
    /// Its packets are late.
    IsSlow(usize),
    /// Packets are lost on these ways.
    Divided(Cuts),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ends(host, Signal::KILL) => write!(f, "{} is killed", name(*host)),
            Self::Ends(host, _) => write!(f, "{} is stopped", name(*host)),
            Self::StandsStill(host) => write!(f, "{} stands still", name(*host)),
            Self::IsSlow(host) => write!(f, "{} is slow", name(*host)),
            Self::Divided(cuts) => {
                write!(f, "no way")?;
                cuts.iter()
                    .try_for_each(|(from, to)| write!(f, " {}>{}", name(*from), name(*to)))
            }
        }
    }
}

fn name(host: usize) -> &'static str {
    ["n0", "n1", "n2", "b0", "b1", "b2", "c0", "c1"][host]
}

impl Fault {
    fn any(random: &mut Random) -> Self {
        let server = random.below(SERVERS);
        match random.below(8) {
            0 | 1 => Self::Ends(server, Signal::KILL),
            2 => Self::Ends(server, Signal::TERM),
            3 => Self::StandsStill(server),
            4 => Self::IsSlow(random.below(HOSTS)),
            _ => Self::Divided(any_cuts(random)),
        }
    }

    /// The host that it changes, if it is not the network.
    fn host(&self) -> Option<usize> {
        match self {
            Self::Ends(host, _) | Self::StandsStill(host) | Self::IsSlow(host) => Some(*host),
            Self::Divided(_) => None,
        }
    }

    fn begin(&self, network: &Network, nodes: &mut [Node]) {
        match self {
            Self::Ends(host, signal) => {
                nodes[*host].check();
                nodes[*host].program.signal(*signal);
            }
            Self::StandsStill(host) => nodes[*host].program.signal(Signal::STOP),
            Self::IsSlow(host) => {
                if let Err(error) = network.slow_down(*host) {
                    minimq_testkit::skip(&format!("no slow hosts here: {error}"));
                }
            }
            Self::Divided(_) => {}
        }
    }

    fn end(&self, network: &Network, nodes: &mut [Node]) {
        match self {
            Self::Ends(host, _) => nodes[*host].program.spawn_again(),
            Self::StandsStill(host) => nodes[*host].program.signal(Signal::CONT),
            Self::IsSlow(host) => network.speed_up(*host),
            Self::Divided(_) => {}
        }
    }
}

/// One host is alone, or there are two sides, and some hosts reach both. Half of the time packets are lost in one
/// direction only.
fn any_cuts(random: &mut Random) -> Cuts {
    let alone = random.below(HOSTS);
    // Sides 0 and 1 are cut off from each other. A host of side 2 reaches both.
    let mut sides = [1; HOSTS];
    match random.below(2) {
        0 => sides[alone] = 0,
        _ => sides = sides.map(|_| random.below(3)),
    }
    // Whether packets are lost from side 0 to side 1, and from side 1 to side 0.
    let directions = *random.one_of(&[[true, true], [true, true], [true, false], [false, true]]);
    if !(sides.contains(&0) && sides.contains(&1)) {
        return any_cuts(random);
    }
    let all = (0..HOSTS).flat_map(|from| (0..HOSTS).map(move |to| (from, to)));
    let is_cut = |(from, to): &(usize, usize)| match (sides[*from], sides[*to]) {
        (0, 1) => directions[0],
        (1, 0) => directions[1],
        _ => false,
    };
    all.filter(is_cut).collect()
}

/// Causes faults for so long, up to two at a time. In the end there are none.
pub(super) fn cause(seed: u64, length: Duration, network: &mut Network, nodes: &mut [Node]) {
    let mut random = Random::new(seed);
    let begun = now();
    let mut faults: Vec<Fault> = Vec::new();
    let day = UNIX_EPOCH.elapsed().unwrap().as_secs() % 86_400;
    let (hour, minute, second) = (day / 3600, day / 60 % 60, day % 60);
    println!("faults begin at {hour:02}:{minute:02}:{second:02} UTC");
    while now() - begun < length {
        let fault = Fault::any(&mut random);
        let pause = Duration::from_millis(500 + random.below(7_000) as u64);
        let left = random.below(2);
        let host = fault.host();
        if host.is_some() && faults.iter().any(|other| other.host() == host) {
            continue;
        }
        println!("{:5.1} s: {fault}", (now() - begun).as_secs_f32());
        fault.begin(network, nodes);
        faults.push(fault);
        network.cut(cuts(&faults));
        std::thread::sleep(pause.min((begun + length).saturating_sub(now())));
        while faults.len() > left {
            end_first(&mut faults, begun, network, nodes);
        }
    }
    while !faults.is_empty() {
        end_first(&mut faults, begun, network, nodes);
    }
}

fn end_first(faults: &mut Vec<Fault>, begun: Duration, network: &mut Network, nodes: &mut [Node]) {
    let fault = faults.remove(0);
    println!("{:5.1} s: no more: {fault}", (now() - begun).as_secs_f32());
    fault.end(network, nodes);
    network.cut(cuts(faults));
}

fn cuts(faults: &[Fault]) -> Cuts {
    let divisions = faults.iter().filter_map(|fault| match fault {
        Fault::Divided(cuts) => Some(cuts),
        _ => None,
    });
    divisions.flatten().copied().collect()
}
