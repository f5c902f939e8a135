//! Sends the lines of a file in windows. Each window is claimed in the ledger, sent, and settled together with the next claim, so a
//! restart repeats one window at most. `ledger.rs` has the rules.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};

use super::ledger::{Key, Ledger, Standing};
use super::report::Report;
use super::scan::{Input, Line, Scan};
use super::target::Target;
use crate::commands::{Command, Once, Order, Scope, Sent};
use crate::files::Place;

/// Limits on a window. The first has one line and each next one four times as many, so that a wrong program stops early.
const WINDOW_COMMANDS: usize = 8192;
const WINDOW_BYTES: usize = 16 << 20;
/// A window that takes longer ends the run. A family's commands run one by one, so the longest queue adds to the time.
const DEADLINE: Duration = Duration::from_secs(120);
const DEADLINE_PER_QUEUED: Duration = Duration::from_secs(1);
/// The ledger lists every failure, so `--keep-going` stops after this many.
const FAILURES_MAX: u64 = 1000;

/// Explains [`Ledger::may_be_behind`].
pub(super) const BEHIND: &str = "A recovery or restore may have taken the import's progress back. If lines failed in the lost time, \
                                 they could now count as imported, and their repairs could run twice. Add --trust-progress to go \
                                 on, and if any did fail, check the entities of the lines from the first failure on";

/// How commands are ordered, and how failures are treated.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(super) struct Policy {
    /// Which commands keep the order of their lines.
    #[arg(long, value_enum, default_value_t)]
    pub(super) order: Scope,
    /// Goes on after lines that fail, up to 1000 of them. Their entities' later lines then take effect first.
    #[arg(long)]
    pub(super) keep_going: bool,
    /// Sends commands that failed in an earlier run again, even if their lines have not changed.
    #[arg(long)]
    pub(super) retry: bool,
    /// After a recovery or restore of Berth, goes on without sending the lines again that it may have lost.
    #[arg(long)]
    pub(super) accept_loss: bool,
    /// After a recovery or restore of Berth, goes on although it may have forgotten that lines have failed or were repaired.
    #[arg(long)]
    pub(super) trust_progress: bool,
    /// After a recovery or restore of Berth, does not send the commands to replicated kinds up to this line, because another region
    /// returns their effects. Give 0 if there is no other region. It includes --trust-progress.
    #[arg(long, value_name = "LINE")]
    pub(super) replicated_through: Option<u64>,
}

impl Policy {
    pub(super) fn trusts_progress(self) -> bool {
        self.trust_progress || self.accept_loss || self.replicated_through.is_some()
    }
}

pub(super) struct Importer<'a, T> {
    pub(super) name: &'a str,
    pub(super) policy: Policy,
    pub(super) ledger: Ledger,
    pub(super) target: &'a mut T,
    pub(super) report: &'a mut Report,
}

#[derive(Default)]
struct Window {
    commands: Vec<(Key, Place, Command)>,
    unread: Vec<u64>,
    bytes: usize,
}

/// Whether a window is sent for the first time. If not, an earlier run may have applied any of its commands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Repeated,
}

impl<T: Target> Importer<'_, T> {
    pub(super) async fn run(mut self, input: &Arc<Input>) -> anyhow::Result<()> {
        self.report.earlier = self.ledger.commands;
        let open = input.scan(self.ledger.open_lines());
        if self.ledger.has_commands_in_flight() {
            self.resume(input.scan(self.ledger.lines_in_flight())).await?;
        }
        self.send_all(open).await?;
        self.target.lineage().await?;
        if input.has_changed() {
            bail!("the file was changed meanwhile; run the same command again to check and complete the import");
        }
        Ok(())
    }

    async fn resume(&mut self, mut scan: Scan) -> anyhow::Result<()> {
        let mut commands = Vec::new();
        while let Some(Line { place, commands: own, .. }) = scan.next().await? {
            let own = own.into_iter().flatten().filter(|(key, _)| self.ledger.standing(*key) == Standing::InFlight);
            commands.extend(own.map(|(key, command)| (key, place, command)));
        }
        self.report.earlier = self.report.earlier.saturating_sub(commands.len() as u64);
        self.send(commands, Attempt::Repeated).await
    }

    async fn send_all(&mut self, mut scan: Scan) -> anyhow::Result<()> {
        let mut limit = (self.ledger.commands as usize).clamp(1, WINDOW_COMMANDS);
        loop {
            let mut window = Window::default();
            let end = self.fill(&mut window, &mut scan, limit).await;
            let keys = window.commands.iter().map(|(key, ..)| *key);
            let keys: Vec<Key> = keys.filter(|key| !self.is_doubted(*key)).collect();
            let last_line = window.commands.last().map(|(key, ..)| key.line);
            self.ledger.claim(&keys, &window.unread, sender(self.name, self.target.version().unwrap_or_default()));
            self.ledger.is_by_entity = self.policy.order == Scope::Entity;
            if last_line.is_some() {
                self.target.save(&self.ledger).await?;
            }
            self.send(window.commands, Attempt::First).await?;
            // A failure may have ended the window within its last line.
            self.ledger.trust_before(match end {
                Some(Ok(())) => u64::MAX,
                Some(Err(_)) => last_line.unwrap_or_default(),
                None => last_line.map_or(0, |line| line + 1),
            });
            self.report.show_import(scan.offset);
            if let Some(end) = end {
                if end.is_ok() {
                    self.ledger.replicated_through = None;
                }
                self.target.save(&self.ledger).await?;
                return end;
            }
            limit = (limit * 4).min(WINDOW_COMMANDS);
        }
    }

    /// Returns how the run ends after this window, unless more lines follow.
    async fn fill(&mut self, window: &mut Window, scan: &mut Scan, limit: usize) -> Option<anyhow::Result<()>> {
        while window.commands.len() < limit && window.bytes < WINDOW_BYTES {
            let added = match scan.next().await {
                Ok(Some(line)) => self.add(window, line),
                Ok(None) => return Some(Ok(())),
                Err(error) => Err(error),
            };
            if added.is_err() {
                return Some(added);
            }
        }
        None
    }

    fn add(&mut self, window: &mut Window, line: Line) -> anyhow::Result<()> {
        let commands = match line.commands {
            Ok(commands) => commands,
            Err(cause) => {
                self.report.fail(line.place, &cause);
                self.may_go_on()?;
                window.unread.push(line.number);
                return Ok(());
            }
        };
        self.report.filtered += u64::from(commands.is_empty());
        window.bytes += line.bytes;
        for (key, command) in commands {
            match self.ledger.standing(key) {
                // It could succeed now, and the result would then depend on how often the import was restarted.
                Standing::Failed(cause) if !self.policy.retry => {
                    let cause = if cause.is_empty() { "failed" } else { cause };
                    self.report.fail(line.place, &format!("{cause} (in an earlier run; --retry sends it again)"));
                    self.may_go_on()?;
                }
                Standing::Unsent | Standing::Failed(_) | Standing::Doubted => {
                    window.commands.push((key, line.place, command));
                }
                Standing::InFlight | Standing::Done => {}
            }
        }
        Ok(())
    }

    /// Sends claimed commands, and settles them. The ledger is stored only if there is a failure.
    async fn send(&mut self, commands: Vec<(Key, Place, Command)>, attempt: Attempt) -> anyhow::Result<()> {
        let sender: Arc<str> = self.ledger.sender.as_str().into();
        let order = |(key, place, command): (Key, Place, Command)| {
            let sender = self.ledger.own_sender(key).map_or_else(|| sender.clone(), Arc::from);
            let once = Once::Sequence { sender, offset: key.line, output: key.output.into() };
            ((key, place), Order { command, once })
        };
        let (mut keys, mut orders): (Vec<_>, Vec<_>) = commands.into_iter().map(order).unzip();
        while !orders.is_empty() {
            let sent = tokio::time::timeout(deadline(&orders), self.deliver(&keys, &orders)).await.ok();
            let sent = sent.context("Berth has not answered for minutes; the same command continues the import")??;
            if attempt == Attempt::First && !self.policy.trusts_progress() && self.were_sent_before(&keys, &sent) {
                self.ledger.may_be_behind = true;
                self.target.save(&self.ledger).await?;
                bail!("Berth has had commands that this import has no record of sending. {BEHIND}");
            }
            let failed_before = self.report.failed;
            let stopped = self.count(&keys, &sent, attempt);
            let has_failures = self.report.failed > failed_before;
            if let Err(error) = stopped.and_then(|()| if has_failures { self.may_go_on() } else { Ok(()) }) {
                self.hold_back(&keys, &orders, &sent, attempt);
                self.target.save(&self.ledger).await?;
                return Err(error);
            }
            if has_failures {
                self.target.save(&self.ledger).await?;
            }
            let waiting = keys.into_iter().zip(orders).zip(sent).filter(|(_, sent)| matches!(sent, Sent::NotSent));
            (keys, orders) = waiting.map(|(waiting, _)| waiting).unzip();
        }
        self.ledger.settle(&[]);
        Ok(())
    }

    /// Sends the orders, except those whose effects another region returns.
    async fn deliver(&mut self, keys: &[(Key, Place)], orders: &[Order]) -> anyhow::Result<Vec<Sent>> {
        let scope = self.scope();
        let Some(last) = self.ledger.replicated_through else { return self.target.send(orders, scope).await };
        let (mut are_returned, mut rest) = (Vec::new(), Vec::new());
        for ((key, _), order) in keys.iter().zip(orders) {
            let is_returned = key.line <= last && self.target.is_replicated(order.command.entity().0).await?;
            are_returned.push(is_returned);
            rest.extend((!is_returned).then(|| order.clone()));
        }
        let mut sent = self.target.send(&rest, scope).await?.into_iter();
        let outcome = |is_returned| if is_returned { Sent::Applied } else { sent.next().unwrap_or(Sent::NotSent) };
        Ok(are_returned.into_iter().map(outcome).collect())
    }

    /// Whether Berth knew commands that were claimed only now, as it does if a restore has lost the whole ledger. A retry
    /// during a failover counts as a repetition too, so only a whole window of them in a new import shows that.
    fn were_sent_before(&self, keys: &[(Key, Place)], sent: &[Sent]) -> bool {
        let new = keys.iter().zip(sent).filter(|((key, _), _)| !self.is_doubted(*key));
        let new: Vec<&Sent> = new.map(|(_, sent)| sent).collect();
        let are_repeated = !new.is_empty() && new.iter().all(|sent| **sent == Sent::Repeated);
        new.contains(&&Sent::Passed) || (are_repeated && self.report.earlier == 0)
    }

    /// Reports the outcomes, and releases the commands that failed. Returns an error if no further command should be sent.
    fn count(&mut self, keys: &[(Key, Place)], sent: &[Sent], attempt: Attempt) -> anyhow::Result<()> {
        let mut stopped = None;
        for (&(key, place), sent) in keys.iter().zip(sent) {
            let is_doubted = self.is_doubted(key);
            if is_doubted && matches!(sent, Sent::Applied | Sent::Repeated | Sent::Passed | Sent::Failed(_)) {
                self.report.earlier = self.report.earlier.saturating_sub(1);
            }
            match sent {
                Sent::Repeated | Sent::Passed if attempt == Attempt::Repeated || is_doubted => self.report.earlier += 1,
                Sent::Applied | Sent::Repeated | Sent::Passed => self.report.applied += 1,
                Sent::Failed(cause) => {
                    self.report.fail(place, cause);
                    self.ledger.release(key, Some(cause));
                }
                Sent::Stopped { cause, .. } if stopped.is_none() => stopped = Some(anyhow!("{place}: {cause}")),
                Sent::Stopped { .. } | Sent::NotSent => {}
            }
        }
        stopped.map_or(Ok(()), Err)
    }

    /// Ends a window early. Commands that certainly had no effect are released, so that their lines can still be changed.
    fn hold_back(&mut self, keys: &[(Key, Place)], orders: &[Order], sent: &[Sent], attempt: Attempt) {
        let (mut are_blocked, mut unknown) = (Vec::<bool>::with_capacity(sent.len()), Vec::new());
        for ((&(key, _), earlier), sent) in keys.iter().zip(self.scope().predecessors(orders)).zip(sent) {
            let follows_failure = earlier.iter().any(|place| are_blocked[*place]);
            are_blocked.push(follows_failure || matches!(sent, Sent::Failed(_)));
            match sent {
                Sent::Applied | Sent::Repeated | Sent::Passed | Sent::Failed(_) => {}
                // It stays in doubt, and may have taken effect long ago.
                _ if self.is_doubted(key) => {}
                // No run gets past a failure without storing it.
                Sent::NotSent if follows_failure => self.ledger.release(key, None),
                Sent::NotSent | Sent::Stopped { may_have_applied: false, .. } if attempt == Attempt::First => {
                    self.ledger.release(key, None);
                }
                Sent::NotSent | Sent::Stopped { .. } => unknown.push(key),
            }
        }
        self.ledger.settle(&unknown);
    }

    /// The order of the commands in flight, which an earlier run may have chosen.
    fn scope(&self) -> Scope {
        if self.ledger.is_by_entity { Scope::Entity } else { Scope::Family }
    }

    fn is_doubted(&self, key: Key) -> bool {
        self.ledger.standing(key) == Standing::Doubted
    }

    /// Decides what follows a failure.
    fn may_go_on(&self) -> anyhow::Result<()> {
        const REMEDY: &str = "repair or empty the failed lines, and run the same command again";
        match self.policy.keep_going {
            true if self.report.failed <= FAILURES_MAX => Ok(()),
            true => bail!("it has stopped after more than {FAILURES_MAX} failures; {REMEDY}"),
            false => bail!("it has stopped at a failure; {REMEDY}, or add --keep-going"),
        }
    }
}

fn deadline(orders: &[Order]) -> Duration {
    let mut queued = HashMap::new();
    orders.iter().for_each(|order| *queued.entry(order.command.family()).or_insert(0) += 1);
    DEADLINE + DEADLINE_PER_QUEUED * queued.into_values().max().unwrap_or(0)
}

/// A sender that has never been used, because the ledger's version never repeats. Doubling keeps it apart from other names.
pub(super) fn sender(name: &str, version: u64) -> String {
    let name = name.replace('#', "##");
    if version == 1 { name } else { format!("{name}#{version}") }
}
