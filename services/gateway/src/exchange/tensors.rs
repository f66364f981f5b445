//! Converts tensors of the Open Inference Protocol to conversations, for HTTP and gRPC.
//!
//! - A tensor of BYTES holds rendered texts.
//! - A tensor of integers holds token ids, in a row for each conversation. A tensor `sequence_lengths` beside it may
//!   hold the number of valid ids in each row.

use conversation::Input;

use super::inputs::Inputs;
use crate::problem::Problem;

/// A tensor with its elements.
pub(crate) struct Tensor {
    name: String,
    shape: Vec<usize>,
    elements: Elements,
}

/// The elements of a tensor, row after row.
pub(crate) enum Elements {
    Texts(Vec<String>),
    Numbers(Vec<i64>),
}

/// Name and datatype of the input tensor in the metadata of a model.
pub(crate) const INPUT_NAME: &str = "text";
pub(crate) const INPUT_DATATYPE: &str = "BYTES";

/// Default name of the output tensor, and its datatype.
pub(crate) const OUTPUT_NAME: &str = "score";
pub(crate) const OUTPUT_DATATYPE: &str = "FP32";

/// Name of the tensor that holds the lengths of rows.
const LENGTHS_NAME: &str = "sequence_lengths";

// === impl Elements ===

impl Elements {
    /// Parses raw elements: numbers in little-endian order, or texts with their length in four bytes before them.
    /// Returns `None` if the bytes do not match the datatype.
    pub(crate) fn from_bytes(datatype: &str, mut bytes: &[u8]) -> Option<Self> {
        fn numbers<const SIZE: usize>(bytes: &[u8], number: fn([u8; SIZE]) -> i64) -> Option<Elements> {
            let (chunks, rest) = bytes.as_chunks::<SIZE>();
            rest.is_empty().then(|| Elements::Numbers(chunks.iter().map(|chunk| number(*chunk)).collect()))
        }

        match datatype {
            "INT32" => numbers(bytes, |bytes| i32::from_le_bytes(bytes).into()),
            "UINT32" => numbers(bytes, |bytes| u32::from_le_bytes(bytes).into()),
            "INT64" => numbers(bytes, i64::from_le_bytes),
            "BYTES" => {
                let mut texts = Vec::new();
                while let Some((length, rest)) = bytes.split_first_chunk() {
                    let (text, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
                    texts.push(String::from_utf8(text.to_vec()).ok()?);
                    bytes = rest;
                }
                bytes.is_empty().then_some(Self::Texts(texts))
            }
            _ => None,
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Texts(texts) => texts.len(),
            Self::Numbers(numbers) => numbers.len(),
        }
    }
}

// === impl Tensor ===

impl Tensor {
    /// Creates a tensor. Fails if the elements do not match the datatype or the shape.
    pub(crate) fn new(
        name: String,
        shape: Vec<usize>,
        datatype: &str,
        elements: Option<Elements>,
    ) -> Result<Self, Problem> {
        let elements = elements.ok_or_else(|| {
            let message = format!("expected elements of {datatype}; BYTES, INT32, INT64 and UINT32 are supported");
            Problem::bad_request("data", message).within(&name)
        })?;

        let found = elements.len();
        let expected = shape.iter().try_fold(1, |product: usize, size| product.checked_mul(*size));
        if expected != Some(found) {
            let message = format!("{shape:?} does not match {found} elements");
            return Err(Problem::bad_request("shape", message).within(&name));
        }
        Ok(Self { name, shape, elements })
    }
}

/// Converts the tensors of a request to conversations.
pub(crate) fn to_inputs(tensors: Vec<Tensor>) -> Result<Inputs, Problem> {
    let mut texts = None;
    let mut rows = None;
    let mut lengths = None;
    for Tensor { name, shape, elements } in tensors {
        let is_duplicate = match elements {
            Elements::Numbers(numbers) if name == LENGTHS_NAME => lengths.replace(numbers).is_some(),
            Elements::Numbers(ids) => rows.replace((name.clone(), shape, ids)).is_some(),
            Elements::Texts(elements) => texts.replace(elements).is_some(),
        };
        if is_duplicate {
            return Err(Problem::bad_request(&name, "expected one tensor of texts, or one of token ids"));
        }
    }

    let list = match (texts, rows, lengths) {
        (Some(texts), None, None) => texts.into_iter().map(Input::text).collect(),
        (None, Some((name, shape, ids)), lengths) => {
            token_ids(&ids, &shape, lengths).map_err(|problem| problem.within(&name))?
        }
        _ => return Err(Problem::bad_request("inputs", "expected one tensor of texts, or one of token ids")),
    };
    Inputs { list, field: "inputs", is_list: true }.non_empty()
}

/// Returns the valid token ids of each row.
fn token_ids(ids: &[i64], shape: &[usize], lengths: Option<Vec<i64>>) -> Result<Vec<Input>, Problem> {
    let (rows, width) = match *shape {
        [width] => (1, width),
        [rows, width] => (rows, width),
        _ => return Err(Problem::bad_request("shape", "expected one row of ids, or several")),
    };

    let lengths = lengths.unwrap_or_else(|| vec![i64::try_from(width).unwrap_or(i64::MAX); rows.min(ids.len())]);
    if lengths.len() != rows || width == 0 {
        return Err(Problem::bad_request("shape", format!("expected a length for each of {rows} rows of ids")));
    }

    let row_input = |row: &[i64], length: i64| {
        let valid = usize::try_from(length).ok().and_then(|length| row.get(..length));
        let valid = valid.ok_or_else(|| Problem::bad_request(LENGTHS_NAME, format!("{length}, a row has {width}")))?;
        let ids = valid.iter().map(|id| u32::try_from(*id)).collect::<Result<_, _>>();
        Ok(Input::token_ids(ids.map_err(|_| Problem::bad_request("", "expected token ids"))?))
    };
    ids.chunks(width).zip(lengths).map(|(row, length)| row_input(row, length)).collect()
}
