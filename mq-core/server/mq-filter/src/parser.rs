//! Builds the syntax tree from tokens and checks the types of operands.
//!
//! ```text
//! or         := and (OR and)*
//! and        := equality (AND equality)*
//! equality   := comparison ( (= | <>) comparison | IS [NOT] NULL )*
//! comparison := unary ( (> | >= | < | <=) unary | [NOT] BETWEEN unary AND unary | [NOT] IN (text, ...)
//!                     | [NOT] (CONTAINS | STARTSWITH | ENDSWITH) text )*
//! unary      := (+ | - | NOT) unary | primary          NOT binds tighter than any comparison
//! primary    := literal | property | ( or )
//! ```

use crate::evaluate::{AstNode, ComparisonOperator, Constant, StringOperator};
use crate::lexer::{Keyword, Token, tokens};
use crate::value::compare;
use crate::{MAX_DEPTH, MAX_EXPRESSION_BYTES, ParseError};

type ParseResult<T = AstNode> = Result<T, ParseError>;

pub(crate) fn parse(text: &str) -> ParseResult {
    if text.len() > MAX_EXPRESSION_BYTES {
        return Err(ParseError::TooLong { bytes: text.len() });
    }
    let mut parser = Parser { tokens: tokens(text)?, next: 0, depth: 0 };
    let node = parser.or()?;
    match parser.peek() {
        Token::End => parser.truth(node),
        other => parser.error(format!("{} is not expected behind the expression", named(other))),
    }
}

struct Parser<'t> {
    tokens: Vec<(usize, Token<'t>)>,
    next: usize,
    /// Open parentheses and signs. Each link of a chain like `a = b = c` counts too, because it makes the tree deeper.
    depth: usize,
}

impl<'t> Parser<'t> {
    fn peek(&self) -> &Token<'t> {
        &self.tokens[self.next].1
    }

    fn behind(&self) -> Option<&Token<'t>> {
        self.tokens.get(self.next + 1).map(|(_, token)| token)
    }

    fn step(&mut self) -> Token<'t> {
        let token = self.peek().clone();
        // The last token is [`Token::End`], which is never passed.
        self.next = (self.next + 1).min(self.tokens.len() - 1);
        token
    }

    fn eat(&mut self, wanted: &Token<'_>) -> bool {
        let found = self.peek() == wanted;
        if found {
            self.step();
        }
        found
    }

    fn eat_keyword(&mut self, keyword: Keyword) -> bool {
        self.eat(&Token::Keyword(keyword))
    }

    fn error<T>(&self, reason: impl Into<String>) -> ParseResult<T> {
        Err(ParseError::Syntax { at: self.tokens[self.next].0, reason: reason.into() })
    }

    fn expect(&mut self, wanted: &Token<'_>) -> ParseResult<()> {
        if self.eat(wanted) {
            return Ok(());
        }
        self.error(format!("{} is expected, not {}", named(wanted), named(self.peek())))
    }

    fn deeper(&mut self) -> ParseResult<()> {
        self.depth += 1;
        if self.depth > MAX_DEPTH { Err(ParseError::TooDeep { at: self.tokens[self.next].0 }) } else { Ok(()) }
    }

    fn or(&mut self) -> ParseResult {
        self.joined(Keyword::Or, Self::and, AstNode::Any)
    }

    fn and(&mut self) -> ParseResult {
        self.joined(Keyword::And, Self::equality, AstNode::All)
    }

    /// Collects a whole chain in one list, which adds no depth to the tree.
    fn joined(
        &mut self,
        by: Keyword,
        part: fn(&mut Self) -> ParseResult,
        join: fn(Vec<AstNode>) -> AstNode,
    ) -> ParseResult {
        let first = part(self)?;
        if *self.peek() != Token::Keyword(by) {
            return Ok(first);
        }
        let mut parts = vec![self.truth(first)?];
        while self.eat_keyword(by) {
            let part = part(self)?;
            parts.push(self.truth(part)?);
        }
        Ok(join(parts))
    }

    fn equality(&mut self) -> ParseResult {
        let mut left = self.comparison()?;
        let mut links = 0;
        loop {
            let link = match self.peek() {
                Token::Symbol("=") => false,
                Token::Symbol("<>") => true,
                Token::Keyword(Keyword::Is) => {
                    self.chained(&mut links)?;
                    self.step();
                    let negated = self.eat_keyword(Keyword::Not);
                    self.expect(&Token::Keyword(Keyword::Null))?;
                    left = negated_if(negated, AstNode::IsNull(left.into()));
                    continue;
                }
                _ => return Ok(left),
            };
            self.chained(&mut links)?;
            self.step();
            let right = self.comparison()?;
            self.check_equality(&left, &right)?;
            left = negated_if(link, AstNode::Equal(left.into(), right.into()));
        }
    }

    /// Counts a link of a chain. From the second one on, each link makes the tree deeper.
    fn chained(&mut self, links: &mut usize) -> ParseResult<()> {
        *links += 1;
        if *links > 1 { self.deeper() } else { Ok(()) }
    }

    fn comparison(&mut self) -> ParseResult {
        let mut left = self.unary()?;
        let mut links = 0;
        loop {
            let negated = *self.peek() == Token::Keyword(Keyword::Not);
            let operator = if negated { self.behind() } else { Some(self.peek()) };
            let (relation, keyword) = match operator {
                Some(Token::Symbol(sign)) if !negated => (relation(sign), None),
                Some(Token::Keyword(keyword)) => (None, Some(*keyword)),
                _ => (None, None),
            };
            let is_operator = relation.is_some() || keyword.is_some_and(is_operator);
            if !is_operator {
                return if negated {
                    self.error("BETWEEN, IN, CONTAINS, STARTSWITH or ENDSWITH is expected after NOT")
                } else {
                    Ok(left)
                };
            }
            self.chained(&mut links)?;
            if negated {
                self.step();
            }
            self.step();
            left = match (relation, keyword) {
                (Some(relation), _) => self.order(relation, left)?,
                (_, Some(Keyword::Between)) => self.between(left, negated)?,
                (_, Some(Keyword::In)) => self.list(left, negated)?,
                (_, keyword) => self.text_test(left, keyword, negated)?,
            };
        }
    }

    fn order(&mut self, relation: ComparisonOperator, left: AstNode) -> ParseResult {
        let right = self.unary()?;
        self.check_order(&left)?;
        self.check_order(&right)?;
        Ok(AstNode::Order(relation, left.into(), right.into()))
    }

    fn between(&mut self, value: AstNode, negated: bool) -> ParseResult {
        let low = self.unary()?;
        self.expect(&Token::Keyword(Keyword::And))?;
        let high = self.unary()?;
        for node in [&value, &low, &high] {
            self.check_order(node)?;
        }
        if let (false, AstNode::Constant(low), AstNode::Constant(high)) = (negated, &low, &high)
            && compare(high.value(), low.value()).is_ok_and(|order| order.is_some_and(|order| order.is_lt()))
        {
            return self.error("the lower bound of BETWEEN is above the upper one");
        }
        Ok(AstNode::Between { value: value.into(), low: low.into(), high: high.into(), negated })
    }

    fn list(&mut self, left: AstNode, negated: bool) -> ParseResult {
        let AstNode::Property(property) = left else { return self.error("only a property can be IN a list") };
        self.expect(&Token::Symbol("("))?;
        let mut texts = vec![self.text()?];
        while self.eat(&Token::Symbol(",")) {
            texts.push(self.text()?);
        }
        self.expect(&Token::Symbol(")"))?;
        Ok(AstNode::In { property, texts, negated })
    }

    fn text_test(&mut self, value: AstNode, keyword: Option<Keyword>, negated: bool) -> ParseResult {
        let test = match keyword {
            Some(Keyword::StartsWith) => StringOperator::StartsWith,
            Some(Keyword::EndsWith) => StringOperator::EndsWith,
            _ => StringOperator::Contains,
        };
        Ok(AstNode::Text { value: value.into(), test, part: self.text()?, negated })
    }

    fn text(&mut self) -> ParseResult<String> {
        match self.peek() {
            Token::Text(text) => {
                let text = text.clone();
                self.step();
                Ok(text)
            }
            other => self.error(format!("a text in single quotes is expected, not {}", named(other))),
        }
    }

    fn unary(&mut self) -> ParseResult {
        let wrap: fn(&Self, AstNode) -> ParseResult = match self.peek() {
            Token::Symbol("+") => |_, node| Ok(node),
            Token::Symbol("-") => |_, node| Ok(AstNode::Negative(node.into())),
            Token::Keyword(Keyword::Not) => |parser, node| Ok(AstNode::Not(parser.truth(node)?.into())),
            _ => return self.primary(),
        };
        self.deeper()?;
        self.step();
        let node = self.unary()?;
        self.depth -= 1;
        wrap(self, node)
    }

    fn primary(&mut self) -> ParseResult {
        if *self.peek() == Token::Symbol("(") {
            self.deeper()?;
            self.step();
            let inner = self.or()?;
            self.expect(&Token::Symbol(")"))?;
            self.depth -= 1;
            return Ok(inner);
        }
        let node = match self.peek() {
            Token::Word(name) => AstNode::Property((*name).to_owned()),
            Token::Text(text) => AstNode::Constant(Constant::Text(text.clone())),
            Token::Integer(number) => AstNode::Constant(self.whole(number)?),
            Token::Decimal(number) => AstNode::Constant(self.decimal(number)?),
            Token::Keyword(Keyword::True) => AstNode::Constant(Constant::Boolean(true)),
            Token::Keyword(Keyword::False) => AstNode::Constant(Constant::Boolean(false)),
            Token::Keyword(Keyword::Null) => AstNode::Constant(Constant::Null),
            other => return self.error(format!("a value is expected, not {}", named(other))),
        };
        self.step();
        Ok(node)
    }

    /// Uses the narrowest type, because a property beside the number is read in the same width.
    fn whole(&self, number: &str) -> ParseResult<Constant> {
        match (number.parse(), number.parse()) {
            (Ok(number), _) => Ok(Constant::Integer(number)),
            (_, Ok(number)) => Ok(Constant::Long(number)),
            _ => self.error(format!("{number} does not fit into 64 bits")),
        }
    }

    fn decimal(&self, number: &str) -> ParseResult<Constant> {
        match number.parse::<f64>() {
            Ok(parsed) if parsed.is_finite() => Ok(Constant::Double(parsed)),
            _ => self.error("the number is too large for 64 bits"),
        }
    }

    /// Checks that the node can be a boolean.
    fn truth(&self, node: AstNode) -> ParseResult {
        match node {
            AstNode::Property(_) => Ok(AstNode::Truth(node.into())),
            node if is_truth(&node) => Ok(node),
            _ => self.error("a comparison or a boolean is expected before this, not a number or a text"),
        }
    }

    /// Checks that the node is a number or may become one, because only numbers have an order.
    fn check_order(&self, node: &AstNode) -> ParseResult<()> {
        match node {
            AstNode::Constant(Constant::Integer(_) | Constant::Long(_) | Constant::Double(_)) => Ok(()),
            AstNode::Constant(_) => self.error("only numbers can be compared by <, <=, >, >= and BETWEEN"),
            node if is_truth(node) => self.error("a boolean cannot be compared by <, <=, >, >= and BETWEEN"),
            _ => Ok(()),
        }
    }

    fn check_equality(&self, left: &AstNode, right: &AstNode) -> ParseResult<()> {
        match (left, right) {
            (AstNode::Constant(Constant::Null), _) | (_, AstNode::Constant(Constant::Null)) => {
                self.error("compare with NULL by IS NULL or IS NOT NULL")
            }
            (AstNode::Constant(Constant::Boolean(_)), AstNode::Constant(right))
                if !matches!(right, Constant::Boolean(_)) =>
            {
                self.error("a boolean cannot be equal to a number or a text")
            }
            _ => Ok(()),
        }
    }
}

fn is_truth(node: &AstNode) -> bool {
    match node {
        AstNode::Constant(constant) => matches!(constant, Constant::Null | Constant::Boolean(_)),
        AstNode::Property(_) | AstNode::Negative(_) => false,
        _ => true,
    }
}

fn negated_if(negated: bool, node: AstNode) -> AstNode {
    if negated { AstNode::Not(node.into()) } else { node }
}

fn relation(sign: &str) -> Option<ComparisonOperator> {
    Some(match sign {
        "<" => ComparisonOperator::Less,
        "<=" => ComparisonOperator::LessOrEqual,
        ">" => ComparisonOperator::Greater,
        ">=" => ComparisonOperator::GreaterOrEqual,
        _ => return None,
    })
}

fn is_operator(keyword: Keyword) -> bool {
    use Keyword::{Between, Contains, EndsWith, In, StartsWith};
    matches!(keyword, Between | In | Contains | StartsWith | EndsWith)
}

fn named(token: &Token<'_>) -> String {
    match token {
        Token::Word(word) => format!("the name {word}"),
        Token::Keyword(keyword) => format!("{keyword:?}").to_uppercase(),
        Token::Text(text) => format!("the text '{text}'"),
        Token::Integer(number) | Token::Decimal(number) => format!("the number {number}"),
        Token::Symbol(sign) => format!("{sign:?}"),
        Token::End => "the end".to_owned(),
    }
}
