//! A simulated process: the real mirror state machine, a client that can send arbitrary messages,
//! and a host that measures its disk periodically.

mod lies;

use quorate_core::machine::{Cx, Effect, Effects, Input, Machine, NodeId, Time};
use quorate_core::mirror::statement::{Receipt, Signed, Statement};
use quorate_core::mirror::{Command, Event, Message, Mirror, Record};

use super::FalseReply;
use super::owner::OwnerChecker;
use super::reference::MirrorChecker;

/// A command for a simulated process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ProcessCommand {
    /// A command for the mirror state machine.
    Reception(Command),
    /// Sends this message, bypassing the state machine.
    Say(NodeId, Box<Message>),
    /// Starts (`true`) or stops answering every request with a forged receipt.
    Forge(bool),
    /// Sends this false message before the next reply.
    Tell(FalseReply),
    /// Makes the host measure the disk.
    Look,
}

/// An event of a simulated process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ProcessEvent {
    /// An event of the mirror state machine.
    Reception(Event),
    /// The host should measure the disk.
    Look,
}

/// A mirror state machine with its checkers and its ability to lie.
#[derive(Clone, Debug)]
pub struct MirrorProcess {
    pub(super) mirror: Mirror,
    /// The step checker.
    pub(super) seen: MirrorChecker,
    /// The step checker for the node's role as an owner.
    owner: OwnerChecker,
    /// The seed of the node's key.
    seed: [u8; 32],
    forges: bool,
    false_reply: Option<FalseReply>,
}

impl MirrorProcess {
    pub(super) fn new(mirror: Mirror, seen: MirrorChecker, seed: [u8; 32]) -> MirrorProcess {
        MirrorProcess {
            mirror,
            seen,
            owner: OwnerChecker::default(),
            seed,
            forges: false,
            false_reply: None,
        }
    }
}

/// Returns a receipt for the request `request`, signed with the wrong key.
fn forged(me: NodeId, owner: NodeId, cx: Cx, request: &Message) -> Option<Message> {
    let Message::Ask { serial, founding, .. } = request else { return None };
    let receipt = Receipt {
        mirror: me,
        owner,
        store: founding.store(),
        serial: *serial,
        tips: Vec::new(),
        entries: u64::MAX,
        bytes: 0,
        lease_ms: u64::MAX,
        at: cx.wall,
    };
    let forger = crate::memo::remembered_identity([251; 32]);
    Some(Message::Receipt(Signed::sign(&forger, Statement::Receipt(receipt))))
}

impl Machine for MirrorProcess {
    type Message = Message;
    type Record = Record;
    type Command = ProcessCommand;
    type Event = ProcessEvent;

    fn restore(&mut self, record: Record) {
        self.seen.restores(&record);
        self.owner.note(&record.body);
        self.mirror.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let input = match input.try_cast::<Mirror>() {
            Ok(input) => input,
            Err(ProcessCommand::Reception(command)) => Input::Command(command),
            Err(ProcessCommand::Say(to, message)) => return fx.send_now(to, *message),
            Err(ProcessCommand::Forge(forges)) => return self.forges = forges,
            Err(ProcessCommand::Tell(kind)) => return self.false_reply = Some(kind),
            Err(ProcessCommand::Look) => return fx.emit_now(ProcessEvent::Look),
        };
        if let Input::Message { from, message } = &input
            && self.forges
        {
            let forged = forged(cx.me, *from, cx, message);
            forged.into_iter().for_each(|forged| fx.send_now(*from, forged));
        }
        if let Input::Message { from, message } = &input
            && let Some(lie) = self
                .false_reply
                .and_then(|kind| lies::false_message(kind, self.seed, *from, message))
        {
            self.false_reply = None;
            fx.send_now(*from, lie);
        }
        self.seen.on_input(cx, &input);
        let mut effects: Vec<Effect<Mirror>> = Vec::new();
        self.mirror.handle(cx, input.clone(), &mut effects);
        for effect in &effects {
            match effect {
                Effect::Persist(record) => self.seen.writes(record),
                Effect::Send { to, message, .. } => self.seen.sends(*to, message),
                Effect::Emit { event, .. } => self.seen.on_event(event),
                _ => {}
            }
        }
        let verdict = self.owner.judge(cx, &input, &effects, &self.mirror);
        self.seen.judge(|| "as an owner".to_owned(), verdict);
        self.seen.after_step(&self.mirror);
        effects.into_iter().for_each(|effect| effect.apply_with(fx, ProcessEvent::Reception));
    }

    fn deadline(&self) -> Option<Time> {
        self.mirror.deadline()
    }

    fn check(&self) {
        self.mirror.check();
    }
}
