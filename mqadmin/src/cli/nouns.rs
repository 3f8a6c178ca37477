//! The list of nouns.

use crate::syntax::noun::Noun;
use crate::{
    archive, broker, cluster, context, dlq, filter, group, quota, standby, timer, topic,
    transaction, user,
};

pub(crate) const NOUNS: &[Noun] = &[
    topic::NOUN,
    group::NOUN,
    dlq::NOUN,
    timer::NOUN,
    transaction::NOUN,
    filter::NOUN,
    user::NOUN,
    quota::NOUN,
    broker::NOUN,
    cluster::NOUN,
    archive::NOUN,
    standby::NOUN,
    context::NOUN,
];

pub(crate) fn noun_named(word: &str) -> Option<&'static Noun> {
    let word = word.to_ascii_lowercase();
    NOUNS
        .iter()
        .find(|noun| noun.names().any(|name| name == word))
}
