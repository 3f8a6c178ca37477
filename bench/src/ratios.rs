//! Measures two loads in turn, and prints their ratio.

use crate::suite::spread;
use crate::tell;

/// A line of the table: what is measured, what it is compared with, and their figures in each round.
pub(crate) type Line = (&'static str, &'static str, Vec<[f64; 2]>);

/// Measures `one(0)` and `one(1)` in each round. They take turns to go first.
pub(crate) fn in_turn<T>(
    rounds: u32,
    mut one: impl FnMut(usize) -> anyhow::Result<T>,
) -> anyhow::Result<Vec<[T; 2]>> {
    let round = |round: u32| {
        let first = round as usize % 2;
        let mut pair = [one(first)?, one(1 - first)?];
        pair.rotate_left(first);
        Ok(pair)
    };
    (0..rounds).map(round).collect()
}

pub(crate) fn figures<T>(pairs: &[[T; 2]], of: impl Fn(&T) -> f64) -> Vec<[f64; 2]> {
    pairs.iter().map(|pair| pair.each_ref().map(&of)).collect()
}

pub(crate) fn tell_header() -> anyhow::Result<()> {
    tell(format_args!(
        "| load | figure | compared with | figure | ratio |\n|---|---|---|---|---|"
    ))
}

pub(crate) fn tell_line((name, other, pairs): Line) -> anyhow::Result<()> {
    let all = |of: fn(&[f64; 2]) -> f64, digits| spread(pairs.iter().map(of).collect(), digits);
    let own = all(|[own, _]| *own, 0);
    let others = all(|[_, other]| *other, 0);
    let ratio = all(|[own, other]| own / other, 2);
    tell(format_args!(
        "| {name} | {own} | {other} | {others} | {ratio} |"
    ))
}
