//! Receipts that are damaged, padded, or about something else.

use std::assert_matches;

use bts_client::PublicKey;
use bts_client::tasks::ReceiptError::{
    BadSignature, InvalidCheck, Malformed, Mismatch, OtherType, RepeatedSigner, TooFew,
    UnknownSigner,
};
use bts_client::tasks::{Check, Push, Receipt, Scope};
use data_encoding::BASE64;
use ed25519_dalek::{Signature, VerifyingKey};
use serde_json::{Value, json};

use super::{Outcome, parties, text, verdict};

#[tokio::test]
async fn receipt_is_refused_unless_it_is_intact_and_about_this_output() -> Outcome {
    let [alice, paris, oslo, lima, kyoto, _] = parties("receipts").await;
    let (attesters, queue) = (
        [paris.key, oslo.key, lima.key],
        alice.checked_by(&[&paris, &oslo, &lima]),
    );
    let task = queue.push_with(text("in"), Push::default().id("a")).await?;
    let other = queue.push(text("in")).await?;
    for attester in [&paris, &oslo] {
        attester.answer(text("out")).await;
    }
    let receipt = verdict(&task).await.receipt.ok_or("a receipt")?;
    let verified = receipt.verify(&Scope::of_queue("q"), &attesters, None, "in", "out")?;
    assert_eq!(
        (&verified.signers[..], verified.id.as_str()),
        (&attesters[..2], "a")
    );
    assert_eq!(verified.submitter, bts_link::hex(&alice.key.0));
    let refusal = |attesters: &[_], agree, task: &str, output: &str| {
        receipt
            .verify(&Scope::of_queue("q"), attesters, agree, task, output)
            .err()
    };
    assert_matches!(
        refusal(&attesters, None, "in", "out\n"),
        Some(Mismatch { what: "output", .. })
    );
    assert_matches!(
        refusal(&attesters, None, "a", "out"),
        Some(Mismatch { what: "task", .. })
    );
    assert_matches!(
        refusal(&attesters, Some(3), "in", "out"),
        Some(TooFew { .. })
    );
    assert_matches!(
        refusal(&attesters, Some(1), "in", "out"),
        Some(InvalidCheck(_))
    );
    assert_matches!(
        refusal(&[paris.key, kyoto.key], None, "in", "out"),
        Some(UnknownSigner(_))
    );

    assert_matches!(
        receipt.verify(&Scope::of_queue("q"), &attesters, None, b"in", "out"),
        Err(OtherType { what: "task", .. })
    );
    assert_matches!(
        receipt.verify(&Scope::of_queue("q"), &attesters, None, "in", b"out"),
        Err(OtherType { what: "output", .. })
    );

    let other = json!(verdict(&other).await.receipt);
    check_changed_copies(&json!(receipt), &other, &attesters)
}

/// `other` is the receipt of another task with the same input and output.
fn check_changed_copies(genuine: &Value, other: &Value, attesters: &[PublicKey]) -> Outcome {
    let check = |json: &[u8]| {
        Receipt::from_json(json)?.verify(&Scope::of_queue("q"), attesters, None, "in", "out")
    };
    let changed = |change: &dyn Fn(&mut Value)| {
        let mut json = genuine.clone();
        change(&mut json);
        check(json.to_string().as_bytes()).err()
    };
    let [first, foreign] = [&genuine["signatures"][0], &other["signatures"][1]];
    assert_matches!(
        changed(&|receipt| receipt["signatures"] = json!([first, first])),
        Some(RepeatedSigner(_))
    );
    assert_matches!(
        changed(&|receipt| receipt["signatures"] = json!([first, foreign])),
        Some(BadSignature(_))
    );
    assert_matches!(
        changed(&|receipt| receipt["signatures"] = json!([first])),
        Some(TooFew { .. })
    );
    assert_matches!(
        changed(&|receipt| receipt["more"] = 1.into()),
        Some(Malformed(_))
    );
    let payload = BASE64.decode(genuine["payload"].as_str().ok_or("text")?.as_bytes())?;
    let padded = BASE64.encode(&[&payload[..], b" "].concat());
    assert_matches!(
        changed(&|receipt| receipt["payload"] = padded.as_str().into()),
        Some(Malformed(_))
    );
    let bytes = genuine.to_string().into_bytes();
    assert!(check(&bytes).is_ok() && check(&[&bytes[..], b"x"].concat()).is_err());
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert!(
            check(&bytes[..at]).is_err() && check(&damaged).is_err(),
            "byte {at}"
        );
    }

    // The protocol signs only 48 bytes that begin with `BTS`.
    let signed = [
        format!("DSSEv1 28 application/vnd.in-toto+json {} ", payload.len()).into_bytes(),
        payload,
    ];
    let signature = BASE64.decode(first["sig"].as_str().ok_or("text")?.as_bytes())?;
    VerifyingKey::from_bytes(&attesters[0].0)?
        .verify_strict(&signed.concat(), &Signature::from_slice(&signature)?)?;
    Ok(())
}

#[tokio::test]
async fn no_attester_or_submitter_can_change_how_agreed_bytes_are_read() -> Outcome {
    let [alice, paris, oslo, lima, ..] = parties("typed").await;
    let attesters = [paris.key, oslo.key, lima.key];
    let queue = alice
        .space
        .tasks::<Value, Value>("q")
        .checked(Check::by(attesters))?;
    let task = queue.push(json!("17")).await?;
    paris.answer(text("17")).await;
    for attester in [&oslo, &lima] {
        let worker = attester.space.tasks::<Value, Value>("q").worker();
        worker.until_empty().run(async |input, _| input).await?;
    }
    assert_eq!(task.wait().await?, json!("17"));
    let receipt = task
        .info()
        .await?
        .verdict
        .and_then(|verdict| verdict.receipt)
        .ok_or("a receipt")?;
    assert_eq!(
        receipt
            .verify(&Scope::of_queue("q"), &attesters, None, "17", &text("17"))?
            .signers,
        attesters[1..]
    );
    let untyped = receipt.verify(&Scope::of_queue("q"), &attesters, None, &text("17"), "17");
    assert_matches!(untyped, Err(OtherType { what: "task", .. }));
    Ok(())
}
