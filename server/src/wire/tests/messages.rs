//! Encodes the frontend messages that the tests send.

use bytes::BufMut;

pub(super) fn packet(kind: Option<u8>, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.extend(kind);
    bytes.put_u32(body.len() as u32 + 4);
    bytes.extend_from_slice(body);
    bytes
}

pub(super) fn startup(pairs: &[&str]) -> Vec<u8> {
    let mut body = 196_608u32.to_be_bytes().to_vec();
    for text in pairs {
        body.extend_from_slice(text.as_bytes());
        body.push(0);
    }
    body.push(0);
    packet(None, &body)
}

pub(super) fn strings(texts: &[&str]) -> Vec<u8> {
    texts.iter().flat_map(|text| text.bytes().chain([0])).collect()
}

pub(super) fn query(text: &str) -> Vec<u8> {
    packet(Some(b'Q'), &strings(&[text]))
}

pub(super) fn parse(name: &str, text: &str) -> Vec<u8> {
    packet(Some(b'P'), &[strings(&[name, text]), vec![0, 0]].concat())
}

/// Encodes a Bind message with text parameters and the result formats `formats`.
pub(super) fn bind(portal: &str, statement: &str, parameters: &[&str], formats: &[i16]) -> Vec<u8> {
    let mut body = strings(&[portal, statement]);
    body.put_u16(0);
    body.put_u16(parameters.len() as u16);
    for value in parameters {
        body.put_u32(value.len() as u32);
        body.extend_from_slice(value.as_bytes());
    }
    body.put_u16(formats.len() as u16);
    for format in formats {
        body.put_i16(*format);
    }
    packet(Some(b'B'), &body)
}

pub(super) fn describe(kind: u8, name: &str) -> Vec<u8> {
    packet(Some(b'D'), &[vec![kind], strings(&[name])].concat())
}

pub(super) fn execute(portal: &str, max_rows: i32) -> Vec<u8> {
    packet(Some(b'E'), &[strings(&[portal]), max_rows.to_be_bytes().to_vec()].concat())
}

pub(super) fn sync() -> Vec<u8> {
    packet(Some(b'S'), &[])
}
