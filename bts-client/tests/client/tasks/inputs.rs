//! Inputs that consist of parts.

use bts_client::tasks::{Batching, Part, TaskState};
use bts_client::{Field, template};

use super::{connect, until, until_count};

#[tokio::test]
async fn large_part_is_stored_once_and_ends_with_its_tasks() {
    let (client, space) = connect("parts").await;
    let tasks = space.tasks::<Field, Field>("q").with_workers([]);
    let anchors = client.space("parts#files").expect("a name");
    let count = async || anchors.count(template![_, _, _, _]).await.expect("a count");
    let (feed, mut map) = tasks.map_unordered().expect("a valid name");
    let large = vec![7; 17_000];
    let inputs = [b"a".to_vec(), b"bts-large-value:".to_vec()]
        .map(|middle| vec![large.clone(), middle, large.clone()]);
    let many: Vec<_> = (0..2000u16)
        .map(|number| number.to_le_bytes().to_vec())
        .collect();
    let inputs = [inputs.as_slice(), &[many]].concat();
    for parts in inputs.clone() {
        feed.send_parts(parts.into_iter().map(Part::new).collect(), Batching::Alone);
    }
    drop(feed);
    until_count(&tasks, TaskState::Waiting, |count| count == 3).await;
    assert_eq!(count().await, 2);

    tokio::spawn(tasks.worker().run(async |input, _| input));
    while let Some(result) = map.next().await {
        let expected = inputs[map.index() as usize].concat();
        assert_eq!(result.expect("a result"), Field::Bytes(expected));
    }
    until(async || count().await == 0).await;
}
