//! Checks of the catalogue, and of the alerts that name its conditions.

use std::collections::BTreeSet;

use crate::catalogue::{of_agent, of_server};

#[test]
fn alerts_name_only_conditions_of_servers() {
    let rules = std::fs::read_to_string("../../deploy/helm/chancery/files/alerts.yaml").unwrap();
    let named = ["name=~\"", "name!~\""]
        .into_iter()
        .flat_map(|matcher| rules.split(matcher).skip(1))
        .filter_map(|rest| rest.split('"').next())
        .flat_map(|names| names.split('|'));
    let named = BTreeSet::from_iter(named);
    assert!(named.contains("quorum_lost"), "{named:?}");
    for name in named {
        assert!(of_server().any(|kind| kind.name == name), "{name}");
    }
}

#[test]
fn kinds_have_unique_names_and_whole_sentences() {
    for kinds in [Vec::from_iter(of_server()), Vec::from_iter(of_agent())] {
        let mut names = BTreeSet::new();
        for kind in kinds {
            let name = kind.name;
            assert!(names.insert(name), "{name} is declared twice");
            let is_snake_case = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
            assert!(name.bytes().all(is_snake_case), "{name}");
            for text in [kind.meaning, kind.remedy] {
                assert!(text.ends_with('.') && !text.contains('|'), "{name}: {text}");
            }
        }
    }
}

#[test]
fn runbooks_name_existing_headings() {
    for kind in of_server().chain(of_agent()) {
        let (page, anchor) = kind.runbook.split_once('#').unwrap_or((kind.runbook, ""));
        let text = std::fs::read_to_string(format!("../../docs/{page}")).expect(kind.runbook);
        let headings = text.lines().filter(|line| line.starts_with('#'));
        let mut anchors = headings.map(|heading| {
            let words = heading.trim_start_matches(['#', ' ']).to_lowercase();
            let words = words.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
            words.replace(' ', "-")
        });
        let exists = anchor.is_empty() || anchors.any(|found| found == anchor);
        assert!(exists, "{}: {}", kind.name, kind.runbook);
    }
}
