//! The short connections that a member makes under its own client id. They block the caller, and acknowledge no message.

use crate::error::{Error, ErrorCode, Result};
use crate::mqtt::executor::start_shared_runtime;
use crate::mqtt::fence::find_subscription_id;
use crate::mqtt::link::{BrokerLink, MqttConnectionError, MqttDialler};
use crate::mqtt::packet::{self, FixedHeader, MqttPacket, PACKET_BYTES};
use bytes::Buf;
use ef_proto::connector::MqttVersion;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The retained messages for a new member pass through the shared session's queue at the broker, which by default holds 1,000.
/// More than this might displace messages of the other members.
const RETAINED_MAX: usize = 500;
const PROBE_ID: u32 = 1;

type LinkResult<T = ()> = std::result::Result<T, MqttConnectionError>;

/// Checks that the broker accepts this job's credentials and filters, and that the job can join without harm to others.
pub fn probe_subscription(mut dialler: MqttDialler, filters: &[String]) -> Result<()> {
    dialler.connection.session_expiry_ms = 0;
    run_connection(&dialler, async |link| {
        if !link.ack.subscription_ids {
            return refuse("the broker has no subscription identifiers");
        }
        subscribe(link, packet::subscribe_with_retained(1, filters, 0, Some(PROBE_ID), true)).await
    })
}

/// Creates a session that queues all messages from now on.
pub fn create_standby(dialler: &MqttDialler, filters: &[String]) -> Result<()> {
    run_connection(dialler, async |link| {
        subscribe(link, packet::subscribe_with_retained(1, filters, 1, None, false)).await
    })
}

pub fn delete_standby(mut dialler: MqttDialler) {
    dialler.connection.session_expiry_ms = 0;
    if let Err(error) = run_connection(&dialler, async |_| Ok(())) {
        tracing::info!("mqtt client `{}`: an unused session may remain until it expires: {error}", dialler.client_id);
    }
}

fn run_connection(dialler: &MqttDialler, exchange: impl AsyncFnOnce(&mut BrokerLink) -> LinkResult) -> Result<()> {
    let connection = async {
        let mut link = dialler.dial(0, true).await?;
        exchange(&mut link).await?;
        link.out.extend(packet::disconnect(MqttVersion::V5, false));
        while !link.is_sent() && link.exchange(false).await.is_ok() {}
        Ok(())
    };

    start_shared_runtime()?
        .block_on(async { tokio::time::timeout(TIMEOUT, connection).await })
        .unwrap_or_else(|_| refuse("the broker does not respond"))
        .map_err(|error| Error::new(ErrorCode::Unavailable, error.words()))
}

/// Sends a SUBSCRIBE, and reads for one more round trip, in which the retained messages arrive.
async fn subscribe(link: &mut BrokerLink, request: Vec<u8>) -> LinkResult {
    link.out.extend(request);
    let mut is_granted = false;
    let mut retained_count = 0;

    loop {
        let frame = match FixedHeader::of(&link.input)? {
            Some(frame) if frame.body > PACKET_BYTES => return refuse("a message is too large"),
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
            MqttPacket::PingResp if is_granted => return Ok(()),
            MqttPacket::Publish(message) if message.retain => {
                retained_count += 1;
                if retained_count > RETAINED_MAX || find_subscription_id(message.properties) != Some(PROBE_ID) {
                    return refuse("the retained messages are too many, or have no subscription identifier");
                }
            }
            MqttPacket::Publish(_) | MqttPacket::PingResp => {}
            _ => return refuse("the broker refused to subscribe"),
        }
        link.input.advance(frame.bytes());
    }
}

fn refuse(reason: &str) -> LinkResult {
    Err(MqttConnectionError::Passing(reason.into()))
}
