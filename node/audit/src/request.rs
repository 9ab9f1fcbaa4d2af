//! The request of a call as JSON, for events about it.

use std::sync::LazyLock;

use chancery_audit_log::fingerprint;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage as _, Value as Field};
use serde_json::{Map, Value};

use crate::redact;

/// Fields that are never in an event: join tokens, and the credentials of a swarm's agents and
/// their users.
const SECRETS: [&str; 5] = ["token", "access_token", "proof", "parent", "subject_token"];

static DESCRIPTORS: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(chancery_api::FILE_DESCRIPTOR_SET).ok());

/// Decodes `bytes` as the request of some methods, for the fuzz target.
pub fn read_as_every_request(bytes: &[u8]) {
    let (selector, message) = bytes.split_first().unwrap_or((&0, &[]));
    let methods = chancery_api::METHODS;
    let _ = decode(methods[usize::from(*selector) % methods.len()], message);
}

/// The request of `/package.Service/Method`, without secrets. `None` if it is malformed.
pub(crate) fn decode(method: &str, message: &[u8]) -> Option<Value> {
    let (service, method) = method.strip_prefix('/')?.split_once('/')?;
    let service = DESCRIPTORS.as_ref()?.get_service_by_name(service)?;
    let method = service.methods().find(|known| known.name() == method)?;
    let mut value = of_message(&DynamicMessage::decode(method.input(), message).ok()?);
    redact::value(&mut value);
    Some(value)
}

/// The items of a batch request: its first field.
pub(crate) fn items(method: &str, request: &Value) -> Option<Vec<Value>> {
    let (service, method) = method.strip_prefix('/')?.split_once('/')?;
    let service = DESCRIPTORS.as_ref()?.get_service_by_name(service)?;
    let input = service
        .methods()
        .find(|known| known.name() == method)?
        .input();
    request.get(input.get_field(1)?.name())?.as_array().cloned()
}

fn of_message(message: &DynamicMessage) -> Value {
    let mut fields = Map::new();
    for (field, value) in message.fields() {
        if !SECRETS.contains(&field.name()) {
            fields.insert(field.name().to_owned(), of_field(value, &field.kind()));
        }
    }
    if message.descriptor().full_name() != "spire.api.types.SPIFFEID" {
        return fields.into();
    }
    // As one string, so that a search for the ID finds it.
    let part = |name| fields.get(name).and_then(Value::as_str).unwrap_or_default();
    format!("spiffe://{}{}", part("trust_domain"), part("path")).into()
}

fn of_field(value: &Field, kind: &prost_reflect::Kind) -> Value {
    match value {
        Field::Bool(value) => (*value).into(),
        Field::I32(value) => (*value).into(),
        Field::I64(value) => (*value).into(),
        Field::U32(value) => (*value).into(),
        Field::U64(value) => (*value).into(),
        Field::F32(value) => (*value).into(),
        Field::F64(value) => (*value).into(),
        Field::String(text) => text.as_str().into(),
        // An administrator may have sent a private key in place of a certificate.
        Field::Bytes(bytes) => format!(
            "[{} bytes; fingerprint {}]",
            bytes.len(),
            fingerprint(bytes)
        )
        .into(),
        Field::EnumNumber(number) => {
            let named = kind.as_enum().and_then(|values| values.get_value(*number));
            named.map_or((*number).into(), |value| value.name().into())
        }
        Field::Message(message) => of_message(message),
        Field::List(items) => items.iter().map(|item| of_field(item, kind)).collect(),
        Field::Map(items) => format!("[{} items]", items.len()).into(),
    }
}

#[cfg(test)]
mod tests {
    use chancery_api::spire::api::server::agent::v1::CreateJoinTokenRequest;
    use chancery_api::spire::api::types::Spiffeid;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use prost::Message as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn decode_join_token_request_has_no_token() {
        let request = CreateJoinTokenRequest {
            ttl: 60,
            token: "secret".into(),
            agent_id: Some(Spiffeid {
                trust_domain: "a.org".into(),
                path: "/node".into(),
            }),
        };
        let method = "/spire.api.server.agent.v1.Agent/CreateJoinToken";
        let expected = json!({"ttl": 60, "agent_id": "spiffe://a.org/node"});
        assert_eq!(decode(method, &request.encode_to_vec()), Some(expected));
        assert_eq!(decode(method, b"\xff"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn decode_any_bytes_returns_an_object_or_nothing(bytes in prop::collection::vec(0u8..24, 0..12)) {
            let method = "/spire.api.server.entry.v1.Entry/BatchCreateEntry";
            prop_assert!(decode(method, &bytes).is_none_or(|request| request.is_object()));
        }
    }
}
