//! Suggestions for misspelt names.

/// The known name with the smallest edit distance to `name`, ignoring case. `None` if none is close.
#[must_use]
pub fn most_similar<'k>(name: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    let lower = name.to_lowercase();
    let max_distance = 1 + name.len() / 6;
    known
        .into_iter()
        .map(|known| (strsim::levenshtein(&lower, &known.to_lowercase()), known))
        .filter(|(distance, _)| *distance <= max_distance)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::most_similar;

    #[test]
    fn the_name_with_the_fewest_different_letters_is_meant() {
        let known = ["updateTopic", "updateTopicPerm", "top"];
        for (typed, meant) in [
            ("updatetopik", Some("updateTopic")),
            ("updateTopicPrem", Some("updateTopicPerm")),
            ("tpo", None),
            ("", None),
        ] {
            assert_eq!(most_similar(typed, known), meant, "{typed}");
        }
    }
}
