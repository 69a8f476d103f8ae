//! A relay on glommio, with one task and one `glommio::net::TcpStream` per connection. It needs Linux with io_uring.
//!
//! ```sh
//! cargo run -p wrs-example-hosts --example glommio_host -- --port 8080
//! ```

#[cfg(target_os = "linux")]
mod relay;

#[cfg(target_os = "linux")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    linux::main()
}

#[cfg(not(target_os = "linux"))]
fn main() -> Result<(), &'static str> {
    Err("glommio requires Linux: run the smol_host example instead")
}

#[cfg(target_os = "linux")]
mod linux {
    use std::error::Error;
    use std::io;
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use std::time::Duration;

    use futures_lite::AsyncWrite;
    use glommio::LocalExecutorBuilder;
    use glommio::net::{TcpListener, TcpStream};

    use crate::relay::{Relay, Runtime, Settings};

    /// glommio 0.9 can go to sleep with runnable tasks if its preemption timer expires while the thread waits for a CPU.
    /// The relay's tasks yield on their own, so the timer is set to a year.
    const PREEMPT_TIMER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

    struct Glommio;

    impl Runtime for Glommio {
        type Stream = TcpStream;

        fn poll_shutdown(stream: &mut TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(stream).poll_close(cx)
        }

        async fn sleep(duration: Duration) {
            glommio::timer::sleep(duration).await;
        }
    }

    pub(crate) fn main() -> Result<(), Box<dyn Error>> {
        let settings = Settings::from_process()?;
        LocalExecutorBuilder::default().preempt_timer(PREEMPT_TIMER).make()?.run(async {
            let listener = TcpListener::bind(settings.address())?;
            let relay = &Relay::<Glommio>::new(settings, listener.local_addr()?)?;
            let accept = async move {
                loop {
                    let accepted = listener.accept().await.and_then(|stream| {
                        stream.set_nodelay(true)?;
                        Ok((stream.peer_addr()?.ip(), stream))
                    });
                    match accepted {
                        Ok((peer, stream)) => drop(glommio::spawn_local(relay.clone().serve(stream, peer)).detach()),
                        Err(error) => relay.accept_failed(error.into()).await,
                    }
                }
            };
            relay.run(accept).await
        })
    }
}
