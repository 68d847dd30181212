//! Tests that only large, repetitive values are compressed, and that a store without compression reads them.

use super::*;

#[test]
fn repetitive_values_are_compressed_and_restored() {
    let mut world = World::new();
    let mut store = world.open(0..GROUPS, &[]);
    let mut rng = SmallRng::seed_from_u64(1);
    let random: Vec<u8> = (0..16 << 10).map(|_| rng.random()).collect();
    let repetitive = random[..256].repeat(64);

    for (value, should_compress) in
        [(&[0; 512][..], false), (&repetitive[..], true), (&random[..], false), (&repetitive[..], true)]
    {
        (0..(512 << 10) / value.len()).for_each(|_| store.sample_compression(value).unwrap());
        assert_eq!(store.compression.should_compress, should_compress);
    }

    // The first writes become a file of their own, and the others go through the memtable.
    let mut model = Model::new();
    for numbers in [0..100u32, 100..130] {
        for key in numbers.map(u32::to_be_bytes) {
            store.put(&key, &repetitive).unwrap();
            model.insert(key.to_vec(), repetitive.clone());
        }
        store.flush_writes().unwrap();
    }

    let state = world.upload(store.snapshot().unwrap(), 0, 1);
    assert!(store.db.live_files().unwrap().iter().map(|file| file.size).sum::<usize>() < 100_000);
    assert!(contents(&mut world.open(0..GROUPS, &[state])) == model);
}
