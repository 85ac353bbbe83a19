//! Tables and properties to and from the types and formats of serde.

use std::collections::BTreeMap;

use amqp_codec::basic::Properties;
use amqp_codec::{Array, Decimal, LongStr, RawTable, Table, Value, short, table};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Kind {
    Unit,
    New(u8),
    Pair(i8, char),
    Named { on: bool },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Headers<'a> {
    tenant: &'a str,
    numbers: (i16, u16, i32, u32, i64, u64, i128, f32, f64),
    absent: Option<String>,
    present: Option<One<()>>,
    kinds: Vec<Kind>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct One<T> {
    it: T,
}

fn read<T: DeserializeOwned>(value: impl Into<Value<'static>>) -> Result<T, String> {
    let one: Result<One<T>, _> = table! { "it" => value.into(), "unknown" => 1 }.to_serde();
    one.map(|one| one.it).map_err(|error| error.to_string())
}

#[test]
fn a_struct_becomes_a_table_and_comes_back() {
    let headers = Headers {
        tenant: "b\u{fc}ro",
        numbers: (-1, 2, -3, 4, i64::MIN, i64::MAX as u64, -7, 0.1, 0.1),
        absent: None,
        present: Some(One { it: () }),
        kinds: vec![
            Kind::Unit,
            Kind::New(1),
            Kind::Pair(-1, 'x'),
            Kind::Named { on: true },
        ],
    };
    let expected: Table<'_> = table! {
        "tenant" => "b\u{fc}ro",
        "numbers" => Array::from([
            Value::I16(-1), Value::U16(2), Value::I32(-3), Value::U32(4), Value::I64(i64::MIN), Value::I64(i64::MAX),
            Value::I64(-7), Value::F32(0.1), Value::F64(0.1),
        ]),
        "absent" => Value::Void,
        "present" => table! { "it" => Value::Void },
        "kinds" => Array::from([
            Value::from("Unit"),
            table! { "New" => 1u8 }.into(),
            table! { "Pair" => Array::from([Value::I8(-1), "x".into()]) }.into(),
            table! { "Named" => table! { "on" => true } }.into(),
        ]),
    };
    assert_eq!(Table::from_serde(&headers), Ok(expected.clone()));
    assert_eq!(expected.to_serde(), Ok(headers));
    assert_eq!(Table::from_serde(&expected), Ok(expected.clone()));
    assert_eq!(expected.to_serde(), Ok(expected.clone()));
}

#[test]
fn a_value_is_read_exactly_or_not_at_all() {
    let binary = || Value::LongStr(LongStr::from(b"\xFF\0"));
    assert_eq!(read(7i64), Ok(7u8));
    assert_eq!(read(Value::Timestamp(u64::MAX)), Ok(u64::MAX));
    assert_eq!(read(1i64 << 53), Ok(9_007_199_254_740_992f64));
    assert_eq!(read(0.5f64), Ok(0.5f32));
    assert_eq!(read(binary()), Ok(vec![255u8, 0]));
    assert_eq!(read(vec![1u8, 2]), Ok(vec![1u8, 2]));
    let decimal = Decimal {
        scale: 2,
        value: -1234,
    };
    assert_eq!(read(decimal), Ok(json!({ "scale": 2, "value": -1234 })));
    for error in [
        read::<u8>(256).err(),
        read::<u64>(-1).err(),
        read::<i64>(1.5).err(),
        read::<f64>((1i64 << 53) + 1).err(),
        read::<f64>(i64::MAX).err(),
        read::<f32>(1e300).err(),
        read::<String>(binary()).err(),
        read::<(u8, u8)>(Array::from([1, 2, 3])).err(),
        read::<Kind>(table! { "New" => 1, "Unit" => Value::Void }).err(),
        read::<Kind>("a\nb").err(),
        read::<Json>(table! { "a" => 1, "a" => 2 }).err(),
    ] {
        let error: String = error.unwrap();
        assert!(
            error.starts_with("in \"it\": ") && !error.contains('\n'),
            "{error}"
        );
    }
}

#[test]
fn what_a_table_cannot_hold_is_refused() {
    #[derive(Serialize)]
    struct Twice {
        it: u8,
        #[serde(flatten)]
        again: One<u8>,
    }
    let twice = Twice {
        it: 1,
        again: One { it: 2 },
    };
    for (result, expected) in [
        (
            Table::from_serde(&[1]),
            "a table is made from a struct or a map",
        ),
        (
            Table::from_serde(&BTreeMap::from([(1, 1)])),
            "a key is not text",
        ),
        (
            Table::from_serde(&json!({ "k".repeat(256): 1 })),
            "a key has more than 255 bytes",
        ),
        (Table::from_serde(&twice), "in \"it\": the key occurs twice"),
        (
            Table::from_serde(&json!({ "a": { "b": [u64::MAX] } })),
            "in \"a\": in \"b\": an integer does not fit into 64 bits with a sign",
        ),
    ] {
        assert_eq!(result.unwrap_err().to_string(), expected);
    }
}

#[test]
fn a_table_is_a_plain_map_in_json() {
    let text: &str = r#"{"n":5,"f":2.0,"s":"a","v":null,"l":[true,-1],"t":{}}"#;
    let expected: Table<'_> = table! {
        "n" => 5i64, "f" => 2.0, "s" => "a", "v" => Value::Void,
        "l" => Array::from([Value::Bool(true), Value::I64(-1)]), "t" => table! {},
    };
    assert_eq!(serde_json::from_str::<Table<'_>>(text).unwrap(), expected);
    assert_eq!(serde_json::to_string(&expected).unwrap(), text);
    assert_eq!(
        serde_json::from_str::<Table<'_>>("[]").unwrap(),
        Table::EMPTY
    );
    for text in [
        r#"{"a":1,"a":2}"#,
        r#"{"a":9223372036854775808}"#,
        "[1]",
        "1",
    ] {
        assert!(serde_json::from_str::<Table<'_>>(text).is_err(), "{text}");
    }
    for table in [table! { "a" => 1, "a" => 2 }, table! { "a" => f64::NAN }] {
        assert!(serde_json::to_string(&table).is_err(), "{table:?}");
    }
}

#[test]
fn every_conversion_stops_at_64_levels() {
    for (levels, fits) in [(64, true), (65, false)] {
        let (mut value, mut json): (Value<'_>, Json) = (Value::I64(1), json!(1));
        for level in (0..levels).rev() {
            (value, json) = match level % 2 {
                0 => (table! { "a" => value }.into(), json!({ "a": json })),
                _ => (Array::from([value]).into(), json!([json])),
            };
        }
        let table: &Table<'_> = value.as_table().unwrap();
        assert_eq!(
            Table::from_serde(&json).ok().as_ref(),
            fits.then_some(table)
        );
        assert_eq!(
            Table::deserialize(&json).ok().as_ref(),
            fits.then_some(table)
        );
        assert_eq!(table.to_serde().ok().as_ref(), fits.then_some(&json));
        assert_eq!(
            serde_json::to_value(table).ok().as_ref(),
            fits.then_some(&json)
        );
    }
}

#[test]
fn properties_are_a_map_of_those_that_are_set() {
    let all = Properties {
        content_type: Some(short!("text/plain")),
        content_encoding: Some(short!("gzip")),
        headers: Some(table! { "attempt" => 2i64 }.into()),
        delivery_mode: Some(2),
        priority: Some(0),
        correlation_id: Some(b"\xff\0".try_into().unwrap()),
        reply_to: Some(short!("replies")),
        expiration: Some(short!("1000")),
        message_id: Some(short!("")),
        timestamp: Some(u64::MAX),
        kind: Some(short!("order")),
        user_id: Some(short!("guest")),
        app_id: Some(short!("shop")),
        cluster_id: Some(short!("east")),
    };
    let expected = json!({
        "content_type": "text/plain", "content_encoding": "gzip", "headers": { "attempt": 2 }, "delivery_mode": 2,
        "priority": 0, "correlation_id": [255, 0], "reply_to": "replies", "expiration": "1000", "message_id": "",
        "timestamp": u64::MAX, "type": "order", "user_id": "guest", "app_id": "shop", "cluster_id": "east",
    });
    assert_eq!(serde_json::to_value(&all).unwrap(), expected);
    assert_eq!(Properties::deserialize(&expected).unwrap(), all);
    assert_eq!(serde_json::to_string(&Properties::EMPTY).unwrap(), "{}");
    assert!(
        Properties::deserialize(json!({ "type": null }))
            .unwrap()
            .is_empty()
    );
}

#[test]
fn invalid_properties_are_refused() {
    let long_text = json!({ "app_id": "a".repeat(256) }).to_string();
    let long_list = json!({ "app_id": vec![0; 300] }).to_string();
    for (text, expected) in [
        (r#"{"a\n":1}"#, r#"unknown property "a\n""#),
        (r#"{"type":null,"type":"a"}"#, "duplicate field `type`"),
        (r#"{"priority":256}"#, "expected u8"),
        (r#"{"expiration":1000}"#, "expected a string"),
        (&long_text, "do not fit a short string"),
        (&long_list, "do not fit a short string"),
    ] {
        let error = serde_json::from_str::<Properties<'_>>(text).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    let malformed = Properties {
        headers: Some(RawTable::from_bytes(b"\x09")),
        ..Properties::EMPTY
    };
    assert!(serde_json::to_string(&malformed).is_err());
}

#[test]
fn an_error_shows_no_value() {
    #[derive(Debug, serde::Deserialize)]
    enum Method {
        Cash,
    }

    for (error, expected) in [
        (
            read::<u8>("4111").err(),
            "invalid type: string, expected u8",
        ),
        (
            read::<u8>(4111).err(),
            "invalid value: integer, expected u8",
        ),
        (
            read::<u8>(0.4111).err(),
            "invalid type: floating point, expected u8",
        ),
        (
            read::<Method>("4111").err(),
            r#"unknown variant, expected one of ["Cash"]"#,
        ),
    ] {
        assert_eq!(error, Some(format!("in \"it\": {expected}")));
    }
}
