//! Buffers the messages to a client. They are sent at 64 KiB, when the client waits for them, or when the protocol
//! requires a flush.

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use model::Error;
use pgwire::messages::Message;
use pgwire::messages::copy::{CopyInResponse, CopyOutResponse};
use pgwire::messages::data::{FieldDescription, RowDescription};
use pgwire::messages::response::{
    CommandComplete, ErrorResponse, NoticeResponse, ReadyForQuery, TransactionStatus as WireStatus,
};
use pgwire::messages::startup::ParameterStatus;
use sql::values::{Notice, TransactionStatus};
use syntax::charset::Charset;
use syntax::pgtype::OutputColumn;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::frame::Disconnected;

/// The number of buffered bytes at which the output is sent.
pub(crate) const FLUSH_BYTES: usize = 64 << 10;
/// The maximum capacity that the output buffer keeps for reuse after a flush, in bytes. A larger buffer is freed.
const KEEP_BYTES_MAX: usize = 1 << 20;
/// The maximum size of one field of an error. libpq accepts 30,000 bytes for the whole message.
const FIELD_BYTES_MAX: usize = 6_000;

/// The buffered output to a client.
pub(crate) struct Output<W> {
    writer: W,
    buffer: BytesMut,
    /// The number of bytes that have left the buffer.
    sent_bytes: usize,
    /// The client's text encoding.
    pub(crate) charset: Charset,
}

impl<W: AsyncWrite + Unpin> Output<W> {
    pub(crate) fn new(writer: W) -> Self {
        Self { writer, buffer: BytesMut::new(), sent_bytes: 0, charset: Charset::Utf8 }
    }

    /// Returns the buffer, to append a message to.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Returns the position of the next message among all bytes for the client.
    pub(crate) fn position(&self) -> usize {
        self.sent_bytes + self.buffer.len()
    }

    /// Replaces the messages at `positions` with those that `put` appends. Returns false if it is too late for that.
    pub(crate) fn replace(&mut self, positions: Range<usize>, put: impl FnOnce(&mut Self)) -> bool {
        let Some(start) = positions.start.checked_sub(self.sent_bytes) else { return false };
        let later = self.buffer.split_off(start + positions.len());
        self.buffer.truncate(start);
        put(self);
        self.buffer.extend_from_slice(&later);
        true
    }

    /// Appends a pgwire message. A message that is too long for its type is logged and omitted, since that is a bug in
    /// the caller.
    pub(crate) fn put(&mut self, message: &impl Message) {
        let at = self.buffer.len();
        if let Err(fault) = message.encode(&mut self.buffer) {
            self.buffer.truncate(at);
            tracing::error!(%fault, "could not encode a protocol message, so it was not sent");
        }
        self.charset.convert_message(&mut self.buffer, at);
    }

    /// Sends the buffered bytes. It is cancel-safe: bytes that were sent are not sent again.
    pub(crate) async fn flush(&mut self) -> Result<(), Disconnected> {
        while !self.buffer.is_empty() {
            match self.writer.write_buf(&mut self.buffer).await {
                Ok(0) | Err(_) => return Err(Disconnected),
                Ok(bytes) => self.sent_bytes += bytes,
            }
        }
        if self.buffer.capacity() > KEEP_BYTES_MAX {
            self.buffer = BytesMut::new();
        }
        self.writer.flush().await.map_err(|_| Disconnected)
    }

    /// Sends the buffered bytes if they have reached the flush threshold.
    pub(crate) async fn flush_if_full(&mut self) -> Result<(), Disconnected> {
        if self.buffer.len() >= FLUSH_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Shuts down the stream.
    pub(crate) async fn close(&mut self) {
        let _ = self.writer.shutdown().await;
    }

    /// Appends an ErrorResponse with severity ERROR.
    pub(crate) fn put_error(&mut self, error: &Error) {
        self.put(&ErrorResponse::new(error_fields("ERROR", error)));
    }

    /// Appends an ErrorResponse with severity FATAL.
    pub(crate) fn put_fatal(&mut self, error: &Error) {
        self.put(&ErrorResponse::new(error_fields("FATAL", error)));
    }

    /// Appends a NoticeResponse for each notice.
    pub(crate) fn put_notices(&mut self, notices: Vec<Notice>) {
        for notice in notices {
            self.put(&NoticeResponse::new(vec![
                (b'S', notice.severity.to_owned()),
                (b'V', notice.severity.to_owned()),
                (b'C', notice.code.to_owned()),
                (b'M', sanitize_field(&notice.message)),
            ]));
        }
    }

    /// Appends a ParameterStatus for each name and value.
    pub(crate) fn put_parameters(&mut self, parameters: Vec<(String, String)>) {
        for (name, value) in parameters {
            self.put(&ParameterStatus::new(name, value));
        }
    }

    /// Appends a CommandComplete with this tag.
    pub(crate) fn put_complete(&mut self, tag: &str) {
        self.put(&CommandComplete::new(tag.to_owned()));
    }

    /// Appends a ReadyForQuery with this transaction status.
    pub(crate) fn put_ready(&mut self, status: TransactionStatus) {
        self.put(&ReadyForQuery::new(match status {
            TransactionStatus::Idle => WireStatus::Idle,
            TransactionStatus::InBlock => WireStatus::Transaction,
            TransactionStatus::Failed => WireStatus::Error,
        }));
    }

    /// Appends a RowDescription. `binary` returns whether the column at an index is in binary format.
    pub(crate) fn put_row_description(&mut self, columns: &[OutputColumn], binary: impl Fn(usize) -> bool) {
        let field = |(at, column): (usize, &OutputColumn)| {
            let (type_oid, type_length) = column.describe_type();
            FieldDescription::new(
                column.name.clone(),
                column.table_oid.cast_signed(),
                column.attnum,
                type_oid,
                type_length,
                column.typmod,
                i16::from(binary(at)),
            )
        };
        self.put(&RowDescription::new(columns.iter().enumerate().map(field).collect()));
    }

    /// Appends a CopyInResponse.
    pub(crate) fn put_copy_in(&mut self, columns: usize, binary: bool) {
        self.put(&CopyInResponse::new(i8::from(binary), columns as i16, vec![i16::from(binary); columns]));
    }

    /// Appends a CopyOutResponse.
    pub(crate) fn put_copy_out(&mut self, columns: usize, binary: bool) {
        self.put(&CopyOutResponse::new(i8::from(binary), columns as i16, vec![i16::from(binary); columns]));
    }

    /// Appends a protocol message of type `kind`, calling `body` to write its contents. If `body` fails, nothing is
    /// appended.
    pub(crate) fn put_frame<E>(
        &mut self,
        kind: u8,
        body: impl FnOnce(&mut BytesMut) -> Result<(), E>,
    ) -> Result<(), E> {
        let at = self.buffer.len();
        self.buffer.put_u8(kind);
        self.buffer.put_i32(0);
        if let Err(error) = body(&mut self.buffer) {
            self.buffer.truncate(at);
            return Err(error);
        }
        let length = (self.buffer.len() - at - 1) as u32;
        self.buffer[at + 1..at + 5].copy_from_slice(&length.to_be_bytes());
        Ok(())
    }
}

/// Returns the fields of an ErrorResponse, in PostgreSQL's order.
fn error_fields(severity: &str, error: &Error) -> Vec<(u8, String)> {
    let parts = error.fields();
    let mut fields = vec![
        (b'S', severity.to_owned()),
        (b'V', severity.to_owned()),
        (b'C', parts.state.code().to_owned()),
        (b'M', sanitize_field(&parts.message)),
    ];
    let mut optional = |kind, text: Option<String>| fields.extend(text.map(|text| (kind, sanitize_field(&text))));
    optional(b'D', parts.detail.clone());
    optional(b'H', parts.hint.clone());
    optional(b'P', parts.position.map(|position| position.to_string()));
    optional(b'W', parts.context.clone());
    let subject = &parts.subject;
    let (schema, table) = subject.table.as_deref().map(model::schema::namespace::split_name).unzip();
    optional(b's', schema.map(str::to_owned));
    optional(b't', table.map(str::to_owned));
    optional(b'c', subject.column.clone());
    optional(b'n', subject.constraint.clone());
    optional(b'R', subject.routine.map(str::to_owned));
    fields
}

/// Makes text safe for an error field: replaces NUL, which would end the field, and truncates it at a character
/// boundary.
fn sanitize_field(text: &str) -> String {
    let text = text.replace('\0', "\u{fffd}");
    if text.len() <= FIELD_BYTES_MAX {
        return text;
    }
    let end = (0..=FIELD_BYTES_MAX).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    format!("{}…", &text[..end])
}
