//! Writes lines of JSON as a Parquet file. Each value goes to its column with the levels that determine its position in
//! the row, as in the Dremel paper.

use std::fs::File;
use std::io::{self, BufRead};
use std::mem;
use std::sync::Arc;

use conversation::ColumnNames;
use parquet::basic::{Compression, LogicalType, Repetition, Type as Physical};
use parquet::column::writer::ColumnWriterImpl;
use parquet::data_type::{BoolType, ByteArray, ByteArrayType, DataType, DoubleType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::types::Type;
use serde_json::Value;

use super::leaf::LevelBuffers;
use super::shape::{ColumnType, ColumnTypes};

/// Size of a row group in bytes of lines.
const ROW_GROUP_BYTES: usize = 32 << 20;
/// Number of values after which the library checks the size of a page. It is small because values can be long.
const WRITE_BATCH_VALUES: usize = 16;

/// A column or a part of one, which collects the values of a row group.
enum Column {
    Leaf { values: LeafValues, definitions: Vec<i16>, repetitions: Vec<i16> },
    List(Box<Column>),
    Struct(Vec<(String, Column)>),
}

/// The values of a leaf that are not null.
enum LeafValues {
    Bool(Vec<bool>),
    Int(Vec<i64>),
    Float(Vec<f64>),
    Text(Vec<ByteArray>),
    Json(Vec<ByteArray>),
}

/// The position of a value in its row.
#[derive(Clone, Copy, Default)]
struct Levels {
    /// Number of optional steps on the path to the value that are present.
    definition: i16,
    /// Depth of the list that the value continues; 0 at the start of a row.
    repetition: i16,
    /// Number of lists around the value.
    lists: i16,
}

/// Writes lines with columns of these types as a Parquet file.
///
/// # Errors
/// If the lines cannot be read, or the file cannot be written.
pub(crate) fn write(lines: impl BufRead, types: &ColumnTypes, names: &ColumnNames, file: File) -> io::Result<File> {
    let mut columns: Vec<(String, Column)> = columns(&types.written_type(names));
    let fields = columns.iter().map(|(name, column)| column.schema(name)).collect::<Result<Vec<_>, _>>();
    let schema = Type::group_type_builder("schema").with_fields(fields.map_err(io::Error::other)?).build();

    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_write_batch_size(WRITE_BATCH_VALUES)
        .set_statistics_enabled(EnabledStatistics::None);
    let schema = Arc::new(schema.map_err(io::Error::other)?);
    let mut writer = SerializedFileWriter::new(file, schema, Arc::new(properties.build())).map_err(io::Error::other)?;

    let mut bytes = 0;
    for line in lines.split(b'\n') {
        let line = line?;
        add_row(&mut columns, &line)?;
        bytes += line.len();
        if bytes >= ROW_GROUP_BYTES {
            flush(&mut columns, &mut writer).map_err(io::Error::other)?;
            bytes = 0;
        }
    }

    if bytes > 0 {
        flush(&mut columns, &mut writer).map_err(io::Error::other)?;
    }
    writer.into_inner().map_err(io::Error::other)
}

fn columns(types: &ColumnTypes) -> Vec<(String, Column)> {
    types.fields.iter().map(|(name, column_type)| (name.clone(), Column::new(column_type))).collect()
}

/// Adds a row to the columns.
fn add_row(columns: &mut [(String, Column)], line: &[u8]) -> io::Result<()> {
    let mut values = conversation::split_columns(line).map_err(io::Error::other)?;
    for (name, column) in columns {
        // the last duplicate takes precedence, as in JSON
        let value = match values.iter().rposition(|(known, _)| known == name).map(|index| values.swap_remove(index)) {
            None | Some((_, "NaN")) => Value::Null,
            Some((_, text)) => serde_json::from_str(text).unwrap_or_else(|_| Value::from(text)),
        };
        column.add(value, Levels::default());
    }
    Ok(())
}

/// Writes the collected values as a row group.
fn flush(columns: &mut [(String, Column)], writer: &mut SerializedFileWriter<File>) -> Result<(), ParquetError> {
    let mut group = writer.next_row_group()?;
    columns.iter_mut().try_for_each(|(_, column)| column.write(&mut group))?;
    group.close().map(|_| ())
}

// === impl Column ===

impl Column {
    fn new(column_type: &ColumnType) -> Self {
        let leaf = |values| Self::Leaf { values, definitions: Vec::new(), repetitions: Vec::new() };
        match column_type {
            ColumnType::Bool => leaf(LeafValues::Bool(Vec::new())),
            ColumnType::Int => leaf(LeafValues::Int(Vec::new())),
            ColumnType::Float | ColumnType::Number => leaf(LeafValues::Float(Vec::new())),
            ColumnType::List(element) => Self::List(Box::new(Self::new(element))),
            ColumnType::Struct(fields) => Self::Struct(columns(fields)),
            ColumnType::Json => leaf(LeafValues::Json(Vec::new())),
            // Parquet has no column without a type
            ColumnType::Text | ColumnType::Texts | ColumnType::Null => leaf(LeafValues::Text(Vec::new())),
        }
    }

    /// Returns the type of the column. All columns are optional.
    fn schema(&self, name: &str) -> Result<Arc<Type>, ParquetError> {
        let group = |name, fields| Type::group_type_builder(name).with_fields(fields);
        let column = match self {
            Self::Leaf { values, .. } => {
                let (physical, logical) = match values {
                    LeafValues::Bool(_) => (Physical::BOOLEAN, None),
                    LeafValues::Int(_) => (Physical::INT64, None),
                    LeafValues::Float(_) => (Physical::DOUBLE, None),
                    LeafValues::Text(_) => (Physical::BYTE_ARRAY, Some(LogicalType::String)),
                    LeafValues::Json(_) => (Physical::BYTE_ARRAY, Some(LogicalType::Json)),
                };
                let leaf = Type::primitive_type_builder(name, physical).with_logical_type(logical);
                leaf.with_repetition(Repetition::OPTIONAL).build()?
            }
            Self::List(element) => {
                let list = group("list", vec![element.schema("element")?]).with_repetition(Repetition::REPEATED);
                let list = group(name, vec![Arc::new(list.build()?)]).with_logical_type(Some(LogicalType::List));
                list.with_repetition(Repetition::OPTIONAL).build()?
            }
            Self::Struct(fields) => {
                let fields = fields.iter().map(|(name, column)| column.schema(name)).collect::<Result<_, _>>()?;
                group(name, fields).with_repetition(Repetition::OPTIONAL).build()?
            }
        };
        Ok(Arc::new(column))
    }

    /// Adds a value.
    fn add(&mut self, value: Value, levels: Levels) {
        let present = Levels { definition: levels.definition + 1, ..levels };
        match (self, value) {
            (column, Value::Null) => column.skip(levels),
            (Self::Leaf { values, definitions, repetitions }, value) => {
                definitions.push(if values.push(value) { present.definition } else { levels.definition });
                repetitions.push(levels.repetition);
            }
            (Self::List(element), Value::Array(list)) if !list.is_empty() => {
                let lists = levels.lists + 1;
                let next = Levels { definition: present.definition + 1, lists, repetition: levels.repetition };
                for (index, value) in list.into_iter().enumerate() {
                    element.add(value, if index == 0 { next } else { Levels { repetition: lists, ..next } });
                }
            }
            (Self::List(element), Value::Array(_)) => element.skip(present),
            (Self::Struct(fields), Value::Object(mut object)) => {
                for (name, column) in fields {
                    column.add(object.get_mut(name.as_str()).map(Value::take).unwrap_or_default(), present);
                }
            }
            (column, _) => column.skip(levels),
        }
    }

    /// Adds a null for this column and everything below it.
    fn skip(&mut self, levels: Levels) {
        match self {
            Self::Leaf { definitions, repetitions, .. } => {
                definitions.push(levels.definition);
                repetitions.push(levels.repetition);
            }
            Self::List(element) => element.skip(levels),
            Self::Struct(fields) => fields.iter_mut().for_each(|(_, column)| column.skip(levels)),
        }
    }

    /// Writes the collected values, leaf by leaf.
    fn write(&mut self, group: &mut SerializedRowGroupWriter<'_, File>) -> Result<(), ParquetError> {
        match self {
            Self::Leaf { values, definitions, repetitions } => {
                let missing = || ParquetError::General("the row group has no such column".to_owned());
                let mut column = group.next_column()?.ok_or_else(missing)?;
                let levels = LevelBuffers { definitions: mem::take(definitions), repetitions: mem::take(repetitions) };
                match values {
                    LeafValues::Bool(values) => write_leaf(column.typed::<BoolType>(), values, levels)?,
                    LeafValues::Int(values) => write_leaf(column.typed::<Int64Type>(), values, levels)?,
                    LeafValues::Float(values) => write_leaf(column.typed::<DoubleType>(), values, levels)?,
                    LeafValues::Text(values) | LeafValues::Json(values) => {
                        write_leaf(column.typed::<ByteArrayType>(), values, levels)?
                    }
                }
                column.close()
            }
            Self::List(element) => element.write(group),
            Self::Struct(fields) => fields.iter_mut().try_for_each(|(_, column)| column.write(group)),
        }
    }
}

/// Writes the values of a leaf and removes them from memory.
fn write_leaf<T: DataType>(
    column: &mut ColumnWriterImpl<'_, T>,
    values: &mut Vec<T::T>,
    levels: LevelBuffers,
) -> Result<(), ParquetError> {
    column.write_batch(&mem::take(values), Some(&levels.definitions), Some(&levels.repetitions)).map(|_| ())
}

// === impl LeafValues ===

impl LeafValues {
    /// Adds a value. Returns false if it has another type.
    fn push(&mut self, value: Value) -> bool {
        let number = value.as_f64();
        match (self, value) {
            (Self::Bool(values), Value::Bool(value)) => values.push(value),
            (Self::Int(values), value) if value.is_i64() => values.extend(value.as_i64()),
            (Self::Float(values), _) if number.is_some() => values.extend(number),
            (Self::Json(values), value) => values.push(value.to_string().into_bytes().into()),
            (Self::Text(values), Value::String(text)) => values.push(text.into_bytes().into()),
            (Self::Text(values), value) => values.push(value.to_string().into_bytes().into()),
            _ => return false,
        }
        true
    }
}
