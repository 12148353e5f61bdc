//! Decodes a parameter of any type, and checks that normalized jsonb stays as it is. The first byte selects the type.
#![no_main]

use syntax::pgtype::PgType;
use syntax::pgvalue::{decode, json::normalize};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [choice, bytes @ ..] = data else { return };
    let scalar = PgType::SCALARS[usize::from(choice >> 2) % PgType::SCALARS.len()];
    let _ = decode(
        scalar.array_type().filter(|_| choice & 2 != 0).unwrap_or(scalar),
        choice & 1 != 0,
        bytes,
        &Default::default(),
    );
    if let Ok(normal) = normalize(&String::from_utf8_lossy(bytes)) {
        assert_eq!(normalize(&normal).as_ref(), Ok(&normal));
    }
});
