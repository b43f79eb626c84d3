//! A dry run: tells the sender what its transfer would do here, and where it would be refused or fail.

use banyan_library::{Effects, Outcome, raw_names::shown};

use super::{
    Incoming,
    commit::{WHAT_MAKES_WAY, failure, plan, remark_on},
    destination::Destination,
    preparing::{Progress, SpaceCheck},
};
use crate::library::{error::LibraryError, jobs::Job, receiver::Receiver};

/// Maximum number of paths that a dry run lists. With the longest paths, the answer fits into that for a manifest.
const LISTED_MAX: usize = 10_000;

impl Receiver {
    /// Notes what the transfer would change at `to`, and fails as the transfer would. Blocks.
    pub(super) fn dry_run(&self, job: &Job, incoming: Incoming, to: &Destination) -> Result<(), LibraryError> {
        let unknown = || LibraryError::NoSource(format!("the links of {}", job.name));
        let overwrite = incoming.options().overwrite;
        let incoming = self.without_hidden_copies(incoming, to);
        let library = &to.root.library;
        let made = incoming.known_made(to).ok_or_else(unknown)?;
        let mut progress = Progress::default();
        progress.next_step((&incoming, to), SpaceCheck::default(), job)?;
        let update = plan(&incoming, to, made, (&mut progress.survey, None), job)?.ok_or_else(unknown)?;

        let (effects, listed) = library.forecast(&update)?;
        let (shortfall, stayed) = (effects.shortfall("would arrive"), effects.remark_on_stayed());
        let Effects { changes, set_aside, postpones_removals, .. } = effects;
        remark_on(job, &update);
        let first = listed.iter().take(LISTED_MAX).map(|(change, path)| (*change, shown(path))).collect();
        incoming.note_outcome(job, to, Outcome { changes, listed: first, ..Outcome::default() });
        if listed.len() > LISTED_MAX {
            job.add_remark(format!("{} more paths would change", listed.len() - LISTED_MAX));
        }
        let set_aside = set_aside.after(&format!("{WHAT_MAKES_WAY} would become"));
        for remark in [set_aside, stayed].into_iter().flatten() {
            job.add_remark(remark);
        }
        if let Some(text) = shortfall {
            return Err(failure(job, text, postpones_removals));
        }
        if let Some(delivered) = self.forecast_delivery((&to.root, update.record()), changes.is_any(), overwrite)? {
            delivered.tell(job, "would become");
        }
        Ok(())
    }
}
