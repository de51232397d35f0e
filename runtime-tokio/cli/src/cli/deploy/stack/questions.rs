//! Puts a deploy's questions to the user at a terminal, or else names the options that answer them.

use std::path::PathBuf;

use quorate_control::protocol::Failure;
use quorate_core::apps::stack::plan::{Answer, Choice, Question, Topic};
use quorate_platform::sys::{self, IsTerminal};
use quorate_stack::Files;

use super::{StackOptions, failure};
use crate::cli::app::print::plain;
use crate::cli::consent::prompt;
use crate::cli::output::{Output, note};

/// Adds the answers to the questions in a refusal to the command. Fails if there is none, or nobody to ask.
pub(super) fn answer(
    refusal: Failure,
    paths: &mut Vec<PathBuf>,
    options: &mut StackOptions,
    out: &Output,
) -> Result<(), Failure> {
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

    for question in &questions {
        show(question, |number| format!("{number}. "));
        let Choice { answer, values, .. } =
            ask(question).ok_or_else(|| Failure::refused("cancelled; nothing was deployed"))?;
        match answer {
            Answer::TakeOver => options.take_over = true,
            Answer::Pull => options.pull = true,
            Answer::Replicate => options.replicate.extend(values),
            Answer::Exclude => options.exclude.extend(values),
            Answer::Without => options.without.extend(values),
            Answer::Publish => options.publish.extend(values),
            Answer::Overwrite => options.overwrite.extend(values),
            Answer::Keep => options.keep.extend(values),
            Answer::Web => options.web = values.into_iter().next(),
            Answer::Files => {
                let directory = Files::new(paths).map_err(failure)?.checkout.directory;
                *paths = values.iter().map(|it| directory.join(it)).collect();
            }
        }
    }
    Ok(())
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
