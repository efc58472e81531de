//! The person on call, who does what `docs/controller.md` says.

use kwdb_scale::controller::Alert;
use kwdb_scale::{Change, Cure, Error};

use super::site::one_host_per_zone;
use super::{HOUR, Year};
use crate::Checked;
use crate::action::Host;
use crate::nodes::Node;

impl Year<'_> {
    /// Deals with one alert that has stood for two hours.
    pub(super) async fn answer_pages(&mut self) -> Checked {
        let now = self.scene.world.now();
        let is_due = |alert: &&Alert| {
            self.site.state().pages.get(alert.kind()).is_some_and(|at| now >= *at + 2 * HOUR)
        };
        let Some(alert) = self.controller.alerts().iter().find(is_due).cloned() else { return Ok(()) };

        self.scene.probe.note(format_args!("  the person answers {}", alert.kind()));
        self.site.state().pages.insert(alert.kind(), now);
        self.cure(&alert).await.map_err(|error| format!("3: the cure for {} fails: {error}", alert.kind()))
    }

    async fn cure(&mut self, alert: &Alert) -> Result<(), Error> {
        match alert {
            Alert::NoSpare(host) => self.list_spare_beside(Host::from_name(host)),
            Alert::SeveralDown(_) | Alert::TooManyRepairs(_) | Alert::Stuck { .. } => {
                self.replace_by_hand().await?
            }
            Alert::Unfinished { operation, cures, .. } => self.resume_or_undo(operation, cures).await?,
            Alert::ZoneMajority { token, .. } if self.random.one_in(4) => {
                self.site.state().released.push(token.clone());
                self.site.state().must_survive_zone = false;
            }
            Alert::ZoneMajority { .. } => self.even_out_zones(),
            // The other causes end with their outage.
            _ => {}
        }
        Ok(())
    }

    /// Replaces all lost machines in one command, with hosts of the smallest zone.
    async fn replace_by_hand(&self) -> Result<(), Error> {
        let dead = self.scene.nodes(Node::is_dead);
        if dead.is_empty() || !dead.iter().all(|node| self.site.state().lost.contains(&node.machine())) {
            return Ok(());
        }

        let wanted = self.site.state().members.len();
        let hosts = (self.site.live_hosts().len()..wanted).map(|_| self.buy_for_smallest_zone().name());
        let change = Change::replace(dead.iter().map(|node| node.id), hosts).gone().await_balance(false);

        let plan = self.cluster.plan(change).await?;
        self.cluster.start(plan).await?.wait().await.unwrap();
        Ok(())
    }

    async fn resume_or_undo(&self, id: &str, cures: &[Cure]) -> Result<(), Error> {
        let history = self.cluster.history().await?;
        let past = history.get(id).unwrap();

        let operation = if cures.contains(&Cure::Resume(id.to_owned())) {
            self.cluster.resume(past).await?
        } else {
            self.site.state().undone_spares.extend(past.ledger().joined.keys().cloned());
            self.cluster.undo_with(past, Default::default()).await?
        };
        operation.wait().await.unwrap();
        Ok(())
    }

    /// Lists the members by their own hosts, and swaps one of the largest zone.
    fn even_out_zones(&self) {
        let hosts = self.site.live_hosts();
        let is_swapping = self.site.state().swaps.iter().any(|swap| hosts.contains(&swap.old));
        if is_swapping {
            return;
        }

        let old = *hosts.iter().max_by_key(|host| self.site.count_members_beside(**host)).unwrap();
        self.site.state().members = hosts;
        self.site.swap(old, self.buy_for_smallest_zone());
    }

    fn buy_for_smallest_zone(&self) -> Host {
        let neighbour = one_host_per_zone().min_by_key(|host| self.site.count_members_beside(*host));
        self.buy_machine_beside(neighbour.unwrap())
    }

    /// Wipes the lost machines, and lists them as spares.
    pub(super) async fn reuse_lost_machines(&self) -> Checked {
        self.scene.world.heal();
        let mut lost = std::mem::take(&mut self.site.state().lost);

        // A spare that has proven needless is removed with its data.
        if self.site.state().has_needless_spare {
            let removed = self.scene.nodes(Node::is_removed).into_iter().map(|node| node.machine());
            lost.extend(removed.filter(|host| self.site.state().spares.contains(host)));
        }

        for machine in lost {
            let node = self.scene.nodes(|node| node.machine() == machine).pop().unwrap();
            if node.is_up {
                continue;
            }

            // A machine can be listed twice, or be lost again before it has had another node.
            let store = node.host.store_key(&node.host.stores[0]);
            let is_wiped = self.scene.world.cluster().store_files(&store).is_empty();
            if !is_wiped {
                let answer = self.cluster.safe_to_wipe([node.id]).await.map_err(|error| error.to_string())?;
                if !answer.is_yes() {
                    return Err(format!("3: a lost machine cannot be used again: {answer}"));
                }
                self.scene.world.cluster().wipe_store(&store);
            }

            let spares = &mut self.site.state().spares;
            spares.retain(|spare| *spare != machine);
            spares.push(machine);
        }
        Ok(())
    }
}
