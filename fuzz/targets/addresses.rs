//! Reads an `inet` as text and as binary, and checks that its cast to text gives the same value again.
#![no_main]

use syntax::pgtype::PgType;
use syntax::pgvalue::decode;
use syntax::pgvalue::inet::Inet;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    for is_binary in [false, true] {
        let Ok(value) = decode(PgType::INET, is_binary, data, &Default::default()) else { continue };
        let stored = value.to_string();
        let cast = format!("{:#}", Inet::parse(&stored).unwrap());
        assert_eq!(Inet::parse(&cast).unwrap().to_string(), stored);
    }
});
