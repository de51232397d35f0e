//! Puts a deploy's questions to the user at a terminal, or else names the options that answer them.

use quorate_control::protocol::Failure;
use quorate_core::apps::stack::plan::{Choice, Question, Topic};
use quorate_platform::sys::{self, IsTerminal};

use crate::cli::output::{Output, note};
use crate::cli::prompt::prompt;
use crate::cli::text::plain;

/// Returns the user's answers to the questions in a refusal. Fails if it has none, or without a terminal.
pub(super) fn answer(refusal: Failure, out: &Output) -> Result<Vec<Choice>, Failure> {
    let questions = refusal.questions();
    if questions.is_empty() || out.is_json() {
        return Err(refusal);
    }
    if !sys::stdin().is_terminal() || !sys::stderr().is_terminal() {
        questions.iter().for_each(|it| show(it, |_| String::new()));
        let message =
            "nothing was deployed: repeat the command with an answer to each question".to_owned();
        return Err(Failure { message, ..refusal });
    }

    let answer = |question| {
        show(question, |number| format!("{number}. "));
        ask(question).ok_or_else(|| Failure::refused("cancelled; nothing was deployed"))
    };
    questions.iter().map(answer).collect()
}

/// Like [`answer`], for a definition, whose questions are all answered with `--without`. Returns its values.
pub(super) fn answer_without(refusal: Failure, out: &Output) -> Result<Vec<String>, Failure> {
    Ok(answer(refusal, out)?.into_iter().flat_map(|it| it.values).collect())
}

fn show(question: &Question, label: impl Fn(usize) -> String) {
    note(&format!("question: {}", plain(&question.to_string())));
    for (index, choice) in question.choices().iter().enumerate() {
        note(&format!("  {}{}", label(index + 1), plain(&choice.describe())));
    }
}

/// Returns `None` for an empty line.
fn ask(question: &Question) -> Option<Choice> {
    let choices = question.choices();
    loop {
        let typed = prompt("Type the number of an answer, or nothing to cancel:")?;
        let index = typed.parse::<usize>().ok().and_then(|it| it.checked_sub(1));
        let Some(mut choice) = index.and_then(|it| choices.get(it)).cloned() else { continue };
        if question.topic == Topic::Site
            && let Some(service) = choice.values[0].strip_suffix(":PORT")
        {
            choice.values = vec![format!("{service}:{}", prompt("The port of its container:")?)];
        }
        return Some(choice);
    }
}
