//! The typed header of each request.

use mq_protocol::ext::ExtFields;
use mq_protocol::header::{self, Header, HeaderError};

/// Reads ext fields into a typed header and writes them again.
pub(crate) type RecodeFn = fn(&ExtFields) -> Result<ExtFields, HeaderError>;

pub(crate) fn recode<H: Header>(ext: &ExtFields) -> Result<ExtFields, HeaderError> {
    let mut again = ExtFields::default();
    H::decode(ext)?.encode(&mut again);
    Ok(again)
}

fn recode_send_v2(ext: &ExtFields) -> Result<ExtFields, HeaderError> {
    let mut again = ExtFields::default();
    header::SendMessage::decode_v2(ext)?.encode_v2(&mut again);
    Ok(again)
}

pub(crate) const REQUESTS: &[(i32, RecodeFn)] = &[
    (10, recode::<header::SendMessage>),
    (11, recode::<header::PullMessage>),
    (12, recode::<header::QueryMessage>),
    (14, recode::<header::QueryConsumerOffset>),
    (15, recode::<header::UpdateConsumerOffset>),
    (17, recode::<header::CreateTopic>),
    (21, recode::<header::GetAllTopicConfig>),
    (29, recode::<header::SearchOffset>),
    (30, recode::<header::GetMaxOffset>),
    (31, recode::<header::GetMinOffset>),
    (32, recode::<header::GetEarliestStoreTime>),
    (33, recode::<header::ViewMessage>),
    (35, recode::<header::UnregisterClient>),
    (36, recode::<header::ConsumerSendMsgBack>),
    (37, recode::<header::EndTransaction>),
    (38, recode::<header::GetConsumerList>),
    (39, recode::<header::CheckTransactionState>),
    (40, recode::<header::NotifyConsumerIdsChanged>),
    (100, recode::<header::PutKvConfig>),
    (101, recode::<header::KvConfigKey>),
    (102, recode::<header::KvConfigKey>),
    (103, recode::<header::RegisterBroker>),
    (104, recode::<header::BrokerIdentity>),
    (105, recode::<header::GetRouteInfo>),
    (201, recode::<header::GetAllSubscriptionGroup>),
    (202, recode::<header::TopicName>),
    (203, recode::<header::ConsumerConnectionList>),
    (204, recode::<header::ProducerConnectionList>),
    (205, recode::<header::WritePermOfBroker>),
    (207, recode::<header::DeleteSubscriptionGroup>),
    (208, recode::<header::ConsumeStats>),
    (215, recode::<header::TopicName>),
    (216, recode::<header::DeleteTopicInNamesrv>),
    (217, recode::<header::TopicName>),
    (219, recode::<header::KvNamespace>),
    (222, recode::<header::ResetOffset>),
    (223, recode::<header::ConsumerStatus>),
    (224, recode::<header::GetTopicsByCluster>),
    (300, recode::<header::TopicName>),
    (303, recode::<header::ConsumeTimeSpan>),
    (307, recode::<header::ConsumerRunningInfo>),
    (308, recode::<header::CorrectionOffset>),
    (309, recode::<header::ConsumeMessageDirectly>),
    (310, recode_send_v2),
    (314, recode::<header::CloneGroupOffset>),
    (315, recode::<header::ViewBrokerStats>),
    (317, recode::<header::BrokerConsumeStats>),
    (320, recode_send_v2),
    (321, recode::<header::QueryConsumeQueue>),
    (322, recode::<header::BrokerIdentity>),
    (323, recode::<header::ResumeCheckHalf>),
    (324, recode::<header::SendMessage>),
    (325, recode_send_v2),
    (326, recode::<header::PushReplyMessage>),
    (327, recode::<header::WritePermOfBroker>),
    (343, recode::<header::GroupName>),
    (345, recode::<header::QuerySubscription>),
    (351, recode::<header::GetTopicConfig>),
    (352, recode::<header::GroupName>),
    (353, recode::<header::GroupForbidden>),
    (361, recode::<header::PullMessage>),
    (370, recode::<header::RecallMessage>),
    (901, recode::<header::GetBrokerMemberGroup>),
    (904, recode::<header::BrokerHeartbeat>),
    (200_050, recode::<header::PopMessage>),
    (200_051, recode::<header::AckMessage>),
    (200_052, recode::<header::PeekMessage>),
    (200_053, recode::<header::ChangeInvisibleTime>),
    (200_054, recode::<header::Notification>),
    (200_055, recode::<header::PollingInfo>),
];
