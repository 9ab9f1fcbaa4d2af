//! The protobuf encoding of an [`Entry`]. prost cannot derive it for [`Text`] and [`Shared`], but the
//! bytes are the same as with strings and vectors.

use prost::bytes::{Buf, BufMut};
use prost::encoding::{self, DecodeContext, WireType, bool, int32, int64, string, uint64};
use prost::{DecodeError, Message};

use super::{Entry, Position};
use crate::model::text::{INLINE_MAX, Text};

/// Implements [`Message`]. Each field has its number, and the module that encodes it.
macro_rules! fields {
    ($($tag:literal $field:ident: $codec:ident,)*) => {
        impl Message for Entry {
            fn encode_raw(&self, buf: &mut impl BufMut) {
                // This does not compile if the list lacks a field.
                let Self { $($field),* } = self;
                $(if is_set($field) {
                    $codec::encode($tag, $field, buf);
                })*
            }

            fn merge_field(
                &mut self,
                tag: u32,
                wire_type: WireType,
                buf: &mut impl Buf,
                ctx: DecodeContext,
            ) -> Result<(), DecodeError> {
                match tag {
                    $($tag => $codec::merge(wire_type, &mut self.$field, buf, ctx).map_err(|mut error| {
                        error.push("Entry", stringify!($field));
                        error
                    }),)*
                    _ => encoding::skip_field(wire_type, tag, buf, ctx),
                }
            }

            fn encoded_len(&self) -> usize {
                let mut length = 0;
                $(if is_set(&self.$field) {
                    length += $codec::encoded_len($tag, &self.$field);
                })*
                length
            }

            fn clear(&mut self) {
                *self = Self::default();
            }
        }
    };
}

fields! {
    1 id: text,
    2 sequence: uint64,
    3 spiffe_path: text,
    4 parent_path: string,
    5 selectors: messages,
    6 x509_svid_ttl: int32,
    7 jwt_svid_ttl: int32,
    8 federates_with: strings,
    9 admin: bool,
    10 downstream: bool,
    11 expires_at: int64,
    12 dns_names: strings,
    13 revision_number: int64,
    14 store_svid: bool,
    15 hint: string,
    16 created_at: int64,
    17 disable_x509_svid_prefetch: bool,
    18 jwt_svid_include_jti: bool,
    19 wit_svid_ttl: int32,
    20 position: position,
    21 svid_values: svid_values,
}

fn is_set<T: Default + PartialEq>(value: &T) -> bool {
    *value != T::default()
}

mod messages {
    pub(super) use prost::encoding::message::{
        encode_repeated as encode, encoded_len_repeated as encoded_len, merge_repeated as merge,
    };
}

mod strings {
    pub(super) use prost::encoding::string::{
        encode_repeated as encode, encoded_len_repeated as encoded_len, merge_repeated as merge,
    };
}

mod svid_values {
    use super::encoding::message;
    use super::{Buf, BufMut, DecodeContext, DecodeError, WireType};
    use crate::model::SvidValues;

    pub(super) fn encode(tag: u32, value: &SvidValues, buf: &mut impl BufMut) {
        message::encode(tag, value, buf);
    }

    pub(super) fn encoded_len(tag: u32, value: &SvidValues) -> usize {
        message::encoded_len(tag, value)
    }

    pub(super) fn merge(
        wire_type: WireType,
        value: &mut SvidValues,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        message::merge(wire_type, value, buf, ctx)
    }
}

mod position {
    use super::{Buf, BufMut, DecodeContext, DecodeError, Position, WireType, uint64};

    pub(super) fn encode(tag: u32, value: &Option<Position>, buf: &mut impl BufMut) {
        if let Some(position) = *value {
            uint64::encode(tag, &position.into(), buf);
        }
    }

    pub(super) fn encoded_len(tag: u32, value: &Option<Position>) -> usize {
        value.map_or(0, |position| uint64::encoded_len(tag, &position.into()))
    }

    pub(super) fn merge(
        wire_type: WireType,
        value: &mut Option<Position>,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        let mut number = 0;
        uint64::merge(wire_type, &mut number, buf, ctx)?;
        *value = Some(number.into());
        Ok(())
    }
}

mod text {
    use super::{Buf, BufMut, DecodeContext, DecodeError, INLINE_MAX, Text, WireType, encoding};

    pub(super) fn encode(tag: u32, value: &Text, buf: &mut impl BufMut) {
        encoding::encode_key(tag, WireType::LengthDelimited, buf);
        encoding::encode_varint(value.as_bytes().len() as u64, buf);
        buf.put_slice(value.as_bytes());
    }

    pub(super) fn encoded_len(tag: u32, value: &Text) -> usize {
        let length = value.as_bytes().len();
        encoding::key_len(tag) + encoding::encoded_len_varint(length as u64) + length
    }

    pub(super) fn merge(
        wire_type: WireType,
        value: &mut Text,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        // A short string is copied directly. prost decodes the others, and reports all errors.
        if wire_type == WireType::LengthDelimited
            && let Some((&length, rest)) = buf.chunk().split_first()
            && usize::from(length) <= INLINE_MAX
            && let Some(Ok(short)) = rest.get(..usize::from(length)).map(str::from_utf8)
        {
            *value = short.into();
            buf.advance(1 + usize::from(length));
            return Ok(());
        }
        let mut long = String::new();
        encoding::string::merge(wire_type, &mut long, buf, ctx)?;
        *value = long.into();
        Ok(())
    }
}
