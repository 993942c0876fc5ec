//! The supported functions: 48 signatures.
//!
//! Plans contain no casts: `a_double > 1` compares floats, and its second argument is an integer
//! constant that is read as a float. So the signature determines the type in which the arguments
//! are evaluated, and the type of the result.

use std::cmp::Ordering;

use proto::tipb::ScalarFuncSig as Sig;

use crate::types::Class::{self, Bytes, Int, Real};

/// A function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Function {
    /// Compares two values.
    Compare(Comparison, Class),
    /// Adds two numbers.
    Plus(Class),
    /// Subtracts two numbers.
    Minus(Class),
    /// Multiplies two numbers.
    Multiply(Class),
    /// Multiplies two unsigned integers.
    MultiplyUnsigned,
    /// Divides two floats.
    Divide,
    /// Negates a number.
    Negate(Class),
    /// Returns whether both arguments are true.
    And,
    /// Returns whether one argument is true.
    Or,
    /// Returns whether a number is zero.
    Not(Class),
    /// Returns whether the argument is NULL.
    IsNull(Class),
    /// Returns whether the first value equals one of the others.
    In(Class),
    /// Returns the first argument, or the second one if the first is NULL.
    IfNull(Class),
    /// Returns the second or the third argument, depending on the first one.
    If(Class),
    /// Returns the length of a string in bytes.
    Length,
    /// Compares two strings, and returns their order as a number.
    Strcmp,
    /// Returns the value of a variable. Variables are never set here.
    GetVar,
    /// Returns the value that is assigned to a variable.
    SetVar,
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// `<`
    Less,
    /// `<=`
    AtMost,
    /// `>`
    Greater,
    /// `>=`
    AtLeast,
    /// `=`
    Equal,
    /// `!=`
    Unequal,
}

impl Comparison {
    /// Returns whether the operator is true for values in this order.
    #[inline]
    pub(crate) fn holds(self, order: Ordering) -> bool {
        match self {
            Comparison::Less => order == Ordering::Less,
            Comparison::AtMost => order != Ordering::Greater,
            Comparison::Greater => order == Ordering::Greater,
            Comparison::AtLeast => order != Ordering::Less,
            Comparison::Equal => order == Ordering::Equal,
            Comparison::Unequal => order != Ordering::Equal,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Comparison::Less => "lt",
            Comparison::AtMost => "le",
            Comparison::Greater => "gt",
            Comparison::AtLeast => "ge",
            Comparison::Equal => "eq",
            Comparison::Unequal => "ne",
        }
    }
}

impl Function {
    /// Returns the function of a signature, or `None` if it is not supported.
    pub(crate) fn of(sig: Sig) -> Option<Self> {
        use Comparison::{AtLeast, AtMost, Equal, Greater, Less, Unequal};
        use Function as F;
        Some(match sig {
            Sig::Unspecified => return None,
            Sig::LtInt => F::Compare(Less, Int),
            Sig::LtReal => F::Compare(Less, Real),
            Sig::LtString => F::Compare(Less, Bytes),
            Sig::LeInt => F::Compare(AtMost, Int),
            Sig::LeReal => F::Compare(AtMost, Real),
            Sig::LeString => F::Compare(AtMost, Bytes),
            Sig::GtInt => F::Compare(Greater, Int),
            Sig::GtReal => F::Compare(Greater, Real),
            Sig::GtString => F::Compare(Greater, Bytes),
            Sig::GeInt => F::Compare(AtLeast, Int),
            Sig::GeReal => F::Compare(AtLeast, Real),
            Sig::GeString => F::Compare(AtLeast, Bytes),
            Sig::EqInt => F::Compare(Equal, Int),
            Sig::EqReal => F::Compare(Equal, Real),
            Sig::EqString => F::Compare(Equal, Bytes),
            Sig::NeInt => F::Compare(Unequal, Int),
            Sig::NeReal => F::Compare(Unequal, Real),
            Sig::NeString => F::Compare(Unequal, Bytes),
            Sig::PlusInt => F::Plus(Int),
            Sig::PlusReal => F::Plus(Real),
            Sig::MinusInt => F::Minus(Int),
            Sig::MinusReal => F::Minus(Real),
            Sig::MultiplyInt => F::Multiply(Int),
            Sig::MultiplyReal => F::Multiply(Real),
            Sig::MultiplyIntUnsigned => F::MultiplyUnsigned,
            Sig::DivideReal => F::Divide,
            Sig::UnaryMinusInt => F::Negate(Int),
            Sig::UnaryMinusReal => F::Negate(Real),
            Sig::LogicalAnd => F::And,
            Sig::LogicalOr => F::Or,
            Sig::UnaryNotInt => F::Not(Int),
            Sig::UnaryNotReal => F::Not(Real),
            Sig::IntIsNull => F::IsNull(Int),
            Sig::RealIsNull => F::IsNull(Real),
            Sig::StringIsNull => F::IsNull(Bytes),
            Sig::InInt => F::In(Int),
            Sig::InReal => F::In(Real),
            Sig::InString => F::In(Bytes),
            Sig::IfNullInt => F::IfNull(Int),
            Sig::IfNullReal => F::IfNull(Real),
            Sig::IfNullString => F::IfNull(Bytes),
            Sig::IfInt => F::If(Int),
            Sig::IfReal => F::If(Real),
            Sig::IfString => F::If(Bytes),
            Sig::Length => F::Length,
            Sig::Strcmp => F::Strcmp,
            Sig::GetVar => F::GetVar,
            Sig::SetVar => F::SetVar,
        })
    }

    /// Returns whether the function takes this number of arguments.
    pub(crate) fn takes(self, arguments: usize) -> bool {
        match self {
            Function::Compare(..)
            | Function::Plus(_)
            | Function::Minus(_)
            | Function::Multiply(_)
            | Function::MultiplyUnsigned
            | Function::Divide
            | Function::And
            | Function::Or
            | Function::IfNull(_)
            | Function::Strcmp
            | Function::SetVar => arguments == 2,
            Function::Negate(_)
            | Function::Not(_)
            | Function::IsNull(_)
            | Function::Length
            | Function::GetVar => arguments == 1,
            Function::If(_) => arguments == 3,
            Function::In(_) => arguments >= 1,
        }
    }

    /// Returns the class of the result.
    pub(crate) fn class(self) -> Class {
        match self {
            Function::Plus(class)
            | Function::Minus(class)
            | Function::Multiply(class)
            | Function::Negate(class)
            | Function::IfNull(class)
            | Function::If(class) => class,
            Function::Divide => Real,
            Function::GetVar | Function::SetVar => Bytes,
            Function::Compare(..)
            | Function::MultiplyUnsigned
            | Function::And
            | Function::Or
            | Function::Not(_)
            | Function::IsNull(_)
            | Function::In(_)
            | Function::Length
            | Function::Strcmp => Int,
        }
    }

    /// Returns the name of the implementation in Go TinyKV, which is part of error texts.
    pub(crate) fn name(self) -> String {
        match self {
            Function::Compare(comparison, class) => {
                format!("builtin{}{}sig", comparison.name(), class_name(class))
            }
            Function::Plus(class) => format!("builtinarithmeticplus{}sig", class_name(class)),
            Function::Minus(class) => format!("builtinarithmeticminus{}sig", class_name(class)),
            Function::Multiply(class) => {
                format!("builtinarithmeticmultiply{}sig", class_name(class))
            }
            Function::MultiplyUnsigned => "builtinarithmeticmultiplyintunsignedsig".to_owned(),
            Function::Divide => "builtinarithmeticdividerealsig".to_owned(),
            Function::Negate(class) => format!("builtinunaryminus{}sig", class_name(class)),
            Function::And => "builtinlogicandsig".to_owned(),
            Function::Or => "builtinlogicorsig".to_owned(),
            Function::Not(class) => format!("builtinunarynot{}sig", class_name(class)),
            Function::IsNull(class) => format!("builtin{}isnullsig", class_name(class)),
            Function::In(class) => format!("builtinin{}sig", class_name(class)),
            Function::IfNull(class) => format!("builtinifnull{}sig", class_name(class)),
            Function::If(class) => format!("builtinif{}sig", class_name(class)),
            Function::Length => "builtinlengthsig".to_owned(),
            Function::Strcmp => "builtinstrcmpsig".to_owned(),
            Function::GetVar => "builtingetvarsig".to_owned(),
            Function::SetVar => "builtinsetvarsig".to_owned(),
        }
    }
}

fn class_name(class: Class) -> &'static str {
    match class {
        Int => "int",
        Real => "real",
        Bytes => "string",
    }
}
