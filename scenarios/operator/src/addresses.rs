//! Where a host's node and its program listen.

pub const HTTP: &str = "127.0.0.1:4480";
pub const ETCD: &str = "127.0.0.1:2379";
pub const INGRESS: &str = "127.0.0.1:80";
pub const INGRESS_OPTIONS: &str = " --ingress-http 0.0.0.0:80 --ingress-https off";
pub const SHOP_NAME: &str = "shop.example.com";
pub const SHOP_PORT: u16 = 8080;
