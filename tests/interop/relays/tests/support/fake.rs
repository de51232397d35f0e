//! A scripted, misbehaving Nostr relay. It replays the given events in order on every request, and
//! accepts every publication.

use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;

/// A running fake relay: its URL, and the messages that it has received.
pub struct Fake {
    pub url: String,
    pub said: mpsc::UnboundedReceiver<String>,
}

/// The fake relay's behaviour.
#[derive(Clone, Default)]
pub struct Script {
    /// Events returned for every subscription to votes.
    pub signals: Vec<String>,
    /// Raw messages sent before those events.
    pub raw: Vec<Message>,
    /// Whether to send EOSE after the stored events.
    pub names_end: bool,
}

impl Fake {
    pub async fn start(script: Script) -> Fake {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("ws://{}", listener.local_addr().unwrap());
        let (sender, said) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, script.clone(), sender.clone()));
            }
        });
        Fake { url, said }
    }
}

async fn serve(stream: TcpStream, script: Script, said: mpsc::UnboundedSender<String>) {
    let Ok(mut socket) = tokio_tungstenite::accept_async(stream).await else { return };
    while let Some(Ok(Message::Text(text))) = socket.next().await {
        let _ = said.send(text.to_string());
        let message: Value = serde_json::from_str(&text).unwrap();
        let mut answers = Vec::new();
        match message[0].as_str().unwrap() {
            "EVENT" => {
                answers.push(Message::text(json!(["OK", message[1]["id"], true, ""]).to_string()))
            }
            "REQ" => {
                let name = message[1].to_string();
                if message[2]["kinds"][0] == 33_321 {
                    answers.extend(script.raw.clone());
                    let shown = script.signals.iter();
                    answers
                        .extend(shown.map(|it| Message::text(format!(r#"["EVENT",{name},{it}]"#))));
                }
                if script.names_end {
                    answers.push(Message::text(format!(r#"["EOSE",{name}]"#)));
                }
            }
            _ => {}
        }
        for answer in answers {
            if socket.send(answer).await.is_err() {
                return;
            }
        }
    }
}
