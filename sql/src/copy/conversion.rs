//! The COPY options that change how values are read: TIME_FORMAT, DECIMAL and TABLE_NAMES.

use std::borrow::Cow;

use model::{DataType, Result, error, fail};

use super::time_format::write_iso_time;
use super::{CopyRows, TimeFormat};
use syntax::insert::stage::Slot;
use syntax::literal::Literal;
use syntax::parser::excerpt;
use syntax::statement::CopyInputOptions;

/// The conversions that a COPY applies to its values.
pub(super) struct Conversions {
    time_format: Option<TimeFormat>,
    pub(super) decimal_comma: bool,
    pub(super) names_from_tags: bool,
}

impl Conversions {
    /// Returns the conversions that `options` ask for, or `None` if there are none.
    pub(super) fn new(options: &CopyInputOptions) -> Result<Option<Self>> {
        let time_format = options.time_format.as_deref().map(TimeFormat::parse).transpose()?;
        let CopyInputOptions { decimal_comma, names_from_tags, .. } = *options;
        let is_needed = time_format.is_some() || decimal_comma || names_from_tags;
        Ok(is_needed.then_some(Self { time_format, decimal_comma, names_from_tags }))
    }
}

impl CopyRows {
    /// Converts a value to the standard notation of its column, and stores it.
    #[inline(never)]
    pub(super) fn put_converted(&mut self, slot: Slot, text: &str) -> Result<()> {
        let converted = self.convert_value(slot, text)?;
        self.stage.put(&self.target, slot, converted.as_deref().map_or(Literal::Null, Literal::Text))
    }

    fn convert_value<'a>(&self, slot: Slot, text: &'a str) -> Result<Option<Cow<'a, str>>> {
        let (Some(conversions), Some(data_type)) = (&self.conversions, self.stage.data_type(&self.target, slot)) else {
            return Ok(Some(text.into()));
        };
        // An empty tag and a NULL tag give the same table name, so they must be the same value.
        if conversions.names_from_tags && text.is_empty() && matches!(slot, Slot::Tag(_)) {
            return Ok(None);
        }
        if let Some(format) = &conversions.time_format
            && (data_type.is_timestamp() || data_type == DataType::Date)
        {
            let fields = format.read(text)?;
            let mut iso = String::with_capacity(32);
            if matches!(data_type, DataType::Date | DataType::LocalTimestamp(_)) {
                write_iso_time(&mut iso, fields.local_seconds(), fields.nanos);
            } else {
                write_iso_time(&mut iso, fields.epoch_seconds(self.stage.context.timezone), fields.nanos);
                iso.push('Z');
            }
            return Ok(Some(iso.into()));
        }
        if conversions.decimal_comma
            && (data_type.is_float() || matches!(data_type, DataType::Decimal(..) | DataType::WideNumeric))
        {
            if text.contains('.') {
                let error =
                    error!(InvalidTextRepresentation, "number \"{}\" has a point, but DECIMAL is ','", excerpt(text));
                return Err(error.with_hint("Remove the thousands separators, or load the file with marigraph import."));
            }
            return Ok(Some(text.replace(',', ".").into()));
        }
        Ok(Some(text.into()))
    }

    /// Removes the slot of `tbname`, which is the last one, because the data has no such column.
    pub(super) fn remove_name_slot(&mut self) -> Result<()> {
        self.target.slots.pop();
        if !self.target.slots.iter().any(|slot| matches!(slot, Slot::Tag(_))) {
            fail!(InvalidParameterValue, "COPY TABLE_NAMES 'tags' requires a tag in the column list");
        }
        Ok(())
    }
}
