//! Opens shares of red packets. One transaction takes the share out of the packet and puts it into the finder's wallet. The
//! packet's row decides who comes first, and the wallet's key gives each user one share of a packet.

use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, ExprTrait, QueryFilter};
use shop_platform::database;
use shop_platform::publisher::PublishError;
use thiserror::Error;
use txn_sdk::TxnProducer;

use super::packets::{Column, Entity, Model, PacketState};
use super::{shares, wallet};

#[derive(Debug, Error)]
pub enum OpenRedPacketError {
    #[error("there is no red packet {0}: ask your friend for the packet's id, which is not the order's id")]
    Unknown(String),
    #[error("friends have opened all shares of this red packet")]
    Empty,
    #[error("this red packet has expired")]
    Expired,
    #[error("this red packet has ended, because its order was refunded")]
    Refunded,
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Database(#[from] DbErr),
}

/// Opens a share of the packet for the user. A user who has opened one before gets the same share again.
///
/// It publishes nothing. It uses the producer's transactions, because they report no share that a failover can lose.
pub async fn open(
    txn: &TxnProducer<DatabaseConnection>,
    packet_id: &str,
    user_id: &str,
    now_ms: i64,
) -> Result<wallet::Model, OpenRedPacketError> {
    let tx = txn.begin().await.map_err(PublishError::from)?;
    match take(&tx, packet_id, user_id, now_ms).await {
        Ok(found) => {
            tx.commit().await.map_err(PublishError::from)?;
            Ok(found)
        }
        Err(error) => {
            tx.rollback().await;
            let tx = txn.begin().await.map_err(PublishError::from)?;
            let opened = wallet::opened(&tx, user_id, packet_id).await?.ok_or(error)?;
            tx.rollback_and_confirm().await.map_err(PublishError::from)?;
            Ok(opened)
        }
    }
}

/// After an error the transaction must be rolled back.
async fn take(
    tx: &impl ConnectionTrait,
    packet_id: &str,
    user_id: &str,
    now_ms: i64,
) -> Result<wallet::Model, OpenRedPacketError> {
    // This update locks the row, so that other friends and the end of the packet wait for the commit.
    let taken = Entity::update_many()
        .col_expr(Column::SharesLeft, Expr::col(Column::SharesLeft).sub(1))
        .filter(Column::Id.eq(packet_id))
        .filter(Column::State.eq(PacketState::Open))
        .filter(Column::SharesLeft.gt(0))
        .filter(Column::ExpiresMs.gt(now_ms))
        .exec(tx)
        .await?;
    let packet = Entity::find().filter(Column::Id.eq(packet_id)).one(tx).await?;
    let packet = packet.ok_or_else(|| OpenRedPacketError::Unknown(packet_id.to_owned()))?;
    if taken.rows_affected == 0 {
        return Err(rejection(&packet));
    }
    let amount_minor = shares::next(packet.left_minor, packet.shares_left + 1, &mut rand::rng());
    Entity::update_many()
        .col_expr(Column::OpenedMinor, Expr::col(Column::OpenedMinor).add(amount_minor))
        .col_expr(Column::LeftMinor, Expr::col(Column::LeftMinor).sub(amount_minor))
        .filter(Column::Id.eq(packet_id))
        .exec(tx)
        .await?;
    let found = wallet::Model {
        user_id: user_id.to_owned(),
        packet_id: packet.id,
        reason: wallet::WalletReason::Opened,
        amount_minor,
        currency: packet.currency,
        since_ms: now_ms,
    };
    database::insert_all::<wallet::ActiveModel>(tx, vec![found.clone()]).await?;
    Ok(found)
}

fn rejection(packet: &Model) -> OpenRedPacketError {
    match packet.state {
        PacketState::Refunded => OpenRedPacketError::Refunded,
        _ if packet.shares_left == 0 => OpenRedPacketError::Empty,
        // The packet has expired, even if the message about it has not arrived.
        PacketState::Open | PacketState::Expired => OpenRedPacketError::Expired,
    }
}
