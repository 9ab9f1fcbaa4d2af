//! Objects of any type that a broker refers to: where they are, their selectors, and who may act
//! for them.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::api_server::checked;
use crate::pod::Metadata;
use crate::{ApiServer, Error};

/// The name of the core API group in references and selectors.
pub const CORE: &str = "core";
/// The verb that a broker needs in RBAC rules. It is SPIRE's, so that roles need no change.
const BROKER_VERB: &str = "impersonate-via-spire";
/// Objects in one response while a list is searched.
const PAGE_SIZE: usize = 250;

/// A type of objects, as the API server describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectType {
    group: String,
    version: String,
    plural: String,
    kind: String,
    /// Whether its objects are in namespaces.
    pub is_namespaced: bool,
}

#[derive(Deserialize)]
struct Resources {
    resources: Vec<Resource>,
}

#[derive(Deserialize)]
struct Resource {
    name: String,
    kind: String,
    namespaced: bool,
}

impl ObjectType {
    /// Finds a type in the most preferred version of its group that has it. `None` if the cluster
    /// has no such type.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn discover(
        api: &ApiServer,
        group: &str,
        plural: &str,
    ) -> Result<Option<Self>, Error> {
        let plural = checked(plural)?;
        let versions = match checked(group)? {
            CORE => json!({ "versions": [{ "version": "v1" }] }),
            _ => match api.get(&format!("/apis/{group}")).await {
                Err(error) if error.is_not_found() => return Ok(None),
                found => found?,
            },
        };
        let versions = versions["versions"].as_array().into_iter().flatten();
        for version in versions.filter_map(|version| version["version"].as_str()) {
            let Resources { resources } = api.get(&root(group, checked(version)?)).await?;
            if let Some(found) = resources.into_iter().find(|found| found.name == plural) {
                return Ok(Some(Self {
                    group: group.to_owned(),
                    version: version.to_owned(),
                    plural: found.name,
                    kind: found.kind,
                    is_namespaced: found.namespaced,
                }));
            }
        }
        Ok(None)
    }

    /// Reads the object with this name. `namespace` is empty for cluster-wide objects.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn by_name<T: DeserializeOwned>(
        &self,
        api: &ApiServer,
        namespace: &str,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let (root, plural) = (root(&self.group, &self.version), &self.plural);
        let path = match namespace {
            "" => format!("{root}/{plural}"),
            namespace => format!("{root}/namespaces/{}/{plural}", checked(namespace)?),
        };
        match api.get(&format!("{path}/{}", checked(name)?)).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => found.map(Some),
        }
    }

    /// Searches all objects of this type for a UID, page by page.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn by_uid<T: DeserializeOwned>(
        &self,
        api: &ApiServer,
        uid: &str,
    ) -> Result<Option<T>, Error> {
        let (root, plural) = (root(&self.group, &self.version), &self.plural);
        let mut next = String::new();
        loop {
            let path = format!("{root}/{plural}?limit={PAGE_SIZE}&continue={next}");
            let page: Value = api.get(&path).await?;
            let mut items = page["items"].as_array().into_iter().flatten();
            if let Some(found) = items.find(|item| item["metadata"]["uid"] == uid) {
                let found = T::deserialize(found).map(Some);
                return found.map_err(|error| Error::Response(error.to_string()));
            }
            // The token is base64url, which needs no escaping.
            match page["metadata"]["continue"].as_str() {
                Some(token) if !token.is_empty() && token != next => token.clone_into(&mut next),
                _ => return Ok(None),
            }
        }
    }

    /// Values of the selectors of type `k8s` for an object that is not a pod, as SPIRE's agent
    /// spells them.
    pub fn selectors(&self, object: &Metadata) -> BTreeSet<String> {
        let Self {
            group,
            version,
            plural,
            kind,
            ..
        } = self;
        let Metadata {
            name, namespace, ..
        } = object;
        let mut values = BTreeSet::from([
            format!("uid:{}", object.uid),
            format!("resource:{plural}.{group}"),
            format!("plural:{plural}"),
            format!("group:{group}"),
            format!("version:{version}"),
            format!("kind:{kind}"),
            format!("name:{name}"),
        ]);
        values.insert(match group.as_str() {
            CORE => format!("apiVersion:{version}"),
            group => format!("apiVersion:{group}/{version}"),
        });
        if namespace.is_empty() {
            values.insert(format!("key:{name}"));
        } else {
            values.insert(format!("namespace:{namespace}"));
            values.insert(format!("key:{namespace}/{name}"));
        }
        let labels = object.labels.iter();
        values.extend(labels.map(|(key, value)| format!("label:{key}:{value}")));
        for owner in &object.owner_references {
            let group = owner.api_version.split_once('/');
            let kind = format!("{}/{}", group.map_or(CORE, |(group, _)| group), owner.kind);
            let controller = (owner.controller == Some(true)).then_some("controller");
            for role in ["owner"].into_iter().chain(controller) {
                values.insert(format!("{role}-key:{kind}/{}", owner.name));
                values.insert(format!("{role}-uid:{kind}/{}", owner.uid));
            }
        }
        values
    }
}

/// Asks the API server whether the broker with this SPIFFE ID may act for an object.
///
/// # Errors
/// [`Error`].
pub async fn may_impersonate(
    api: &ApiServer,
    broker: &str,
    (group, plural): (&str, &str),
    (namespace, name): (&str, &str),
) -> Result<bool, Error> {
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SubjectAccessReview",
        "spec": {
            "user": broker,
            "resourceAttributes": {
                "group": if group == CORE { "" } else { group },
                "resource": plural,
                "namespace": namespace,
                "name": name,
                "verb": BROKER_VERB,
            },
        },
    });
    let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    let review: Value = api.post(path, &review).await?;
    Ok(review["status"]["allowed"] == true)
}

fn root(group: &str, version: &str) -> String {
    match group {
        CORE => format!("/api/{version}"),
        group => format!("/apis/{group}/{version}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_of_an_owned_object_are_those_of_spire() {
        let object = json!({
            "name": "web-1", "namespace": "shop", "uid": "u1", "labels": {"app": "web"},
            "ownerReferences": [
                {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "u2", "controller": true},
                {"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "u3"},
            ],
        });
        let replica_sets = ObjectType {
            group: "apps".into(),
            version: "v1".into(),
            plural: "replicasets".into(),
            kind: "ReplicaSet".into(),
            is_namespaced: true,
        };
        let found = replica_sets.selectors(&Metadata::deserialize(object).unwrap());
        let expected = "apiVersion:apps/v1 controller-key:apps/Deployment/web \
            controller-uid:apps/Deployment/u2 group:apps key:shop/web-1 kind:ReplicaSet label:app:web \
            name:web-1 namespace:shop owner-key:apps/Deployment/web owner-key:core/Node/n \
            owner-uid:apps/Deployment/u2 owner-uid:core/Node/u3 plural:replicasets \
            resource:replicasets.apps uid:u1 version:v1";
        assert_eq!(Vec::from_iter(found).join(" "), expected);
    }
}
