//! The syntax tree of an expression, and its evaluation for one message. Does not allocate, and recurses only as deep
//! as the parser allows.

use std::cmp::Ordering;

use crate::value::{EvaluationError, Value, equal, order};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum AstNode {
    Constant(Constant),
    Property(String),
    Negative(Box<AstNode>),
    /// A property in place of a boolean. Its text is no boolean, so the result is unknown or false.
    Truth(Box<AstNode>),
    Not(Box<AstNode>),
    All(Vec<AstNode>),
    Any(Vec<AstNode>),
    Equal(Box<AstNode>, Box<AstNode>),
    IsNull(Box<AstNode>),
    Order(ComparisonOperator, Box<AstNode>, Box<AstNode>),
    Between {
        value: Box<AstNode>,
        low: Box<AstNode>,
        high: Box<AstNode>,
        negated: bool,
    },
    Text {
        value: Box<AstNode>,
        test: StringOperator,
        part: String,
        negated: bool,
    },
    In {
        property: String,
        texts: Vec<String>,
        negated: bool,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Constant {
    Null,
    Boolean(bool),
    Integer(i32),
    Long(i64),
    Double(f64),
    Text(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ComparisonOperator {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StringOperator {
    Contains,
    StartsWith,
    EndsWith,
}

type EvaluationResult<'v, T> = Result<T, EvaluationError<'v>>;

impl Constant {
    pub(crate) fn value(&self) -> Value<'_> {
        match self {
            Self::Null => Value::Null,
            Self::Boolean(truth) => Value::Boolean(*truth),
            Self::Integer(number) => Value::Integer(*number),
            Self::Long(number) => Value::Long(*number),
            Self::Double(number) => Value::Double(*number),
            Self::Text(text) => Value::Text(text),
        }
    }
}

impl ComparisonOperator {
    fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
        }
    }
}

impl StringOperator {
    fn holds(self, text: &str, part: &str) -> bool {
        match self {
            Self::Contains => text.contains(part),
            Self::StartsWith => text.starts_with(part),
            Self::EndsWith => text.ends_with(part),
        }
    }
}

impl AstNode {
    /// Evaluates the node as a boolean. `None` is unknown. The parser ensures that the node is one.
    pub(crate) fn truth<'v>(
        &'v self,
        property: &impl Fn(&str) -> Option<&'v str>,
    ) -> EvaluationResult<'v, Option<bool>> {
        Ok(match self.value(property)? {
            Value::Boolean(truth) => Some(truth),
            _ => None,
        })
    }

    fn value<'v>(&'v self, property: &impl Fn(&str) -> Option<&'v str>) -> EvaluationResult<'v, Value<'v>> {
        let truth = match self {
            Self::Constant(constant) => return Ok(constant.value()),
            Self::Property(name) => return Ok(property(name).map_or(Value::Null, Value::Text)),
            Self::Negative(node) => return Ok(node.value(property)?.negated()),
            Self::Truth(node) => match node.value(property)? {
                Value::Null => None,
                value => Some(value == Value::Boolean(true)),
            },
            Self::Not(node) => node.truth(property)?.map(|truth| !truth),
            Self::All(nodes) => decide(nodes, false, property)?,
            Self::Any(nodes) => decide(nodes, true, property)?,
            Self::Equal(left, right) => equal(left.value(property)?, right.value(property)?)?,
            Self::IsNull(node) => Some(node.value(property)? == Value::Null),
            Self::Order(relation, left, right) => related(*relation, left.value(property)?, right.value(property)?)?,
            Self::Between { value, low, high, negated } => {
                let value = value.value(property)?;
                let (below, above, decisive) = match negated {
                    false => (ComparisonOperator::GreaterOrEqual, ComparisonOperator::LessOrEqual, false),
                    true => (ComparisonOperator::Less, ComparisonOperator::Greater, true),
                };
                match related(below, value, low.value(property)?)? {
                    first if first == Some(decisive) => first,
                    first => {
                        let second = related(above, value, high.value(property)?)?;
                        if second == Some(decisive) { second } else { first.and(second) }
                    }
                }
            }
            // Only a text can match, with NOT too. No text matches an empty part.
            Self::Text { value, test, part, negated } => match value.value(property)? {
                Value::Text(text) if !part.is_empty() => Some(test.holds(text, part) != *negated),
                _ => Some(false),
            },
            Self::In { property: name, texts, negated } => {
                property(name).map(|value| texts.iter().any(|text| text == value) != *negated)
            }
        };
        Ok(truth.map_or(Value::Null, Value::Boolean))
    }
}

/// Evaluates OR (`decisive` is true) or AND (false). Stops at the first decisive value.
fn decide<'v>(
    nodes: &'v [AstNode],
    decisive: bool,
    property: &impl Fn(&str) -> Option<&'v str>,
) -> EvaluationResult<'v, Option<bool>> {
    let mut result = Some(!decisive);
    for node in nodes {
        match node.truth(property)? {
            Some(truth) if truth == decisive => return Ok(Some(decisive)),
            Some(_) => {}
            None => result = None,
        }
    }
    Ok(result)
}

fn related<'v>(relation: ComparisonOperator, left: Value<'v>, right: Value<'v>) -> EvaluationResult<'v, Option<bool>> {
    Ok(order(left, right)?.map(|order| relation.holds(order)))
}
