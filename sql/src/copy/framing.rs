//! The state that the parsers of COPY data keep between two chunks.

/// The parser's position in the overall structure of the input: header, rows or trailer.
#[derive(Default)]
pub(super) struct Framing {
    /// The line ending of the first line, or `None` while that line is incomplete.
    pub(super) line_end: Option<LineEnd>,
    /// The header line has been skipped, or the binary signature has been read.
    pub(super) started: bool,
    /// `\.` or the binary trailer has been read.
    pub(super) ended: bool,
}

/// The byte that ends the lines of COPY data. Both LF and CRLF endings count as `LineFeed`.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum LineEnd {
    LineFeed = b'\n',
    /// A carriage return alone, as old Macintosh programs write it.
    CarriageReturn = b'\r',
}

impl LineEnd {
    /// Detects the kind of line ending from the first line of `data`, or returns `None` if more input is needed. `last`
    /// means that no input follows. `find` returns the offset of the first line ending of a given kind.
    pub(super) fn detect(data: &[u8], last: bool, find: impl Fn(Self) -> Option<usize>) -> Option<Self> {
        match (find(Self::CarriageReturn), find(Self::LineFeed)) {
            (Some(carriage), feed) if feed.is_none_or(|feed| carriage + 1 < feed) => {
                (last || carriage + 1 < data.len()).then_some(Self::CarriageReturn)
            }
            (_, feed) => (last || feed.is_some()).then_some(Self::LineFeed),
        }
    }
}
