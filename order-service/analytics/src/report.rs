//! The daily sales report: sums over the analytics store, and their CSV form. A day is a UTC day, and an order belongs to the day
//! on which it was paid.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use sea_orm::sea_query::{CaseStatement, Expr, ExprTrait, Query, SelectStatement};
use sea_orm::{ColumnTrait, ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, FromQueryResult};
use serde::{Deserialize, Serialize};
use shop_platform::database::{self, sum};

use super::tables::{item, order};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DailyReport {
    /// The UTC day, for example `2026-12-23`.
    pub day: String,
    /// One entry for each currency in which orders were paid.
    pub sales: Vec<CurrencySales>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CurrencySales {
    #[serde(flatten)]
    pub total: SalesTotal,
    pub products: Vec<ProductSales>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, FromQueryResult)]
pub struct SalesTotal {
    pub currency: String,
    pub orders: i64,
    pub buyers: i64,
    /// What the buyers paid, after their coupons. Refunded orders are included.
    pub paid_minor: i64,
    /// What coupons covered.
    pub discount_minor: i64,
    /// The part of `paid_minor` that buyers have back by now.
    pub refunded_minor: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProductSales {
    pub product: String,
    pub units: i64,
    /// The price of the units, before coupons. All products together are `paid_minor` and `discount_minor`.
    pub amount_minor: i64,
}

#[derive(FromQueryResult)]
struct ProductSalesRow {
    currency: String,
    product: String,
    units: i64,
    amount_minor: i64,
}

/// A day that clients can request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Day(Date);

impl Day {
    /// Reads `2026-12-23`.
    pub fn parse(text: &str) -> Option<Day> {
        let day: Date = text.parse().ok()?;
        (day.to_string() == text).then_some(Day(day))
    }

    /// The day's first millisecond, and the one after its last.
    fn milliseconds(self) -> Option<(i64, i64)> {
        let start: Timestamp = self.0.to_zoned(TimeZone::UTC).ok()?.timestamp();
        let end = start.checked_add(SignedDuration::from_hours(24)).ok()?;
        Some((start.as_millisecond(), end.as_millisecond()))
    }
}

pub async fn daily(db: &DatabaseConnection, day: Day) -> Result<DailyReport, DbErr> {
    let report = DailyReport { day: day.0.to_string(), sales: Vec::new() };
    let Some(span) = day.milliseconds() else { return Ok(report) };
    let tx = database::snapshot(db).await?;
    let totals: Vec<SalesTotal> = read(&tx, &totals(&tx, span)).await?;
    let products: Vec<ProductSalesRow> = read(&tx, &products(&tx, span)).await?;
    tx.rollback().await?;
    let sales = totals.into_iter().map(|total| {
        let products = products.iter().filter(|row| row.currency == total.currency).map(|row| ProductSales {
            product: row.product.clone(),
            units: row.units,
            amount_minor: row.amount_minor,
        });
        CurrencySales { products: products.collect(), total }
    });
    Ok(DailyReport { sales: sales.collect(), ..report })
}

fn totals(db: &impl ConnectionTrait, span: (i64, i64)) -> SelectStatement {
    use order::Column;
    let refunded =
        CaseStatement::new().case(Column::RefundedMs.is_not_null(), Expr::col(Column::AmountMinor)).finally(0);
    Query::select()
        .column(Column::Currency)
        .expr_as(Expr::col(Column::Id).count(), "orders")
        .expr_as(Expr::col(Column::UserId).count_distinct(), "buyers")
        .expr_as(sum(db, Expr::col(Column::AmountMinor)), "paid_minor")
        .expr_as(sum(db, Expr::col(Column::DiscountMinor)), "discount_minor")
        .expr_as(sum(db, refunded.into()), "refunded_minor")
        .from(order::Entity)
        .and_where(was_paid(span))
        .group_by_col(Column::Currency)
        .order_by(Column::Currency, sea_orm::Order::Asc)
        .take()
}

fn products(db: &impl ConnectionTrait, span: (i64, i64)) -> SelectStatement {
    let amount = Expr::col(item::Column::Quantity).mul(Expr::col(item::Column::UnitPriceMinor));
    let of_order = Expr::col((item::Entity, item::Column::OrderId)).equals((order::Entity, order::Column::Id));
    Query::select()
        .column(order::Column::Currency)
        .column(item::Column::Product)
        .expr_as(sum(db, Expr::col(item::Column::Quantity)), "units")
        .expr_as(sum(db, amount), "amount_minor")
        .from(item::Entity)
        .inner_join(order::Entity, of_order)
        .and_where(was_paid(span))
        .group_by_columns([order::Column::Currency])
        .group_by_col(item::Column::Product)
        .order_by(order::Column::Currency, sea_orm::Order::Asc)
        .order_by(item::Column::Product, sea_orm::Order::Asc)
        .take()
}

fn was_paid((start, end): (i64, i64)) -> Expr {
    order::Column::PaidMs.gte(start).and(order::Column::PaidMs.lt(end))
}

async fn read<M: FromQueryResult>(tx: &DatabaseTransaction, query: &SelectStatement) -> Result<Vec<M>, DbErr> {
    tx.query_all(query).await?.iter().map(|row| M::from_query_result(row, "")).collect()
}

impl DailyReport {
    /// One line for each product, and one without a product for the total of each currency.
    pub fn csv(&self) -> String {
        let mut lines =
            "day,currency,product,units,amount_minor,orders,buyers,paid_minor,discount_minor,refunded_minor\r\n"
                .to_owned();
        for CurrencySales { total, products } in &self.sales {
            let start = format!("{},{}", self.day, total.currency);
            for ProductSales { product, units, amount_minor } in products {
                lines += &format!("{start},{},{units},{amount_minor},,,,,\r\n", quoted(product));
            }
            let units: i64 = products.iter().map(|product| product.units).sum();
            let amount_minor = total.paid_minor + total.discount_minor;
            let SalesTotal { orders, buyers, paid_minor, discount_minor, refunded_minor, .. } = total;
            lines += &format!(
                "{start},,{units},{amount_minor},{orders},{buyers},{paid_minor},{discount_minor},{refunded_minor}\r\n"
            );
        }
        lines
    }
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_has_24_hours_of_utc_and_one_spelling() {
        let day = Day::parse("2026-12-23").unwrap();
        assert_eq!(day.milliseconds(), Some((1_797_984_000_000, 1_798_070_400_000)));
        for text in ["2026-12-32", "2026-12-23T10:00", "20261223", "today", "", "2026-12-23 OR 1=1"] {
            assert_eq!(Day::parse(text), None, "{text}");
        }
        for edge in ["9999-12-31", "-009999-01-01"] {
            let _ = Day::parse(edge).map(Day::milliseconds);
        }
    }

    #[test]
    fn names_of_products_cannot_break_the_csv() {
        let total = SalesTotal {
            currency: "CNY".into(),
            orders: 2,
            buyers: 1,
            paid_minor: 900,
            discount_minor: 100,
            refunded_minor: 0,
        };
        let products = vec![ProductSales { product: "a\",b".into(), units: 3, amount_minor: 1000 }];
        let csv = DailyReport { day: "2026-12-23".into(), sales: vec![CurrencySales { total, products }] }.csv();
        let lines: Vec<&str> = csv.lines().skip(1).collect();
        assert_eq!(lines, [r#"2026-12-23,CNY,"a"",b",3,1000,,,,,"#, "2026-12-23,CNY,,3,1000,2,1,900,100,0"]);
    }
}
