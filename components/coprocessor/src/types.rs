//! Types of columns and results. They contain only what this crate needs of the types in the
//! protocol.

use proto::tipb;

/// The only flag of a type that this crate needs.
const UNSIGNED: u32 = 0x20;

/// The type in which values are computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// A 64-bit integer, signed or unsigned.
    Int,
    /// A double.
    Real,
    /// A string of bytes. Collations and character sets are ignored.
    Bytes,
}

/// The kind of a column type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Tinyint to bigint.
    Int,
    /// A year, which is always signed.
    Year,
    /// A float, which is stored as a double and rounded when it is read.
    Float,
    /// A double.
    Double,
    /// Varchar, text and blob.
    Text,
    /// Char and binary. One SQL mode pads them with spaces.
    Char,
    /// Bits. As in Go TinyKV, they can be stored, but are always read as NULL.
    Bit,
    /// The type of NULL, and types that exist only in the grammar and are computed as strings.
    Untyped,
    /// Times, decimals and JSON. They have no values here, so such columns are always NULL.
    Valueless,
}

/// The type of a column or of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Type {
    /// The number in the protocol.
    pub number: i32,
    /// The kind.
    pub kind: Kind,
    /// Whether an integer is unsigned.
    pub is_unsigned: bool,
    /// The declared number of characters or bits.
    pub width: i32,
}

impl Type {
    /// A signed 64-bit integer.
    pub(crate) const BIGINT: Type =
        Type { number: 8, kind: Kind::Int, is_unsigned: false, width: 20 };
    /// An unsigned 64-bit integer.
    pub(crate) const UNSIGNED: Type = Type { is_unsigned: true, ..Type::BIGINT };
    /// A double.
    pub(crate) const DOUBLE: Type =
        Type { number: 5, kind: Kind::Double, is_unsigned: false, width: 22 };
    /// A string.
    pub(crate) const STRING: Type =
        Type { number: 253, kind: Kind::Text, is_unsigned: false, width: -1 };
    /// The type of NULL.
    pub(crate) const NULL: Type =
        Type { number: 6, kind: Kind::Untyped, is_unsigned: false, width: 0 };

    /// Returns the type of this number and these flags.
    pub(crate) fn new(number: i32, flags: u32, width: i32) -> Self {
        let kind = match number {
            1 | 2 | 3 | 8 | 9 => Kind::Int,
            13 => Kind::Year,
            4 => Kind::Float,
            5 => Kind::Double,
            15 | 249..=253 => Kind::Text,
            254 => Kind::Char,
            16 => Kind::Bit,
            7 | 10 | 11 | 12 | 14 | 245 | 246 => Kind::Valueless,
            _ => Kind::Untyped,
        };
        Type { number, kind, is_unsigned: flags & UNSIGNED != 0, width }
    }

    /// Returns the type of a column.
    pub(crate) fn of_column(info: &tipb::ColumnInfo) -> Self {
        Type::new(info.tp, info.flag.cast_unsigned(), info.column_len)
    }

    /// Returns the type of an expression.
    pub(crate) fn of_field(field: &tipb::FieldType) -> Self {
        Type::new(field.tp, field.flag, field.flen)
    }

    /// Returns the class in which its values are computed, or `None` if it has no values.
    pub(crate) fn class(&self) -> Option<Class> {
        match self.kind {
            Kind::Int | Kind::Year | Kind::Bit => Some(Class::Int),
            Kind::Float | Kind::Double => Some(Class::Real),
            Kind::Text | Kind::Char | Kind::Untyped => Some(Class::Bytes),
            Kind::Valueless => None,
        }
    }

    /// Returns the length to which strings of type CHAR are padded, and zero for other types.
    pub(crate) fn padded_len(&self) -> usize {
        if self.kind == Kind::Char { usize::try_from(self.width).unwrap_or_default() } else { 0 }
    }

    /// Returns whether values of a column with this type are unsigned in the response.
    pub(crate) fn reads_unsigned(&self) -> bool {
        self.is_unsigned && self.kind == Kind::Int
    }
}
