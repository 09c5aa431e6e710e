//! Amounts in i64 minor units with a currency. Every sum is checked.

use thiserror::Error;

/// The largest amount of one order: ten billion of a currency with cents. The sum of nine million such orders still
/// fits an i64.
pub const MAX_AMOUNT_MINOR: i64 = 1_000_000_000_000;

/// The limit of a product's units in one order.
pub const MAX_QUANTITY: i64 = 100;

/// The currency of a new product that names none.
pub const DEFAULT_CURRENCY: &str = "CNY";

#[derive(Debug, Error, PartialEq, Eq)]
pub enum AmountError {
    #[error("{what} must be above zero, got {got}")]
    NotPositive { what: &'static str, got: i64 },
    #[error("{what} of {got} is above the limit of {limit}")]
    TooLarge { what: &'static str, got: i64, limit: i64 },
    #[error("{unit_price_minor} x {quantity} does not fit an amount")]
    Overflow { unit_price_minor: i64, quantity: i64 },
    #[error("currency must be three capital letters, got {0:?}")]
    Currency(String),
}

/// Returns `unit_price_minor * quantity`, or an error if the result is not a valid amount.
pub fn total(unit_price_minor: i64, quantity: i64) -> Result<i64, AmountError> {
    check_range("unit_price_minor", unit_price_minor, MAX_AMOUNT_MINOR)?;
    check_range("quantity", quantity, MAX_QUANTITY)?;
    let amount = unit_price_minor.checked_mul(quantity).ok_or(AmountError::Overflow { unit_price_minor, quantity })?;
    check_range("amount_minor", amount, MAX_AMOUNT_MINOR)?;
    Ok(amount)
}

/// Returns the price of all `(unit_price_minor, quantity)`, or an error if it is not a valid amount.
pub fn sum(items: impl Iterator<Item = (i64, i64)>) -> Result<i64, AmountError> {
    let mut sum = 0;
    for (unit_price_minor, quantity) in items {
        // Neither term is above the limit, so their sum fits.
        sum += total(unit_price_minor, quantity)?;
        check_range("amount_minor", sum, MAX_AMOUNT_MINOR)?;
    }
    Ok(sum)
}

pub fn check_range(what: &'static str, got: i64, limit: i64) -> Result<(), AmountError> {
    match got {
        ..=0 => Err(AmountError::NotPositive { what, got }),
        _ if got > limit => Err(AmountError::TooLarge { what, got, limit }),
        _ => Ok(()),
    }
}

pub fn currency(code: &str) -> Result<(), AmountError> {
    let valid = code.len() == 3 && code.bytes().all(|byte| byte.is_ascii_uppercase());
    if valid { Ok(()) } else { Err(AmountError::Currency(code.to_owned())) }
}

/// Writes an amount for people: `12.34 CNY`.
pub fn display(amount_minor: i64, currency: &str) -> String {
    let decimals = decimals(currency);
    let unit = 10_u64.pow(decimals);
    let sign = if amount_minor < 0 { "-" } else { "" };
    let (whole, minor) = (amount_minor.unsigned_abs() / unit, amount_minor.unsigned_abs() % unit);
    match decimals {
        0 => format!("{sign}{whole} {currency}"),
        _ => format!("{sign}{whole}.{minor:0width$} {currency}", width = decimals as usize),
    }
}

/// Returns the whole units of an amount: 12 for `12.34 CNY`, and 1234 for `1234 JPY`.
pub fn major_units(amount_minor: i64, currency: &str) -> i64 {
    amount_minor / 10_i64.pow(decimals(currency))
}

/// The number of decimals that ISO 4217 gives a currency.
fn decimals(currency: &str) -> u32 {
    match currency {
        "BIF" | "CLP" | "DJF" | "GNF" | "ISK" | "JPY" | "KMF" | "KRW" | "PYG" | "RWF" | "UGX" | "VND" | "VUV"
        | "XAF" | "XOF" | "XPF" => 0,
        "BHD" | "IQD" | "JOD" | "KWD" | "LYD" | "OMR" | "TND" => 3,
        _ => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amount_is_displayed_with_the_decimals_of_its_currency() {
        let cases = [
            (1234, "CNY", "12.34 CNY"),
            (5, "CNY", "0.05 CNY"),
            (1234, "JPY", "1234 JPY"),
            (1234, "KWD", "1.234 KWD"),
            (-1, "EUR", "-0.01 EUR"),
            (i64::MIN, "JPY", "-9223372036854775808 JPY"),
        ];
        for (amount_minor, currency, expect) in cases {
            assert_eq!(display(amount_minor, currency), expect);
        }
    }

    #[test]
    fn amounts_are_positive_bounded_and_never_wrap() {
        let cases = [
            (1, 1, "1"),
            (1999, 3, "5997"),
            (0, 1, "unit_price_minor must be above zero, got 0"),
            (-5, 1, "unit_price_minor must be above zero, got -5"),
            (5, 0, "quantity must be above zero, got 0"),
            (5, -1, "quantity must be above zero, got -1"),
            (5, i64::MAX, "quantity of 9223372036854775807 is above the limit of 100"),
            (i64::MAX, 1, "unit_price_minor of 9223372036854775807 is above the limit of 1000000000000"),
            (MAX_AMOUNT_MINOR, 2, "amount_minor of 2000000000000 is above the limit of 1000000000000"),
            (MAX_AMOUNT_MINOR, 1, "1000000000000"),
        ];
        for (price, quantity, expect) in cases {
            let got = total(price, quantity).map_or_else(|e| e.to_string(), |amount| amount.to_string());
            assert_eq!(got, expect, "{price} x {quantity}");
        }
    }

    #[test]
    fn a_currency_is_three_capitals() {
        for (code, valid) in [("CNY", true), ("cny", false), ("CN", false), ("CNYX", false), ("¥", false)] {
            assert_eq!(currency(code).is_ok(), valid, "{code}");
        }
    }
}
