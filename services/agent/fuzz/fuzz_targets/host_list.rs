//! Fuzzes the compression of a gang's host list.

#![no_main]

use rowen_api::{host_list, v1::Rendezvous};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    host_list::decompress(bytes);
    let hosts = String::from_utf8_lossy(bytes).split(',').map(str::to_owned).collect();
    let lists = Rendezvous { hosts, ..Rendezvous::default() };
    assert_eq!(host_list::decompress(&host_list::compress(&lists)), Some(lists));
});
