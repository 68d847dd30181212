//! The short connection with which a job checks its own credentials, before it may use a shared session.

use crate::error::{Error, ErrorCode, Result};
use crate::mqtt::executor::start_shared_runtime;
use crate::mqtt::link::{BrokerLink, MqttConnectionError, MqttDialler};
use crate::mqtt::packet::{self, FixedHeader, MqttPacket, PACKET_BYTES};
use crate::mqtt::retained::find_subscription_id;
use bytes::Buf;
use ef_proto::connector::MqttVersion;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The retained messages for a new member pass through the shared session's queue at the broker, which by default holds 1,000.
/// More than this might displace messages of the other members.
const RETAINED_MAX: usize = 500;
const PROBE_ID: u32 = 1;

/// The number of retained messages. None: they are too many, or the broker has no subscription identifiers.
type RetainedCount = Option<usize>;
type ProbeResult = std::result::Result<RetainedCount, MqttConnectionError>;

/// Fails unless a broker accepts the credentials and the filters. Blocks, and leaves no session.
pub fn probe_subscription(mut dialler: MqttDialler, filters: &[String]) -> Result<RetainedCount> {
    dialler.check()?;
    dialler.connection.session_expiry_ms = 0;

    let runtime = start_shared_runtime()?;
    let probe = |attempt| runtime.block_on(probe_broker(&dialler, attempt, filters));
    let result =
        (1..dialler.connection.brokers.len()).fold(probe(0), |result, attempt| result.or_else(|_| probe(attempt)));
    result.map_err(|error| match error {
        MqttConnectionError::Passing(cause) => Error::new(ErrorCode::Unavailable, cause),
        MqttConnectionError::Lasting(cause) => Error::invalid(cause),
    })
}

async fn probe_broker(dialler: &MqttDialler, attempt: usize, filters: &[String]) -> ProbeResult {
    let mut link = dialler.dial(attempt, true).await?;
    if !link.ack.subscription_ids {
        return Ok(None);
    }

    let exchange = async {
        let retained_count = count_retained(&mut link, filters).await?;
        link.out.extend(packet::disconnect(MqttVersion::V5, false));
        while !link.is_sent() && link.exchange(false).await.is_ok() {}
        Ok(retained_count)
    };
    tokio::time::timeout(TIMEOUT, exchange)
        .await
        .unwrap_or_else(|_| Err(MqttConnectionError::Passing("the broker does not respond".into())))
}

/// Sends a SUBSCRIBE, and reads for one more round trip, in which the retained messages arrive.
async fn count_retained(link: &mut BrokerLink, filters: &[String]) -> ProbeResult {
    link.out.extend(packet::subscribe_with_retained(1, filters, 0, Some(PROBE_ID), true));
    let mut is_granted = false;
    let mut retained_count = 0;

    loop {
        let frame = match FixedHeader::of(&link.input)? {
            Some(frame) if frame.body > PACKET_BYTES => return Ok(None),
            Some(frame) if frame.bytes() <= link.input.len() => frame,
            _ => {
                link.exchange(true).await.map_err(MqttConnectionError::Passing)?;
                continue;
            }
        };

        match packet::read(MqttVersion::V5, frame, &link.input[frame.head..frame.bytes()])? {
            MqttPacket::SubAck { codes, .. } if codes.iter().all(|code| *code < 0x80) => {
                is_granted = true;
                link.out.extend(packet::PINGREQ);
            }
            MqttPacket::PingResp if is_granted => return Ok(Some(retained_count)),
            MqttPacket::Publish(message) if message.retain => {
                retained_count += 1;
                if retained_count > RETAINED_MAX || find_subscription_id(message.properties) != Some(PROBE_ID) {
                    return Ok(None);
                }
            }
            MqttPacket::Publish(_) | MqttPacket::PingResp => {}
            _ => return Err(MqttConnectionError::Lasting("the broker refused to subscribe".into())),
        }
        link.input.advance(frame.bytes());
    }
}
