//! Round trips of every message, with numbers and lengths at the sizes where their encoding changes.
//!
//! The values come from the types' own `Deserialize`, so a new variant or field is covered without a change here. The decoder limits
//! no list, and these tests keep it so.

use std::collections::BTreeMap;
use std::fmt::Debug;

use proptest::prelude::RngExt;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde::de::value::{Error, U32Deserializer};
use serde::de::{DeserializeOwned, DeserializeSeed, EnumAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserializer, Serialize};

use super::{Input, Output, decode, encode, encoded_len};

const VALUES: usize = 20_000;
const LONG_LENGTHS: [usize; 9] = [127, 128, 255, 256, 257, 1_024, 16_383, 16_384, 16_385];

/// A deserializer that invents its input.
struct Generator {
    random: TestRng,
    /// Only one list or text of a value is long.
    may_be_long: bool,
    /// How often each variant of each enum was generated.
    variants: BTreeMap<&'static [&'static str], Vec<usize>>,
}

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.random.random_range(0..bound)
    }

    /// A number whose lowest bits are all ones, or the next one.
    fn number(&mut self) -> u128 {
        (u128::MAX >> self.below(128)).wrapping_add(self.below(2) as u128)
    }

    fn length(&mut self) -> usize {
        let is_long = self.below(3) == 0 && std::mem::take(&mut self.may_be_long);
        if is_long { LONG_LENGTHS[self.below(LONG_LENGTHS.len())] } else { self.below(3) }
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident $kind:ty;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.number() as $kind)
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Generator {
    type Error = Error;

    numbers! {
        deserialize_i8 visit_i8 i8;
        deserialize_u8 visit_u8 u8;
        deserialize_u16 visit_u16 u16;
        deserialize_u32 visit_u32 u32;
        deserialize_u64 visit_u64 u64;
        deserialize_u128 visit_u128 u128;
    }

    serde::forward_to_deserialize_any! { i16 i32 i64 f32 f64 char str byte_buf unit_struct map identifier ignored_any }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(serde::de::Error::custom("the generator lacks this kind of value"))
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.below(2) == 0)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(&"x".repeat(self.length()))
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bytes(&vec![self.number() as u8; self.length()])
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.below(2) == 0 { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = self.length();
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements(self, length))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let index = self.below(names.len());
        self.variants.entry(names).or_insert_with(|| vec![0; names.len()])[index] += 1;
        visitor.visit_enum(Variant(self, index as u32))
    }
}

/// The generator, and the number of elements that are left.
struct Elements<'a>(&'a mut Generator, usize);

impl<'de> SeqAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(left) = self.1.checked_sub(1) else { return Ok(None) };
        self.1 = left;
        seed.deserialize(&mut *self.0).map(Some)
    }
}

/// The generator, and the index of the variant.
struct Variant<'a>(&'a mut Generator, u32);

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(U32Deserializer::<Error>::new(self.1))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.0.deserialize_tuple(fields.len(), visitor)
    }
}

/// Checks many values of a type, among which is every variant of every enum in it.
pub(crate) fn check<T: Serialize + DeserializeOwned + Debug>() {
    let random = TestRng::deterministic_rng(RngAlgorithm::XorShift);
    let mut generator = Generator { random, may_be_long: false, variants: BTreeMap::new() };
    let is_complete = |generator: &Generator| generator.variants.values().flatten().all(|count| *count > 0);
    for number in 0.. {
        if number >= VALUES && is_complete(&generator) {
            break;
        }
        assert!(number < 100 * VALUES, "some variants are never generated: {:?}", generator.variants);
        generator.may_be_long = number < VALUES && number % 200 == 0;
        // The generator does not know which numbers must not be 0.
        let value = std::iter::repeat_with(|| T::deserialize(&mut generator)).take(100).flatten().next().unwrap();
        let bytes = encode(&value);
        assert_eq!(encoded_len(&value), bytes.len());
        assert!(decode::<T>(&bytes[..bytes.len() - 1]).is_none(), "a truncated message is accepted");
        assert_eq!(format!("{:?}", decode::<T>(&bytes)), format!("{:?}", Some(value)));
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_input_round_trips() {
    check::<Input>();
}

#[test]
fn every_output_round_trips() {
    check::<Output>();
}
