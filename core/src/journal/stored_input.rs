//! Reads an input of any release.

use crate::protocol::input::Input;
use alloc::string::String;
use core::fmt;
use serde::de::value::{EnumAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, EnumAccess, IgnoredAny, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// The kinds under which journals before 0.2.0 have the answers of other members. They name no inquiry, so they only wake the node.
const UNREQUESTED_ANSWERS: [&str; 2] = ["contact", "promised"];

/// The kind under which journals of 0.4.0 have the result of a drain. It has no content, and names no inquiry either.
const UNREQUESTED_DRAIN: &str = "postpone_switchover";

pub(super) struct StoredInput(pub Input);

impl<'de> Deserialize<'de> for StoredInput {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<StoredInput, D::Error> {
        deserializer.deserialize_enum("Input", &[], InputVisitor)
    }
}

struct InputVisitor;

impl<'de> Visitor<'de> for InputVisitor {
    type Value = StoredInput;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an input")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<StoredInput, A::Error> {
        let (kind, content) = access.variant::<String>()?;
        if UNREQUESTED_ANSWERS.contains(&kind.as_str()) {
            content.newtype_variant::<IgnoredAny>()?;
            return Ok(StoredInput(Input::Wake));
        }
        if kind == UNREQUESTED_DRAIN {
            content.unit_variant()?;
            return Ok(StoredInput(Input::Wake));
        }
        Input::deserialize(EnumAccessDeserializer::new(Variant { kind, content })).map(StoredInput)
    }
}

/// A variant whose name has been read already.
struct Variant<C> {
    kind: String,
    content: C,
}

impl<'de, C: VariantAccess<'de>> EnumAccess<'de> for Variant<C> {
    type Error = C::Error;
    type Variant = C;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, C), C::Error> {
        let kind = seed.deserialize(StrDeserializer::<C::Error>::new(&self.kind))?;
        Ok((kind, self.content))
    }
}
