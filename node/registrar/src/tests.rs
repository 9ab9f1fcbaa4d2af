//! Tests of the model: objects in, entries and statuses out.

use std::collections::BTreeMap;

use chancery_identity::id::TrustDomain;
use chancery_raft_store::Directory;
use chancery_raft_store::model::Entry;
use kube::api::DynamicObject;
use kube::runtime::watcher::Event;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::entry::is_owned;
use crate::model::Model;
use crate::objects::{Key, Kind};
use crate::run::Listings;
use crate::{Settings, status};

type Object = (Kind, DynamicObject);

fn object(kind: Kind, name: &str, labels: Value, mut rest: Value) -> Object {
    let namespace = matches!(kind, Kind::Pod | Kind::EndpointSlice).then_some("shop");
    rest["metadata"] = json!({"name": name, "namespace": namespace, "uid": format!("uid-{name}"), "labels": labels});
    (kind, serde_json::from_value(rest).unwrap())
}

fn pod(name: &str, app: &str) -> Object {
    object(
        Kind::Pod,
        name,
        json!({"app": app}),
        json!({"spec": {"nodeName": "n", "serviceAccountName": "sa"}}),
    )
}

fn rule(name: &str, path: &str, mut spec: Value) -> Object {
    spec["spiffeIDTemplate"] = format!("spiffe://{{{{ .TrustDomain }}}}{path}").into();
    object(
        Kind::ClusterSpiffeId,
        name,
        json!({}),
        json!({"spec": spec}),
    )
}

fn slice(name: &str, service: &str, pod: &str) -> Object {
    let endpoints =
        json!({"endpoints": [{"targetRef": {"name": pod, "uid": format!("uid-{pod}")}}]});
    object(
        Kind::EndpointSlice,
        name,
        json!({"kubernetes.io/service-name": service}),
        endpoints,
    )
}

/// A model with the node `n`, the namespace `shop` and `objects`.
fn model(mut settings: Value, objects: &[Object]) -> Model {
    settings["name"] = "demo".into();
    let domain = TrustDomain::parse("example.org").unwrap();
    let mut model =
        Model::new(Settings::new(serde_json::from_value(settings).unwrap(), &domain).unwrap());
    let base = [(Kind::Node, "n"), (Kind::Namespace, "shop")]
        .map(|(kind, name)| object(kind, name, json!({}), json!({})));
    base.iter()
        .chain(objects)
        .for_each(|object| set(&mut model, object, true));
    model.render(usize::MAX, &Directory::default());
    model
}

fn set(model: &mut Model, (kind, object): &Object, exists: bool) {
    model.set(*kind, &Key::of(object), exists.then_some(object));
}

fn entries(model: &Model) -> Vec<Entry> {
    let mut all: Vec<_> = model
        .declared_ids()
        .map(|id| model.declared(id).unwrap().entry.clone())
        .collect();
    all.sort_by(|a, b| a.spiffe_path.cmp(&b.spiffe_path));
    all
}

fn paths(model: &Model) -> Vec<String> {
    entries(model)
        .into_iter()
        .map(|entry| entry.spiffe_path.to_string())
        .collect()
}

fn statuses(model: &Model) -> Value {
    let all = status::compute(model, &BTreeMap::new(), |_| true).into_iter();
    all.map(|(origin, status)| (origin.name.clone(), status))
        .collect()
}

/// Writes the changed entries to `directory`, with positions as `apply` gives them. Returns the paths of the
/// declared entries in the order in which a pod receives them.
fn write(model: &mut Model, directory: &mut Directory) -> Vec<String> {
    model.render(usize::MAX, directory);
    while let Some(id) = model.next_changed_entry() {
        if let (Some(declared), None) = (model.declared(&id), directory.entry(&id)) {
            let sequence = directory.entry_count() as u64 + 1;
            let entry = Entry {
                sequence,
                position: declared.entry.position.or(Some(sequence.into())),
                ..declared.entry.clone()
            };
            let key = chancery_raft_store::view::Table::Entries.key(id.as_bytes());
            let row = prost::Message::encode_to_vec(&entry);
            directory.absorb_row(&key, Some(&row)).unwrap();
        }
    }
    let mut all = entries(model);
    all.sort_by_key(|entry| directory.entry(&entry.id).unwrap().position());
    all.iter()
        .map(|entry| entry.spiffe_path.to_string())
        .collect()
}

#[test]
fn entries_of_a_pod_keep_the_order_of_their_rules() {
    let created = |name: &str, path: &str, second: u8| {
        let mut rule = rule(name, path, json!({}));
        let time = json!(format!("2026-01-01T00:00:0{second}Z"));
        rule.1.metadata.creation_timestamp = serde_json::from_value(time).unwrap();
        rule
    };
    let objects = [
        pod("p", "web"),
        created("z", "/1", 1),
        created("b", "/2", 2),
        created("c", "/3", 2),
        created("a", "/4", 3),
    ];
    let mut model = model(json!({}), &objects);
    let mut directory = Directory::default();
    assert_eq!(write(&mut model, &mut directory), ["/1", "/2", "/3", "/4"]);
    set(&mut model, &created("z", "/edited", 1), true);
    assert_eq!(
        write(&mut model, &mut directory),
        ["/edited", "/2", "/3", "/4"]
    );
}

#[test]
fn rule_with_all_fields_renders_them() {
    let spec = json!({
        "ttl": "1h30m0s", "jwtTtl": "5m", "hint": "h", "admin": true, "downstream": true,
        "federatesWith": ["spiffe://b.test"], "autoPopulateDNSNames": true,
        "dnsNameTemplates": ["{{ .PodMeta.Name }}.{{ .ClusterDomain }}", "front"],
        "workloadSelectorTemplates": ["k8s:sa:{{ .PodSpec.ServiceAccountName }}"],
    });
    let objects = [
        pod("p", "web"),
        rule("r", "/{{ .PodMeta.Namespace }}", spec),
        slice("a", "front", "p"),
        slice("b", "bank.example", "p"),
        slice("c", "db", "q"),
    ];
    let [entry] = &entries(&model(json!({}), &objects))[..] else {
        panic!("not one entry")
    };
    assert_eq!(
        (&*entry.spiffe_path, entry.parent_path.as_str()),
        ("/shop", "/spire/agent/k8s_psat/demo/uid-n")
    );
    assert!(
        entry
            .selectors
            .iter()
            .map(|s| &s.value)
            .eq(["pod-uid:uid-p", "sa:sa"])
    );
    assert_eq!(
        *entry.dns_names,
        [
            "p.cluster.local",
            "front",
            "front.shop",
            "front.shop.svc",
            "front.shop.svc.cluster.local"
        ]
    );
    assert_eq!(
        (entry.x509_svid_ttl, entry.jwt_svid_ttl, entry.hint.as_str()),
        (5_400, 300, "h")
    );
    assert!(entry.admin && entry.downstream && *entry.federates_with == ["b.test"]);
    // Stored entries have this ID, so it must not change between releases.
    assert_eq!(entry.id, "k8s.demo.7ba316b29e2f794430a38123bdf21ab8");
    assert!(
        is_owned("demo", &entry.id)
            && !is_owned("dem", &entry.id)
            && !is_owned("demo", "k8s.demo.mine")
    );
}

#[test]
fn fallback_applies_only_without_another_entry() {
    let selector = json!({"podSelector": {"matchExpressions": [{"key": "app", "operator": "In", "values": ["web"]}]}});
    let objects = [
        pod("p", "web"),
        pod("q", "db"),
        rule("a", "/default/{{.PodMeta.Name}}", json!({"fallback": true})),
        rule("b", "/web", selector),
    ];
    assert_eq!(paths(&model(json!({}), &objects)), ["/default/q", "/web"]);
}

#[test]
fn class_and_ignored_namespaces_limit_the_rules() {
    let objects = [
        pod("p", "web"),
        rule("a", "/none", json!({})),
        rule("b", "/x", json!({"className": "x"})),
    ];
    for (settings, expected) in [
        (json!({}), &["/none"][..]),
        (json!({"class_name": "x"}), &["/x"]),
        (
            json!({"class_name": "x", "watch_classless": true}),
            &["/none", "/x"],
        ),
        (json!({"ignore_namespaces": ["sh.*"]}), &[]),
        (json!({"ignore_namespaces": ["^sho$"]}), &["/none"]),
    ] {
        assert_eq!(paths(&model(settings, &objects)), expected);
    }
}

#[test]
fn status_reports_masked_and_invalid_resources() {
    let same = json!({"spec": {
        "spiffeID": "spiffe://example.org/web", "parentID": "spiffe://example.org/spire/agent/k8s_psat/demo/uid-n",
        "selectors": ["k8s:pod-uid:uid-p"],
    }});
    let model = model(
        json!({}),
        &[
            pod("p", "web"),
            rule("b", "/web", json!({"hint": "second"})),
            rule("a", "/web", json!({"hint": "first"})),
            rule("c", "/spire/server", json!({})),
            rule("d", ".other/web", json!({})),
            rule("e", "/{{ .Pod }}", json!({})),
            object(Kind::ClusterStaticEntry, "f", json!({}), same),
            object(
                Kind::ClusterFederatedTrustDomain,
                "g",
                json!({}),
                json!({"spec": {"trustDomain": "example.org"}}),
            ),
        ],
    );
    assert!(
        entries(&model)
            .iter()
            .map(|entry| &*entry.hint)
            .eq(["first"])
    );
    let all = statuses(&model);
    for (name, count) in [
        ("a", "entriesToSet"),
        ("b", "entriesMasked"),
        ("c", "podEntryRenderFailures"),
        ("d", "podEntryRenderFailures"),
    ] {
        assert_eq!(all[name]["stats"][count], 1, "{all}");
    }
    assert_eq!(
        all["e"]["error"],
        "spiffeIDTemplate: field .Pod is not supported"
    );
    assert_eq!(
        ["rendered", "masked", "set", "error"].map(|field| all["f"][field].clone()),
        [json!(true), json!(true), json!(false), Value::Null]
    );
    assert_eq!(
        all["g"]["error"],
        "trustDomain: is the server's own trust domain"
    );
}

/// Applies a change as the loop does.
fn edit(model: &mut Model, object: &Object) {
    set(model, object, true);
    model.render(usize::MAX, &Directory::default());
    model.accept_rules();
}

/// `object` as a new leader lists it: with the status that `model` wrote, after `edits` more edits.
fn with_status(model: &Model, (kind, object): &Object, edits: i64) -> Object {
    let mut object = object.clone();
    object.data["status"] = statuses(model)[Key::of(&object).name].clone();
    object.metadata.generation = Some(edits);
    (*kind, object)
}

#[test]
fn rule_with_typo_keeps_last_valid_spec_also_for_new_pods_and_leaders() {
    let fallback = rule("f", "/default", json!({"fallback": true}));
    let path = "/{{.PodMeta.Name}}";
    for typo in [
        rule("r", "/{{.PodMeta.Name}", json!({})),
        rule("r", "/{{.PodMeta.Name}}/", json!({})),
        rule("r", "/{{index .PodMeta.Labels `ap`}}", json!({})),
        rule("r", path, json!({"dnsNameTemplates": ["a..b"]})),
        rule("r", path, json!({"ttl": "1x"})),
    ] {
        let objects = [pod("p", "a"), fallback.clone(), rule("r", path, json!({}))];
        let mut leader = model(json!({}), &objects);
        let unseen = with_status(&leader, &typo, 1);
        edit(&mut leader, &typo);
        edit(&mut leader, &pod("q", "a"));
        assert_eq!(paths(&leader), ["/p", "/q"], "{typo:?}");
        let error = statuses(&leader)["r"]["error"].to_string();
        assert!(error.contains("last valid spec still applies"), "{error}");

        for listed in [with_status(&leader, &typo, 0), unseen] {
            let objects = [listed, fallback.clone(), pod("p", "a"), pod("q", "a")];
            assert_eq!(entries(&model(json!({}), &objects)), entries(&leader));
        }
        edit(&mut leader, &rule("r", "/new/{{.PodMeta.Name}}", json!({})));
        assert_eq!(paths(&leader), ["/new/p", "/new/q"]);
        assert_eq!(statuses(&leader)["r"]["error"], Value::Null);
    }
}

#[test]
fn rule_without_usable_last_valid_spec_declares_nothing() {
    let valid = [pod("p", "a"), rule("r", "/web", json!({"admin": true}))];
    let typo = rule("r", "/{{", json!({}));
    let mut leader = model(json!({}), &valid);
    // The registrar did not see the spec between the two edits.
    let listed = [pod("p", "a"), with_status(&leader, &typo, 2)];
    assert_eq!(entries(&model(json!({}), &listed)), []);

    let mut same_name = typo;
    same_name.1.metadata.uid = Some("another".into());
    edit(&mut leader, &same_name);
    assert_eq!(entries(&leader), []);
}

#[test]
fn rule_that_fails_for_one_pod_applies_to_the_others_and_is_accepted_without_that_pod() {
    let objects = [pod("p", "a"), pod("q", ""), rule("r", "/old", json!({}))];
    let mut model = model(json!({}), &objects);
    let by_label = rule("r", "/{{index .PodMeta.Labels `app`}}", json!({}));
    edit(&mut model, &by_label);
    assert_eq!(paths(&model), ["/a", "/old"]);
    edit(&mut model, &pod("q", "b"));
    edit(&mut model, &pod("later", ""));
    assert_eq!(paths(&model), ["/a", "/b"]);
}

#[test]
fn rule_with_typo_does_not_restore_rights_that_an_edit_removed() {
    let first = rule("r", "/old", json!({"admin": true}));
    let mut leader = model(json!({}), &[pod("p", "a"), pod("q", ""), first]);
    let by_label = rule("r", "/{{index .PodMeta.Labels `app`}}", json!({}));
    edit(&mut leader, &by_label);
    let before = entries(&leader);
    assert!(before.iter().all(|entry| !entry.admin), "{before:?}");

    let typo = rule("r", "/{{", json!({}));
    // The leader may fail before it sees the typo.
    let unseen = with_status(&leader, &typo, 1);
    edit(&mut leader, &typo);

    assert_eq!(entries(&leader), before);
    for rule in [unseen, with_status(&leader, &typo, 0)] {
        let listed = [pod("p", "a"), pod("q", ""), rule];
        assert_eq!(entries(&model(json!({}), &listed)), before);
    }
}

#[test]
fn invalid_edit_drops_admin_and_downstream() {
    let valid = rule("r", "/web", json!({"admin": true, "downstream": true}));
    let mut leader = model(json!({}), &[pod("p", "a"), valid.clone()]);
    let rights =
        |model: &Model| Vec::from_iter(entries(model).iter().map(|e| [e.admin, e.downstream]));
    edit(&mut leader, &rule("r", "/{{", json!({})));
    assert_eq!(rights(&leader), [[false, false]]);
    edit(&mut leader, &valid);
    assert_eq!(rights(&leader), [[true, true]]);
}

#[test]
fn spec_is_exempt_only_while_it_is_the_one_that_an_older_release_applied() {
    let is_exempt = |model: &Model| {
        let id = model.declared_ids().next().unwrap();
        model.declared(id).unwrap().is_exempt
    };
    let next_leader =
        |leader: &Model, rule| model(json!({}), &[pod("p", "a"), with_status(leader, rule, 0)]);
    let new = rule("r", "/web", json!({}));
    let leader = model(json!({}), &[pod("p", "a"), new.clone()]);
    assert!(!is_exempt(&leader) && !is_exempt(&next_leader(&leader, &new)));

    let mut old = new.clone();
    old.1.data["status"] =
        json!({"observedGeneration": 0, "lastValidSpec": new.1.data["spec"].to_string()});
    let mut leader = model(json!({}), &[pod("p", "a"), old]);
    assert!(is_exempt(&leader) && is_exempt(&next_leader(&leader, &new)));
    let edited = rule("r", "/web", json!({"ttl": "1h"}));
    edit(&mut leader, &edited);
    assert!(!is_exempt(&leader) && !is_exempt(&next_leader(&leader, &edited)));
}

#[test]
fn rule_with_a_new_class_applies_by_its_label_or_until_it_is_dropped() {
    let of_class = |class: &str| rule("r", "/{{.PodMeta.Name}}", json!({"className": class}));
    let settings = || json!({"class_name": "old", "owner_label": "release"});
    let labelled = |class: &str, owner: &str| {
        let mut rule = of_class(class);
        rule.1.metadata.labels = Some([("chancery/registrar".into(), owner.into())].into());
        paths(&model(settings(), &[pod("p", "a"), rule])).len()
    };
    assert_eq!(labelled("new", "release"), 1);
    assert_eq!(labelled("new", "another"), 0);
    assert_eq!(labelled("removed-from-values", "release"), 0);

    let mut leader = model(settings(), &[pod("p", "a"), of_class("old")]);
    edit(&mut leader, &of_class("new"));
    edit(&mut leader, &pod("q", "a"));
    assert_eq!(paths(&leader), ["/p", "/q"]);
    assert_eq!(statuses(&leader), json!({}));
    leader.drop_leaving();
    edit(&mut leader, &of_class("new"));
    assert_eq!(entries(&leader), []);
}

#[test]
fn rule_after_any_four_edits_gives_a_new_leader_the_same_entries() {
    let specs = [
        rule("r", "/admin", json!({"admin": true})),
        rule("r", "/plain", json!({})),
        rule("r", "/{{index .PodMeta.Labels `app`}}", json!({})),
        rule("r", "/{{index .PodMeta.Labels `ap`}}", json!({})),
        rule("r", "/{{", json!({})),
    ];
    for number in 0..specs.len().pow(4) {
        let edits = [0, 1, 2, 3].map(|digit| number / specs.len().pow(digit) % specs.len());
        let mut leader = model(json!({}), &[pod("p", "a"), pod("q", ""), specs[0].clone()]);
        for spec in edits.map(|index| &specs[index]) {
            let unseen = with_status(&leader, spec, 1);
            edit(&mut leader, spec);
            for rule in [unseen, with_status(&leader, spec, 0)] {
                let next = model(json!({}), &[pod("p", "a"), pod("q", ""), rule]);
                assert_eq!(entries(&next), entries(&leader), "{edits:?}");
            }
        }
    }
}

#[test]
fn static_entry_and_partner_with_typo_keep_last_valid_spec() {
    let objects = |scheme: &str| {
        let entry = json!({"spec": {
            "spiffeID": format!("{scheme}spiffe://example.org/vm"),
            "parentID": "spiffe://example.org/host", "selectors": ["unix:uid:1"],
        }});
        let partner = json!({"spec": {
            "trustDomain": "b.test", "bundleEndpointURL": format!("{scheme}https://b.test/"),
            "bundleEndpointProfile": {"type": "https_web"},
        }});
        [
            object(Kind::ClusterStaticEntry, "e", json!({}), entry),
            object(Kind::ClusterFederatedTrustDomain, "b", json!({}), partner),
        ]
    };
    let mut leader = model(json!({}), &objects(""));
    for typo in &objects("x") {
        edit(&mut leader, typo);
    }
    let listed = objects("x").map(|typo| with_status(&leader, &typo, 0));
    for model in [model(json!({}), &listed), leader] {
        assert_eq!(paths(&model), ["/vm"]);
        assert_eq!(model.applied_partners().len(), 1);
        let all = statuses(&model);
        assert!(all["e"]["error"].is_string() && all["b"]["error"].is_string());
    }
}

#[test]
fn set_among_30_000_pods_renders_only_the_changed_pod() {
    let all = rule("r", "/web", json!({}));
    let pods = (0..30_000).map(|n| pod(&format!("p{n}"), "web"));
    let mut model = model(json!({}), &pods.chain([all.clone()]).collect::<Vec<_>>());
    assert_eq!(std::mem::take(&mut model.changed_entries).len(), 30_000);
    for mut unchanged in [
        all,
        pod("p1", "web"),
        object(Kind::Node, "n", json!({}), json!({})),
    ] {
        unchanged.1.data["status"] = json!({"phase": "Running"});
        unchanged.1.metadata.resource_version = Some("2".into());
        set(&mut model, &unchanged, true);
    }
    set(&mut model, &pod("new", "web"), true);
    assert_eq!(model.changed_pods.len(), 1);
    model.render(usize::MAX, &Directory::default());
    assert_eq!(model.changed_entries.len(), 1);
}

#[test]
fn listing_removes_missing_objects_only_when_it_is_complete() {
    let mut model = model(
        json!({}),
        &[
            pod("p", "a"),
            pod("q", "a"),
            rule("r", "/{{.PodMeta.Name}}", json!({})),
        ],
    );
    let mut listings = Listings::new();
    for kind in Kind::ALL {
        assert!(!listings.are_complete());
        listings.apply(&mut model, kind, Event::InitDone);
    }
    let mut apply = |event| {
        listings.apply(&mut model, Kind::Pod, event);
        model.render(usize::MAX, &Directory::default());
        (listings.are_complete(), paths(&model).join(""))
    };
    assert_eq!(apply(Event::Init), (false, "/p/q".into()));
    assert_eq!(
        apply(Event::InitApply(pod("q", "a").1)),
        (false, "/p/q".into())
    );
    assert_eq!(apply(Event::InitDone), (true, "/q".into()));
}

fn any_object() -> impl Strategy<Value = Object> {
    (0..7, "[ab]", "[ab]", any::<[bool; 2]>()).prop_map(|(kind, name, value, [fallback, by_namespace])| match kind {
        0 => object(Kind::Namespace, "shop", json!({"app": value}), json!({})),
        1 => object(Kind::Node, "n", json!({"zone": value}), json!({})),
        2 => slice(&name, if fallback { "x" } else { "y" }, &value),
        3 | 4 => pod(&name, &value),
        _ => {
            let selector = if by_namespace { "namespaceSelector" } else { "podSelector" };
            let spec = json!({selector: {"matchLabels": {"app": value}}, "fallback": fallback, "hint": name, "autoPopulateDNSNames": true});
            rule(&name, "/z{{ index .NodeMeta.Labels `zone` }}", spec)
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn changes_in_any_order_give_the_entries_of_a_new_model(
        changes in prop::collection::vec((any_object(), prop::bool::weighted(0.85)), 0..30),
    ) {
        let (mut stepwise, mut at_once) = (model(json!({}), &[]), model(json!({}), &[]));
        let mut written = BTreeMap::new();
        for (object, exists) in &changes {
            set(&mut at_once, object, *exists);
            set(&mut stepwise, object, *exists);
            stepwise.render(usize::MAX, &Directory::default());
            stepwise.accept_rules();
            for id in std::mem::take(&mut stepwise.changed_entries) {
                written.insert(id.clone(), stepwise.declared(&id).map(|declared| declared.entry.clone()));
            }
        }
        at_once.render(usize::MAX, &Directory::default());
        for model in [&mut stepwise, &mut at_once] {
            model.accept_rules();
        }
        prop_assert_eq!(written.into_values().flatten().collect::<Vec<_>>(), entries(&at_once));
        prop_assert_eq!(statuses(&stepwise), statuses(&at_once));
    }
}
