//! These checks test the publisher of a broker.

use super::Setup;
use crate::broker::{FailureKind, PublishingBroker};

/// Checks that a confirmation names the message's stream and sequence. A repeated message is either recognised, or
/// stored again.
pub async fn a_confirmation_names_the_position<B: PublishingBroker>(setup: Setup<B>) {
    let publisher = setup.broker.publisher().await.expect("a publisher");
    assert!(publisher.connection().is_some());
    let message = setup.message("once");
    let first = publisher.publish(message.clone()).await.expect("published");
    let again = publisher.publish(message).await.expect("published");
    assert!(!first.duplicate);
    assert_eq!(first.stream, again.stream);
    assert_eq!(again.duplicate, again.sequence == first.sequence);
    let other = setup.message("other");
    let other = publisher.publish(other).await.expect("published");
    assert!(other.sequence > again.sequence);
}

/// Checks that a message with an illegal subject fails as rejected, and that later messages are still published.
pub async fn a_bad_subject_is_rejected_alone<B: PublishingBroker>(setup: Setup<B>) {
    let publisher = setup.broker.publisher().await.expect("a publisher");
    for subject in ["", "a b", "a..b", ".a", "a.", "a.*", "a.>", "a\r\nPUB x 0"] {
        let mut message = setup.message("bad");
        message.subject = subject.to_owned();
        let failure = publisher.publish(message).await.expect_err(subject);
        assert_eq!(
            failure.kind(),
            FailureKind::Rejected,
            "{subject:?}: {failure}"
        );
    }
    publisher
        .publish(setup.message("good"))
        .await
        .expect("published");
}
