//! Divides the items that wait for the log among entries.

/// Divides items into consecutive batches of at most `limit_bytes`. A larger item is a batch of its own.
pub(crate) fn by_size<T>(
    items: Vec<T>,
    limit_bytes: usize,
    bytes: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let (mut batches, mut batch_bytes) = (Vec::<Vec<T>>::new(), 0);
    for item in items {
        let item_bytes = bytes(&item);
        batch_bytes += item_bytes;
        match batches.last_mut().filter(|_| batch_bytes <= limit_bytes) {
            Some(batch) => batch.push(item),
            None => {
                batches.push(vec![item]);
                batch_bytes = item_bytes;
            }
        }
    }
    batches
}
