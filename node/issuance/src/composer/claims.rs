//! Converts the claims of tokens between JSON and the messages of plugins.

use chancery_plugin::sdk::server::credential_composer::JwtsvidAttributes;
use prost_types::value::Kind;
use prost_types::{ListValue, Struct};
use serde_json::{Map, Number, Value};

/// Integers up to this size are exact in a double.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

pub(super) fn to_attributes(claims: Map<String, Value>) -> JwtsvidAttributes {
    JwtsvidAttributes {
        claims: Some(to_struct(claims)),
    }
}

/// Reads a plugin's claims. Their depth is limited by the decoder of the message.
///
/// # Errors
/// What is invalid.
pub fn read(answer: &JwtsvidAttributes) -> Result<Map<String, Value>, String> {
    read_struct(answer.claims.as_ref().ok_or("the claims are missing")?)
}

fn to_struct(object: Map<String, Value>) -> Struct {
    let fields = object.into_iter();
    Struct {
        fields: fields.map(|(name, v)| (name, to_value(v))).collect(),
    }
}

fn to_value(value: Value) -> prost_types::Value {
    let kind = match value {
        Value::Null => Kind::NullValue(0),
        Value::Bool(value) => Kind::BoolValue(value),
        Value::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or_default()),
        Value::String(text) => Kind::StringValue(text),
        Value::Array(values) => Kind::ListValue(ListValue {
            values: values.into_iter().map(to_value).collect(),
        }),
        Value::Object(object) => Kind::StructValue(to_struct(object)),
    };
    prost_types::Value { kind: Some(kind) }
}

fn read_struct(object: &Struct) -> Result<Map<String, Value>, String> {
    let fields = object.fields.iter();
    fields
        .map(|(name, value)| Ok((name.clone(), read_value(value)?)))
        .collect()
}

fn read_value(value: &prost_types::Value) -> Result<Value, String> {
    Ok(match &value.kind {
        None | Some(Kind::NullValue(_)) => Value::Null,
        Some(Kind::BoolValue(value)) => Value::Bool(*value),
        // Messages have only doubles, but verifiers expect times to be integers.
        Some(Kind::NumberValue(number)) if number.fract() == 0.0 && number.abs() <= EXACT_MAX => {
            Value::from(*number as i64)
        }
        Some(Kind::NumberValue(number)) => Number::from_f64(*number)
            .ok_or("a claim is not a finite number")?
            .into(),
        Some(Kind::StringValue(text)) => Value::String(text.clone()),
        Some(Kind::ListValue(list)) => {
            let values = list.values.iter().map(read_value);
            Value::Array(values.collect::<Result<_, _>>()?)
        }
        Some(Kind::StructValue(object)) => Value::Object(read_struct(object)?),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            (-(1i64 << 53)..1 << 53).prop_map(Value::from),
            any::<i32>().prop_map(|whole| Value::from(f64::from(whole) + 0.5)),
            any::<String>().prop_map(Value::from),
        ];
        leaf.prop_recursive(3, 16, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::vec((".*", inner), 0..4).prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn read_unchanged_attributes_returns_same_claims(value in json()) {
            let claims = Map::from_iter([("claim".to_owned(), value)]);
            prop_assert_eq!(read(&to_attributes(claims.clone())), Ok(claims));
        }
    }

    #[test]
    fn read_value_infinite_number_is_refused() {
        for number in [f64::NAN, f64::INFINITY] {
            assert!(read_value(&number.into()).is_err());
        }
    }
}
