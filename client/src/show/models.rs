//! Formats models, their versions and their history.

use super::describe::DescriptionBuilder;
use super::human::{self, or_nothing, since, timestamp};
use super::table::{Table, fixed};
use ef_proto::model::{CHAMPION, shown_share};
use ef_proto::wire::generated::control::{ModelChange, ModelDescription, ModelState, ModelUse};
use ef_registry::rollout;

pub fn state(model: &ModelDescription) -> ModelState {
    model.change.as_ref().and_then(|change| change.state.clone()).unwrap_or_default()
}

/// Formats a version number; a dash for 0, which means no version.
fn number(version: u32) -> String {
    if version == 0 { or_nothing("") } else { version.to_string() }
}

/// Replaces the parts of a description that a registry does not store.
const UNKNOWN: &str = "unknown with --registry, because only a coordinator knows which jobs use a model; connect to the \
 coordinator, or to a job started with `efctl run --listen`";

pub fn list(models: &[ModelDescription], now_ms: u64) -> Table {
    listed(models, true, now_ms)
}

/// Like [`list`], for models read directly from a registry, which does not know the jobs that use them.
pub fn list_stored(models: &[ModelDescription], now_ms: u64) -> Table {
    listed(models, false, now_ms)
}

fn listed(models: &[ModelDescription], knows_jobs: bool, now_ms: u64) -> Table {
    Table::of(models, |model| {
        let ModelState { aliases, rollout, .. } = state(model);
        let uses = model.uses.iter().filter(|used| used.scores).count();
        vec![
            fixed("NAME", &model.name),
            fixed("CHAMPION", number(aliases.get(CHAMPION).copied().unwrap_or(0))),
            fixed("CANDIDATE", number(rollout.map_or(0, |rollout| rollout.candidate))),
            fixed("NEWEST", number(model.versions.last().map_or(0, |version| version.number))),
            fixed("USES", if knows_jobs { uses.to_string() } else { "unknown".into() }),
            fixed("CHANGED", since(now_ms, model.change.as_ref().map_or(0, |change| change.at_ms))),
        ]
    })
}

pub fn history(changes: &[ModelChange]) -> Table {
    Table::of(changes, |change| {
        vec![
            fixed("ENTRY", change.number),
            fixed("TIME", timestamp(change.at_ms)),
            fixed("KIND", &change.kind),
            fixed("BY", or_nothing(&change.by)),
            fixed("MESSAGE", &change.message),
        ]
    })
}

/// Names the job that uses a model, such as ``job `alerts` at site `plant-a` ``.
pub fn user(used: &ModelUse) -> String {
    let at = if used.site.is_empty() { String::new() } else { format!(" at site `{}`", used.site) };
    human::line(&format!("job `{}`{at}", used.job))
}

/// The part of a description that the registry stores. `waits` is what the rollout is waiting for.
fn stored(model: &ModelDescription, waits: &str, now_ms: u64) -> DescriptionBuilder {
    let mut page = DescriptionBuilder::default();
    let ModelState { aliases, rollout, learned, learner_paused, held_back, .. } = state(model);
    let champion = model.versions.iter().find(|version| aliases.get(CHAMPION) == Some(&version.number));
    let verdict = format!("version {learned} is held back: {held_back}");
    let learner = match (learned, learner_paused) {
        (0, _) => "",
        (_, true) => "only registers new model versions, without rolling them out, until the next promotion",
        (_, false) if held_back.is_empty() => "publishes its versions",
        (_, false) => &verdict,
    };

    let text = |text: &str| or_nothing(&human::line(text));
    page.fields([
        ("Name", text(&model.name)),
        ("Graph", text(champion.map_or("", |version| &version.signature))),
        ("Last change", text(model.change.as_ref().map_or("", |change| &change.message))),
        ("Rollout", text(&rollout.as_ref().map(rollout::shown).unwrap_or_default())),
        ("Waits for", text(waits)),
        ("Learner", text(learner)),
    ]);

    let versions = Table::of(&model.versions, |version| {
        let names = aliases.iter().filter(|(_, number)| **number == version.number).map(|(alias, _)| alias.as_str());
        vec![
            fixed("VERSION", version.number),
            fixed("ALIASES", or_nothing(&names.collect::<Vec<_>>().join(","))),
            fixed("AGE", since(now_ms, version.at_ms)),
            fixed("SIZE", human::size(version.bytes)),
            fixed("SHA256", version.sha256.chars().take(12).collect::<String>()),
            fixed("BY", or_nothing(&version.by)),
            fixed("SOURCE", or_nothing(&version.source)),
        ]
    });

    page.table("Versions", &versions);
    if let Some(version) = model.versions.iter().rfind(|version| !version.compared.is_empty()) {
        let compared = Table::of(&version.compared, |algorithm| {
            vec![
                fixed("VERSION", version.number),
                fixed("ALGORITHM", &algorithm.name),
                fixed("LOSS", format_args!("{:.5}", algorithm.loss)),
                fixed("CHOSEN", or_nothing(if algorithm.chosen { "yes" } else { "" })),
            ]
        });
        page.table("Algorithms", &compared);
    }
    page
}

/// Like [`describe`], for a model read directly from a registry, which knows neither its jobs nor their counts.
pub fn describe_stored(model: &ModelDescription, now_ms: u64) -> String {
    let mut page = stored(model, if state(model).rollout.is_some() { UNKNOWN } else { "" }, now_ms);
    page.section("Uses", UNKNOWN);
    page.section("Guards", UNKNOWN);
    page.into()
}

pub fn describe(model: &ModelDescription, now_ms: u64) -> String {
    let mut page = stored(model, &model.waits, now_ms);
    let uses = Table::of(model.uses.iter().filter(|used| used.scores), |used| {
        let candidate = (used.candidate > 0).then(|| format!("{} {}", used.candidate, shown_share(used.share)));
        vec![
            fixed("JOB", &used.job),
            fixed("SITE", or_nothing(&used.site)),
            fixed("VERSION", number(used.version)),
            fixed("CANDIDATE", or_nothing(&candidate.unwrap_or_default())),
            fixed("AFTER-CHECKPOINT", used.since_epoch),
            fixed("STATE", &used.state),
            fixed("REASON", or_nothing(&used.reason)),
        ]
    });

    page.table("Uses", &uses);
    let is_shown = |number: u32| model.versions.iter().any(|version| version.number == number);
    let guards = Table::of(model.tallies.iter().filter(|tally| is_shown(tally.version)), |tally| {
        vec![
            fixed("VERSION", tally.version),
            fixed("GUARD", &tally.guard),
            fixed("ROWS", tally.rows),
            fixed("COUNTED", tally.bad),
            fixed("SHARE", format_args!("{:.2}%", 100.0 * tally.bad as f64 / tally.rows.max(1) as f64)),
        ]
    });

    page.table("Guards", &guards);
    page.into()
}
