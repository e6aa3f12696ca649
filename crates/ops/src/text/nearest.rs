// SPDX-License-Identifier: Apache-2.0
//! "Did you mean" suggestions.

use strsim::levenshtein;

/// Returns the candidate with the smallest edit distance, if it is close enough.
pub fn nearest(wrong: &str, candidates: impl IntoIterator<Item = String>) -> Option<String> {
    let last = |name: &str| name.rsplit('.').next().unwrap_or_default().to_owned();
    candidates
        .into_iter()
        .map(|candidate| {
            // A missing or wrong section counts as one edit.
            let whole = levenshtein(wrong, &candidate);
            let without_section = 1 + levenshtein(&last(wrong), &last(&candidate));
            (whole.min(without_section), whole, candidate)
        })
        .min()
        .filter(|(edits, _, candidate)| *edits <= 2 + candidate.len() / 5)
        .map(|(_, _, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_is_found_or_nothing_is_said() {
        let names = || ["kafka.default_partitions", "kafka.bind", "http.bind"].map(str::to_owned);
        assert_eq!(nearest("kafka.defualt_partitions", names()).as_deref(), Some("kafka.default_partitions"));
        assert_eq!(nearest("default_partitions", names()).as_deref(), Some("kafka.default_partitions"));
        assert_eq!(nearest("kafka.bnd", names()).as_deref(), Some("kafka.bind"));
        assert_eq!(nearest("completely.different", names()), None);
    }
}
