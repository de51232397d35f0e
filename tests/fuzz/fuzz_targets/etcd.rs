//! The requests of the etcd listener, as gRPC and as its gateway's JSON.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = quorate_etcd::decode_requests(bytes);
});
