//! The examples of MQTT's section 4.7, and all filters and subjects of a few words.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use alloc::{format, vec};

use super::{FilterError, FilterIndex, SubjectFilter, swap_separators};

fn filter(text: &str) -> SubjectFilter {
    SubjectFilter::from_mqtt(text).unwrap()
}

/// All texts of 1 to `count` of these levels.
fn all(levels: &[&str], count: usize) -> Vec<String> {
    let mut texts: Vec<String> = levels.iter().map(|it| it.to_string()).collect();
    if count > 1 {
        for end in all(levels, count - 1) {
            texts.extend(levels.iter().map(|first| format!("{first}/{end}")));
        }
    }
    texts
}

fn small_filters() -> Vec<SubjectFilter> {
    let texts = all(&["a", "", "$s", "+", "#"], 3);
    let filters = texts.iter().map(|it| SubjectFilter::from_mqtt(it));
    filters.flatten().collect()
}

fn small_subjects() -> Vec<String> {
    let topics = all(&["a", "b", "", "$s"], 4);
    topics.iter().map(|it| swap_separators(it)).collect()
}

#[test]
fn filters_match_as_mqtt_says() {
    for (text, topic, matches) in [
        ("sport/#", "sport", true),
        ("sport/#", "sport/tennis/1", true),
        ("sport/+", "sport", false),
        ("sport/+", "sport/", true),
        ("+/+", "/finance", true),
        ("+", "/finance", false),
        ("#", "$SYS/load", false),
        ("+/load", "$SYS/load", false),
        ("$SYS/#", "$SYS/load", true),
        ("a/+", "a/$b", true),
        ("a/*", "a/b", false),
        ("a/*", "a/*", true),
        ("+/up", "10.0.0.1/up", true),
    ] {
        let found = filter(text).matches(&swap_separators(topic));
        assert_eq!(found, matches, "{text} and {topic}");
        assert_eq!(filter(text).to_mqtt(), text);
    }
}

#[test]
fn a_malformed_filter_is_refused_with_its_cause() {
    for (text, error) in [
        ("", FilterError::Empty),
        ("a/#/b", FilterError::RestNotLast),
        ("a#", FilterError::WildcardInWord),
        ("a/b+", FilterError::WildcardInWord),
        (&"a".repeat(256), FilterError::TooLong),
    ] {
        assert_eq!(SubjectFilter::from_mqtt(text), Err(error), "{text}");
    }
    assert!(SubjectFilter::from_mqtt(&"/".repeat(255)).is_ok());
}

#[test]
fn a_filter_covers_another_exactly_if_it_matches_all_of_its_subjects() {
    let (filters, subjects) = (small_filters(), small_subjects());
    let chosen = |filter: &SubjectFilter| subjects.iter().map(|it| filter.matches(it)).collect();
    let chosen: Vec<Vec<bool>> = filters.iter().map(chosen).collect();
    for (wide, by_wide) in filters.iter().zip(&chosen) {
        for (narrow, by_narrow) in filters.iter().zip(&chosen) {
            let has_all = by_wide.iter().zip(by_narrow).all(|(a, b)| a >= b);
            assert_eq!(wide.covers(narrow), has_all, "{wide} and {narrow}");
        }
    }
}

#[test]
fn the_index_finds_what_matches_and_is_empty_after_all_removals() {
    let filters = small_filters();
    let mut index = FilterIndex::new();
    for filter in &filters {
        assert!(index.insert(filter, filter));
    }
    for subject in small_subjects() {
        let mut found = vec![];
        index.visit(&subject, |it| found.push(*it));
        let mut expected: Vec<_> = filters.iter().filter(|it| it.matches(&subject)).collect();
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "{subject}");
        assert!(found.iter().all(|it| subject.starts_with(&it.prefix())));
    }
    for filter in &filters {
        assert!(index.remove(filter, &filter));
        assert!(!index.remove(filter, &filter));
    }
    assert_eq!(index, FilterIndex::new());
}

#[test]
fn an_index_is_the_same_as_before_when_a_filter_has_come_and_gone() {
    let filters = ["a/b", "a/c", "a/d", "e"].map(|it| SubjectFilter::from_mqtt(it).unwrap());
    let mut index = FilterIndex::new();
    for filter in &filters {
        let before = index.clone();
        assert!(index.insert(filter, 0) && index.remove(filter, &0));
        assert_eq!(index, before);
        index.insert(filter, 0);
    }
}
