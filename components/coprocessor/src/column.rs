//! Columns of a batch: vectors of values of the same type.
//!
//! A batch contains a vector for each column that the plan uses. A step of the plan processes one
//! vector after the other, so it checks types once for each batch and not for each row. A selection
//! does not change the vectors. It only removes numbers from the ascending list of selected rows.
//!
//! ```text
//!   rows      id     a      s
//!    0         1    10     "aa"
//!    1         2    -3     "b"         a > 0:   rows [0, 3]
//!    2         3   NULL    NULL
//!    3         4    10     ""
//! ```

use crate::datum::DatumRef;
use crate::types::Class;

/// Numbers, which may be NULL.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Cells<T> {
    values: Vec<T>,
    nulls: Vec<bool>,
}

impl<T: Copy + Default> Cells<T> {
    /// Returns a column of NULLs.
    pub(crate) fn nulls(len: usize) -> Self {
        Cells { values: vec![T::default(); len], nulls: vec![true; len] }
    }

    /// Appends a value.
    #[inline]
    pub(crate) fn push(&mut self, value: T) {
        self.values.push(value);
        self.nulls.push(false);
    }

    /// Appends a NULL.
    #[inline]
    pub(crate) fn push_null(&mut self) {
        self.values.push(T::default());
        self.nulls.push(true);
    }

    /// Sets the value of an existing row.
    #[inline]
    pub(crate) fn set(&mut self, row: usize, value: Option<T>) {
        self.values[row] = value.unwrap_or_default();
        self.nulls[row] = value.is_none();
    }

    /// Returns the size in memory.
    pub(crate) fn size_bytes(&self) -> usize {
        self.values.len() * (size_of::<T>() + size_of::<bool>())
    }

    /// Returns the value of a row, if it is not NULL.
    #[inline]
    pub(crate) fn get(&self, row: usize) -> Option<T> {
        if self.nulls[row] { None } else { Some(self.values[row]) }
    }

    fn clear(&mut self) {
        self.values.clear();
        self.nulls.clear();
    }
}

/// Strings, which may be NULL, in one buffer.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Texts {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    nulls: Vec<bool>,
}

impl Texts {
    /// Appends a string or NULL.
    #[inline]
    pub(crate) fn push(&mut self, value: Option<&[u8]>) {
        self.bytes.extend_from_slice(value.unwrap_or_default());
        self.ends.push(self.bytes.len());
        self.nulls.push(value.is_none());
    }

    /// Appends a string that `write` writes to the buffer.
    #[inline]
    pub(crate) fn push_with<E>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        write(&mut self.bytes)?;
        self.ends.push(self.bytes.len());
        self.nulls.push(false);
        Ok(())
    }

    /// Appends a string or NULL as row `row`. Missing rows before it become NULL.
    pub(crate) fn push_at(&mut self, row: usize, value: Option<&[u8]>) {
        self.ends.resize(row, self.bytes.len());
        self.nulls.resize(row, true);
        self.push(value);
    }

    /// Returns the size in memory.
    pub(crate) fn size_bytes(&self) -> usize {
        self.bytes.len() + self.ends.len() * (size_of::<usize>() + size_of::<bool>())
    }

    /// Returns the string of a row, if it is not NULL.
    #[inline]
    pub(crate) fn get(&self, row: usize) -> Option<&[u8]> {
        if self.nulls[row] {
            return None;
        }
        let start = if row == 0 { 0 } else { self.ends[row - 1] };
        Some(&self.bytes[start..self.ends[row]])
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        self.nulls.clear();
    }
}

/// One column of a batch.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Vector {
    /// Integers. The type of the column says whether they are unsigned.
    Int(Cells<i64>),
    /// Floats and doubles.
    Real(Cells<f64>),
    /// Strings.
    Bytes(Texts),
}

impl Vector {
    /// Creates an empty column for values of a class. Without a class it contains only NULLs.
    pub(crate) fn of_class(class: Option<Class>) -> Self {
        match class {
            Some(Class::Int) | None => Vector::Int(Cells::default()),
            Some(Class::Real) => Vector::Real(Cells::default()),
            Some(Class::Bytes) => Vector::Bytes(Texts::default()),
        }
    }

    /// Appends a NULL.
    pub(crate) fn push_null(&mut self) {
        match self {
            Vector::Int(cells) => cells.push_null(),
            Vector::Real(cells) => cells.push_null(),
            Vector::Bytes(texts) => texts.push(None),
        }
    }

    /// Removes the rows, and keeps the memory.
    pub(crate) fn clear(&mut self) {
        match self {
            Vector::Int(cells) => cells.clear(),
            Vector::Real(cells) => cells.clear(),
            Vector::Bytes(texts) => texts.clear(),
        }
    }

    /// Keeps only the first `len` rows.
    pub(crate) fn truncate(&mut self, len: usize) {
        match self {
            Vector::Int(cells) => {
                cells.values.truncate(len);
                cells.nulls.truncate(len);
            }
            Vector::Real(cells) => {
                cells.values.truncate(len);
                cells.nulls.truncate(len);
            }
            Vector::Bytes(texts) => {
                texts.ends.truncate(len);
                texts.nulls.truncate(len);
                texts.bytes.truncate(texts.ends.last().copied().unwrap_or_default());
            }
        }
    }

    /// Returns the integers of a column of integers.
    pub(crate) fn ints(&self) -> &Cells<i64> {
        match self {
            Vector::Int(cells) => cells,
            Vector::Real(_) | Vector::Bytes(_) => {
                panic!("a vector must have the class of its type")
            }
        }
    }

    /// Returns the floats of a column of floats.
    pub(crate) fn reals(&self) -> &Cells<f64> {
        match self {
            Vector::Real(cells) => cells,
            Vector::Int(_) | Vector::Bytes(_) => panic!("a vector must have the class of its type"),
        }
    }

    /// Returns the strings of a column of strings.
    pub(crate) fn texts(&self) -> &Texts {
        match self {
            Vector::Bytes(texts) => texts,
            Vector::Int(_) | Vector::Real(_) => panic!("a vector must have the class of its type"),
        }
    }

    /// Returns the value of a row.
    #[inline]
    pub(crate) fn at(&self, row: usize, is_unsigned: bool) -> DatumRef<'_> {
        match self {
            Vector::Int(cells) => cells.get(row).map_or(DatumRef::Null, |value| {
                if is_unsigned {
                    DatumRef::Uint(value.cast_unsigned())
                } else {
                    DatumRef::Int(value)
                }
            }),
            Vector::Real(cells) => cells.get(row).map_or(DatumRef::Null, DatumRef::Real),
            Vector::Bytes(texts) => texts.get(row).map_or(DatumRef::Null, DatumRef::Bytes),
        }
    }
}

/// The rows of a batch. Columns that the plan does not use are empty.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// A vector for each column of the scan.
    pub columns: Vec<Vector>,
    /// How many rows there are.
    pub rows: usize,
}
