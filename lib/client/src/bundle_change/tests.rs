#![allow(clippy::unwrap_used)]

use super::*;

/// A bundle with one JWT key for each letter; upper case is tainted.
fn bundle(name: &str, keys: &str) -> types::Bundle {
    let key = |letter: char| types::JwtKey {
        key_id: letter.to_ascii_lowercase().to_string(),
        tainted: letter.is_uppercase(),
        ..types::JwtKey::default()
    };
    types::Bundle {
        trust_domain: name.into(),
        jwt_authorities: keys.chars().map(key).collect(),
        ..types::Bundle::default()
    }
}

fn version(keys: &str) -> BundleVersion {
    BundleVersion::new(bundle("a.test", keys))
}

#[test]
fn with_change_of_any_two_short_lists_gives_the_new_list() {
    let mut lists = vec![String::new()];
    for length in 0..4 {
        let shorter = lists.iter().filter(|list| list.len() == length);
        let longer = shorter.flat_map(|list| ['a', 'A', 'b'].map(|key| format!("{list}{key}")));
        lists.extend(longer.collect::<Vec<_>>());
    }
    let versions: Vec<_> = lists.iter().map(|keys| version(keys)).collect();
    for old in &versions {
        for new in &versions {
            let changed = old.clone().with_change(new.change_since(old));
            assert_eq!(changed.unwrap().message, new.message, "from {old:?}");
        }
    }
}

#[test]
fn change_since_has_only_new_and_tainted_keys() {
    let change = version("aCdef").change_since(&version("abcde"));
    assert_eq!(change.added, Some(bundle("a.test", "Cf")));
    let list = change.jwt_authorities.unwrap();
    assert_eq!((list.removed, list.inserted), (vec![1, 2], vec![1, 4]));
}

#[test]
fn with_change_for_another_bundle_or_with_wrong_positions_is_refused() {
    let change = version("abc").change_since(&version("ab"));
    for other in ["", "a", "aB", "ba", "abd"] {
        assert!(version(other).with_change(change.clone()).is_none());
    }
    for (removed, inserted) in [
        (vec![2], vec![2]),
        (vec![1, 0], vec![2]),
        (vec![], vec![]),
        (vec![], vec![u32::MAX]),
    ] {
        let wrong = BundleChange {
            jwt_authorities: Some(ListChange { removed, inserted }),
            ..change.clone()
        };
        assert!(version("ab").with_change(wrong).is_none());
    }
}

#[test]
fn send_on_a_new_stream_repeats_only_bundles_that_changed_meanwhile() {
    let mut client = ReceivedBundles::default();
    // Returns how many bundles were sent whole.
    let exchange = |server: &mut SentBundles, client: &mut ReceivedBundles, keys: [&str; 2]| {
        let all = vec![bundle("a.test", keys[0]), bundle("b.test", keys[1])];
        let mut bundles = all.clone();
        let changes = server.send(&mut bundles);
        let whole = bundles.len();
        client.receive(&mut bundles, changes).unwrap();
        bundles.sort_by(|a, b| a.trust_domain.cmp(&b.trust_domain));
        assert_eq!(bundles, all);
        whole
    };
    let mut server = SentBundles::new(client.held());
    assert_eq!(exchange(&mut server, &mut client, ["a", "b"]), 2);
    assert_eq!(exchange(&mut server, &mut client, ["ac", "b"]), 0);
    let mut server = SentBundles::new(client.held());
    assert_eq!(exchange(&mut server, &mut client, ["ac", "bd"]), 1);
}

#[test]
fn receive_change_that_does_not_fit_discards_all_bundles() {
    let mut client = ReceivedBundles::default();
    let mut first = vec![bundle("a.test", "a"), bundle("b.test", "b")];
    client.receive(&mut first, Vec::new()).unwrap();
    let change = version("bc").change_since(&version("b"));
    let error = client.receive(&mut Vec::new(), vec![change]).unwrap_err();
    assert!(error.contains("a.test"), "{error}");
    assert!(client.held().digests.is_empty());
}
