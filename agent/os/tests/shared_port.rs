//! This test has a process of its own, because a child that another test starts would keep its closed sockets open.

use primacy_os::shared_port::prefer_second_listener;
use rustix::net::{AddressFamily, SocketType, sockopt};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream};

fn listen(address: SocketAddr) -> TcpListener {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
    sockopt::set_socket_reuseport(&socket, true).expect("the option");
    rustix::net::bind(&socket, &address).expect("the address");
    rustix::net::listen(&socket, 100).expect("a queue");
    TcpListener::from(socket)
}

#[test]
fn each_newer_listener_gets_all_connections() {
    let mut older = listen("127.0.0.1:0".parse().unwrap());
    let address = older.local_addr().unwrap();
    prefer_second_listener(address).unwrap();
    for _ in 0..3 {
        let newer = listen(address);
        let _clients: Vec<TcpStream> = (0..20).map(|_| TcpStream::connect(address).unwrap()).collect();
        older.set_nonblocking(true).unwrap();
        assert_eq!(older.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
        (0..20).for_each(|_| drop(newer.accept().unwrap()));
        older = newer;
    }
}
