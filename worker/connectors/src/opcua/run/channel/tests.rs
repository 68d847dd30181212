//! Tests of chunks that a faulty server sends.

use super::*;
use tokio::net::TcpListener;

#[test]
fn signed_chunk_with_more_padding_than_content_is_refused() {
    // Equal nonces give both directions the same keys.
    let mut cipher = create_cipher(None);
    cipher.set_security_policy(SecurityPolicy::Basic256Sha256);
    cipher.set_security_mode(MessageSecurityMode::SignAndEncrypt);
    cipher.set_local_nonce(&[1; 32]);
    cipher.set_remote_nonce(&[1; 32]);
    cipher.derive_keys();

    for padding in 0..=u8::MAX {
        // The headers, the content with its padding, and space for the signature.
        let mut plain = [vec![0; 16], vec![padding; 16], vec![0; 32]].concat();
        let mut frame = [0; 128];
        let size = cipher.symmetric_sign_and_encrypt(&mut plain, 0..32, 16..64, &mut frame).unwrap();

        let content = decrypt_message(&cipher, &frame[..size]);
        assert_eq!(content.map(|bytes| bytes.len()), 15_usize.checked_sub(usize::from(padding)));
    }
}

fn encode_frame(kind: &[u8], words: &[u32]) -> Vec<u8> {
    let size = (FRAME_HEADER_BYTES + size_of_val(words)) as u32;
    let mut frame = [kind, &size.to_le_bytes()[..]].concat();
    frame.extend(words.iter().flat_map(|word| word.to_le_bytes()));
    frame
}

#[tokio::test]
async fn endless_chunks_fail_a_call() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(&encode_frame(b"ACKF", &[0, 65_536, 65_536, 0, 0])).await.unwrap();
        let mut number = 1;
        while stream.write_all(&encode_frame(b"MSGC", &[0, 0, number, 0])).await.is_ok() {
            number += 1;
        }
    });

    let address = EndpointAddress { url: format!("opc.tcp://127.0.0.1:{port}"), host: "127.0.0.1".into(), port };
    let error = OpcUaChannel::open(&address, None).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("no complete response in"), "{error}");
}
