//! `hashtext`, from which programs derive the keys of advisory locks. It returns PostgreSQL's numbers, which come from
//! Bob Jenkins' lookup3 hash with another seed and another layout of the last block.

use datafusion::logical_expr::ScalarUDF;
use syntax::pgtype::PgType;

use super::scalar::{Cell, RowFunction, text};

const SEED: u32 = 0x9e37_79b9 + 3_923_095;

pub(super) fn function() -> ScalarUDF {
    RowFunction::new("hashtext", "t", PgType::INT4, |_, args| {
        Ok(Cell::from(hash(text(&args[0])?.as_bytes()).cast_signed()))
    })
    .udf()
}

fn hash(bytes: &[u8]) -> u32 {
    let mut state = [SEED.wrapping_add(bytes.len() as u32); 3];
    let (blocks, rest) = bytes.as_chunks::<12>();
    for block in blocks {
        add_block(&mut state, block);
        for (step, rotation) in [4, 6, 8, 16, 19, 4].into_iter().enumerate() {
            let [target, next, source] = [0, 1, 2].map(|offset| (step + offset) % 3);
            state[target] = state[target].wrapping_sub(state[source]) ^ state[source].rotate_left(rotation);
            state[source] = state[source].wrapping_add(state[next]);
        }
    }
    let mut last = [0; 12];
    last[..rest.len()].copy_from_slice(rest);
    last[8..].rotate_right(1);
    add_block(&mut state, &last);
    for (step, rotation) in [14, 11, 25, 16, 4, 14, 24].into_iter().enumerate() {
        let target = (step + 2) % 3;
        let source = state[(step + 1) % 3];
        state[target] = (state[target] ^ source).wrapping_sub(source.rotate_left(rotation));
    }
    state[2]
}

fn add_block(state: &mut [u32; 3], block: &[u8; 12]) {
    for (word, bytes) in state.iter_mut().zip(block.as_chunks().0) {
        *word = word.wrapping_add(u32::from_le_bytes(*bytes));
    }
}
