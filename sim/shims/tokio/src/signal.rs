//! Signals between simulated processes.

pub async fn ctrl_c() -> std::io::Result<()> {
    unix::signal(unix::SignalKind::interrupt())?.recv().await;
    Ok(())
}

pub mod unix {
    pub use tokio::signal::unix::SignalKind;
    use tokio::sync::mpsc;

    use crate::os::Process;

    #[derive(Debug)]
    pub struct Signal(mpsc::UnboundedReceiver<()>);

    pub fn signal(kind: SignalKind) -> std::io::Result<Signal> {
        let (handler, received) = mpsc::unbounded_channel();
        Process::current().state.borrow_mut().handlers.push((kind.as_raw_value(), handler));
        Ok(Signal(received))
    }

    impl Signal {
        pub async fn recv(&mut self) -> Option<()> {
            self.0.recv().await
        }

        pub fn poll_recv(
            &mut self,
            cx: &mut std::task::Context<'_>,
        ) -> std::task::Poll<Option<()>> {
            self.0.poll_recv(cx)
        }
    }
}
