//! `banyan dismiss`: removes problems from the node's list.

use hyper::Method;

use super::{args::Show, render::table::pairs, show::print_view};
use crate::{
    client::{Outcome, percent_encode},
    views::problems::ProblemList,
};

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The kind of problem, as `banyan status` shows it
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    kind: String,
    /// Dismiss only the problem about this track, peer or path [default: all problems of the kind]
    subject: Option<String>,
    #[command(flatten)]
    show: Show,
}

const EXAMPLES: &str = "EXAMPLES:
  banyan dismiss objects_missing                  acknowledge a loss that you have dealt with
  banyan dismiss camera_down cam/yard             mute it until that camera has returned

EXIT CODES:
  3 no such problem is listed";

pub(crate) async fn dismiss(Args { kind, subject, show }: Args) -> Outcome {
    let mut path = format!("/v1/problems/{}", percent_encode(&kind));
    if let Some(subject) = subject {
        path += &format!("?subject={}", percent_encode(&subject));
    }
    let dismissed: ProblemList = show.at.client()?.call(Method::DELETE, &path).await?;
    print_view(show.format, dismissed, |style, dismissed| {
        let lines: Vec<_> = dismissed.problems.iter().map(|problem| ("dismissed", problem.text.clone())).collect();
        pairs(style, &lines)
    })
}
