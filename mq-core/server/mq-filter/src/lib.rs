//! SQL92 message filters as in RocketMQ. An expression becomes a predicate over a message's properties.
//!
//! Expressions have three truth values. A missing property mostly makes the result unknown, and then the message does
//! not match. The caller passes a lookup for properties.
//!
//! The rules are those of Apache's `filter` module, including its surprises, so that a group reads the same messages
//! from either broker (`tests/it/table.rs` lists them). Two things differ, in favour of the author of an expression.
//! Text behind the expression is an error. Apache ignores it, so that `a = 1 ADN b = 2` means `a = 1` there. And the
//! literal `0.0` is a number.

mod evaluate;
mod lexer;
mod parser;
mod value;

pub use value::EvaluationError;

use evaluate::AstNode;

/// The limit for the length of an expression, in bytes.
pub const MAX_EXPRESSION_BYTES: usize = 16 << 10;
/// The limit for nested parentheses and signs in an expression.
pub const MAX_DEPTH: usize = 64;

#[derive(Clone, Debug, PartialEq)]
pub struct Expression(AstNode);

/// The value of an expression for one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TruthValue {
    True,
    False,
    /// A required property is missing.
    Unknown,
}

/// Why a text is not a valid expression, and at which byte.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("the filter takes {bytes} bytes, the limit is {MAX_EXPRESSION_BYTES}")]
    TooLong { bytes: usize },
    #[error("the filter is nested deeper than {MAX_DEPTH} levels at byte {at}")]
    TooDeep { at: usize },
    #[error("the filter cannot be read at byte {at}: {reason}")]
    Syntax { at: usize, reason: String },
}

impl Expression {
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        parser::parse(text).map(Self)
    }

    /// Evaluates the expression for one message. `property` looks up a property's text. An error ends the evaluation,
    /// as in Apache. For example, a message with a non-numeric property where a number is needed does not match,
    /// whatever the rest of the expression says.
    pub fn evaluate<'v>(
        &'v self,
        property: impl Fn(&str) -> Option<&'v str>,
    ) -> Result<TruthValue, EvaluationError<'v>> {
        Ok(match self.0.truth(&property)? {
            Some(true) => TruthValue::True,
            Some(false) => TruthValue::False,
            None => TruthValue::Unknown,
        })
    }

    /// Returns true if a message with these properties matches.
    pub fn matches<'v>(&'v self, property: impl Fn(&str) -> Option<&'v str>) -> bool {
        matches!(self.evaluate(property), Ok(TruthValue::True))
    }
}
