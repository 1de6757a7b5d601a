#![allow(clippy::unwrap_used)]
mod decoders;
mod layouts;

use super::codec::Writer;
use super::*;

#[test]
fn a_head_is_read_and_what_is_not_known_is_named() {
    // The frame is a Kafka Metadata request of version 12. Its header has correlation id 7, client
    // id "c" and no tagged fields. Its body lists one topic named "t", without a topic id or tagged
    // fields.
    let mut frame = b"\0\x03\0\x0c\0\0\0\x07\0\x01c\0\x02".to_vec();
    frame.extend([0; 16]);
    frame.extend(b"\x02t\0\0\0\0");
    let (head, mut rest) = Head::read(&frame).unwrap();
    assert_eq!(
        head,
        Head {
            api: Api::Metadata,
            version: 12,
            correlation: 7,
            client: "c",
            flexible: true
        }
    );
    assert_eq!(
        requests::metadata(&mut rest, 12).unwrap().0,
        requests::WantedTopics::Names(vec!["t".to_owned()])
    );
    let unknown = Head::read(b"\0\x03\0\x63\0\0\0\x07\xff\xff").unwrap_err();
    assert_eq!(
        unknown,
        HeadError::Unknown {
            api: 3,
            version: 99
        }
    );
    let newer = Head::read(b"\0\x12\0\x63\0\0\0\x07\xff\xff").unwrap_err();
    assert_eq!(newer, HeadError::NewerVersions { correlation: 7 });
    assert_eq!(
        Head::read(b"GET / HTTP/1.1").unwrap_err(),
        HeadError::Unknown {
            api: 0x4745,
            version: 0x5420
        }
    );
}

#[test]
fn a_list_that_claims_more_than_there_is_reserves_nothing() {
    // The bytes declare a list of one million topics, but no topic follows.
    let claimed = b"\x00\x0f\x42\x40";
    assert_eq!(
        requests::metadata(&mut Reader::new(claimed, false), 1),
        Err(Malformed)
    );
}

#[test]
fn an_answer_has_its_length_in_front() {
    let mut to = Writer::answer(9, false, true);
    answers::api_versions(&mut to, 3, Code::None, true);
    let bytes = to.finish();
    assert_eq!(
        i32::from_be_bytes(bytes[..4].try_into().unwrap()) as usize,
        bytes.len() - 4
    );
    assert_eq!(&bytes[4..8], 9_i32.to_be_bytes());
    assert_eq!(usize::from(bytes[10]), Api::ALL.len() + 1);
}
