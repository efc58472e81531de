//! Plans an installation, and performs its actions.

use std::collections::{BTreeMap, BTreeSet};

use super::copy::Transfer;
use super::model::{Files, Service, Text};
use super::obstacles;
use super::own_flags::own_flags;
use super::recipe::{Recipe, data_directories, recipe};
use super::remote::{Account, Remote, lines};
use crate::canonical::sha256_hex;
use crate::hosts::reply::{Reply, keyed};
use crate::installation::{
    InstallAction, InstallHost, Installation, NewContainer, NewPath, Obstacle, PathKind,
};
use crate::ports::{HostTransport, PortError, PortErrorKind};
use crate::topology::Address;

/// The file in which plans of older versions set `vm.max_map_count`.
const SYSCTL_FILE: &str = "/etc/sysctl.d/60-kaiwudb.conf";

/// The two hosts of an installation.
pub(crate) struct Installer<'a, H: ?Sized> {
    pub(crate) host: Remote<'a, H>,
    pub(crate) model: Remote<'a, H>,
}

/// Returns the container of a service, as if the host lacked its image.
pub(super) fn container(service: &Service) -> Option<NewContainer> {
    let (file, (image, bytes)) = service.compose().zip(service.image.clone())?;
    Some(NewContainer {
        tag: file.get("image")?.to_owned(),
        image,
        bytes: Some(bytes),
        privileged: file.get("privileged") == Some("true"),
        mounts: file.mounts().filter_map(|mount| mount.node.text()).map(str::to_owned).collect(),
    })
}

fn is_directory(kind: &PathKind) -> bool {
    matches!(kind, PathKind::Directory | PathKind::DataDirectory)
}

/// Returns `true` if the recipe has the same path, of the same kind.
fn is_derived(recipe: &Recipe, new: &NewPath) -> bool {
    recipe.paths.get(&new.path) == Some(&new.kind)
        || new.path == SYSCTL_FILE && new.kind == PathKind::Configuration
}

fn account(installation: &Installation) -> Account<'_> {
    [&installation.user, &installation.group]
}

impl<H: HostTransport + ?Sized> Installer<'_, H> {
    /// Returns what has to be created on the host. Changes nothing. The error lists every obstacle.
    pub(crate) async fn plan(&self) -> Result<Installation, PortError> {
        // The list of members is not known yet, and changes no path.
        let recipe = self.recipe(&Vec::from_iter(self.model.host.rpc_address())).await?;
        let Recipe { paths, service, missing, .. } = &recipe;
        let account = [service.user.as_str(), &service.group];
        let found = self.host.run_target_script(account, &["look"], lines(paths.keys().cloned())).await?;
        let found = Reply::read(&found);
        let existing = self.equal_files(&recipe, &found).await?;
        let mut container = container(service);

        let mut all = obstacles::missing_programs(&recipe);
        all.extend(obstacles::conflicts(paths, &found, &existing));
        let program = service.program().ok().filter(|_| container.is_none());
        let needs = obstacles::required_access(
            program.as_deref(),
            &service.arguments_on_machine(),
            container.is_some(),
        );
        all.extend(obstacles::test_access(&self.host, account, "plan", needs).await?);
        if let Some(container) = container.as_mut().filter(|_| !missing.contains("docker")) {
            all.extend(self.inspect_engine(service, container).await?);
        }
        if !all.is_empty() {
            let all = Vec::from_iter(all.iter().map(|Obstacle { what, cure }| format!("{what} ({cure})")));
            return Err(PortError::new(PortErrorKind::Config, all.join("; ")));
        }

        let is_directory = |path: &str| found.all('D').any(|directory| directory == path);
        let exists = |path: &String, kind: &PathKind| match kind {
            PathKind::Directory => is_directory(path),
            PathKind::DataDirectory => {
                *path == service.home && (found.has("U") || is_directory(path)) && path.starts_with("/home/")
            }
            _ => existing.contains(path),
        };
        let new = paths.iter().filter(|(path, kind)| !exists(path, kind));
        Ok(Installation {
            model: self.model.host.name.clone(),
            user: service.user.clone(),
            group: service.group.clone(),
            home: (!found.has("U")).then(|| service.home.clone()),
            paths: new.map(|(path, kind)| NewPath { path: path.clone(), kind: kind.clone() }).collect(),
            command: Some(recipe.command.clone()),
            limits: service
                .limits()
                .into_iter()
                .chain(recipe.max_map_count.map(|count| format!("vm.max_map_count={count}")))
                .collect(),
            container: container.map(Box::new),
            existing,
        })
    }

    /// Returns the files and links of the host that equal those of the recipe. `found` is the reply to `look`.
    async fn equal_files(&self, recipe: &Recipe, found: &Reply<'_>) -> Result<Vec<String>, PortError> {
        let theirs = BTreeMap::from_iter(found.all('F').zip(found.all('=')));
        let mut ours =
            BTreeMap::from_iter(recipe.texts.iter().map(|file| (file.path.as_str(), sha256_hex(&file.text))));
        let mut programs = vec!["sum"];
        for (path, kind) in recipe.paths.iter().filter(|(path, _)| theirs.contains_key(path.as_str())) {
            match kind {
                PathKind::Link { target } => drop(ours.insert(path, format!("link {target}"))),
                PathKind::Program { .. } => programs.push(path),
                _ => {}
            }
        }
        if programs.len() > 1 {
            let sums = self.model.run_model_script(&programs).await?;
            ours.extend(programs.into_iter().skip(1).zip(Reply::read(&sums).all('H').map(str::to_owned)));
        }
        let equal = ours.into_iter().filter(|(path, identity)| theirs.get(path) == Some(&identity.as_str()));
        Ok(equal.map(|(path, _)| path.to_owned()).collect())
    }

    /// Returns the obstacles in the host's Docker, and notes in `container` if it has the image.
    async fn inspect_engine(
        &self,
        service: &Service,
        container: &mut NewContainer,
    ) -> Result<Vec<Obstacle>, PortError> {
        let account = [service.user.as_str(), &service.group];
        let fingerprint = self.model.fingerprint(&container.image).await?;
        let reply = self
            .host
            .run_target_script(account, &["engine", &fingerprint, &container.tag], String::new())
            .await?;
        let reply = Reply::read(&reply);
        let mut all = obstacles::from_reply(&reply, account);
        if let Some(file) = service.compose() {
            all.extend(obstacles::unmet_settings(&file, &reply));
        }
        container.bytes = container.bytes.filter(|_| !reply.has("I"));
        let free = reply.items().iter().filter_map(|item| keyed(item)).find(|(key, _)| *key == "free");
        if let Some((bytes, (_, free))) = container.bytes.zip(free) {
            all.extend(obstacles::no_room(self.host.host.name.as_str(), bytes, free.parse().ok()));
            all.extend(obstacles::no_room(self.model.host.name.as_str(), bytes, service.free));
        }
        Ok(all)
    }

    /// Performs one action, and returns a one-line summary.
    pub(crate) async fn perform(&self, job: &InstallHost) -> Result<String, PortError> {
        let installation = &job.installation;
        let transfer = Transfer { model: &self.model, host: &self.host, account: account(installation) };
        let container = || {
            let text = format!("the plan copies no image to host {}", job.host);
            installation.container.as_deref().ok_or_else(|| PortError::new(PortErrorKind::Config, text))
        };
        match job.action {
            InstallAction::Account => self.create_account(installation, &job.join).await?,
            InstallAction::Programs { part, .. } => transfer.copy_programs(installation.part(part)).await?,
            InstallAction::SaveImage => transfer.save_image(container()?).await?,
            InstallAction::Image { part, of } => transfer.copy_image_part(container()?, part, of).await?,
            InstallAction::LoadImage => transfer.load_image(container()?).await?,
            InstallAction::Service => self.set_up(installation, &job.join).await?,
            InstallAction::Remove => {
                let reply = self.on_host(installation, &["remove"], String::new()).await?;
                let mut kept = Vec::from_iter(
                    Reply::read(&reply).all('S').map(|path| format!("{path}, which is in use")),
                );
                // The model may have died, which must not prevent an undo.
                if let Ok(container) = container()
                    && transfer.discard_archive(container).await.is_err()
                {
                    kept.push(format!(
                        "{} on host {}, if it is there",
                        transfer.archive_path(container),
                        installation.model
                    ));
                }
                let except =
                    if kept.is_empty() { String::new() } else { format!(", except for {}", kept.join("; ")) };
                return Ok(format!("what was installed on host {} is removed{except}", job.host));
            }
        }
        Ok("done".to_owned())
    }

    async fn recipe(&self, join: &[Address]) -> Result<Recipe, PortError> {
        let refuse = |why| {
            PortError::new(
                PortErrorKind::Config,
                format!(
                    "host {} cannot be copied (--install=HOST chooses another member): {why}",
                    self.model.host.name
                ),
            )
        };
        let service = Service::parse(&Reply::read(
            &self.model.run_model_script(&["service", self.model.unit()]).await?,
        ))
        .map_err(refuse)?;
        let (program, arguments) = (service.program().map_err(refuse)?, service.arguments());
        // Checked here, so that a fault in the new host's flags is not reported as the model's.
        own_flags(&service.arguments_on_machine(), self.host.host, join)
            .map_err(|why| PortError::new(PortErrorKind::Config, why))?;
        let words = Vec::from_iter(
            ["files", &program, &service.home].into_iter().chain(data_directories(&arguments, false)),
        );
        let files =
            Files::parse(&Reply::read(&self.model.run_model_script(&words).await?)).map_err(refuse)?;
        let kind = if service.compose_file.is_some() { "container" } else { "bare" };
        let tools = self
            .host
            .run_target_script([&service.user, &service.group], &["tools", kind], String::new())
            .await?;
        let tools = Reply::read(&tools)
            .all('T')
            .filter_map(|tool| tool.split_once('='))
            .map(|(name, path)| (name.to_owned(), path.to_owned()))
            .collect();
        recipe(&service, &files, self.host.host, self.host.unit(), join, &tools).map_err(refuse)
    }

    /// Fails unless the model still yields the installation. Must pass before any action but the removal.
    ///
    /// An installation comes from a plan or a journal, and runs as root. Editing those must not be a way to
    /// write other files.
    pub(crate) async fn verify(&self, job: &InstallHost) -> Result<(), PortError> {
        self.planned_recipe(&job.installation, &job.join).await.map(drop)
    }

    /// Returns the recipe, unless its account, files or container differ from the planned ones.
    async fn planned_recipe(
        &self,
        installation: &Installation,
        join: &[Address],
    ) -> Result<Recipe, PortError> {
        let recipe = self.recipe(join).await?;
        let Service { user, group, home, .. } = &recipe.service;
        if account(installation) != [user, group]
            || installation.home.as_ref().is_some_and(|planned| planned != home)
        {
            return Err(self.model.changed_error("the node's account"));
        }
        let is_foreign_file = |new: &&NewPath| !is_directory(&new.kind) && !is_derived(&recipe, new);
        if let Some(new) = installation.paths.iter().find(is_foreign_file) {
            return Err(self.model.changed_error(&new.path.escape_debug().to_string()));
        }
        let without_size = |container: NewContainer| NewContainer { bytes: None, ..container };
        if container(&recipe.service).map(without_size)
            != installation.container.as_deref().cloned().map(without_size)
        {
            return Err(self.model.changed_error("the image, the privilege or a mount of the container"));
        }
        match obstacles::missing_programs(&recipe).first() {
            Some(Obstacle { what, cure }) => Err(PortError::new(
                PortErrorKind::NotFound,
                format!("host {}: {what}; {cure}", self.host.host.name),
            )),
            None => Ok(recipe),
        }
    }

    async fn create_account(&self, installation: &Installation, join: &[Address]) -> Result<(), PortError> {
        let recipe = self.planned_recipe(installation, join).await?;
        // Plans of older versions also list directories below a store, which kwbase creates itself.
        let paths = installation.paths.iter().filter(|new| is_derived(&recipe, new));
        let line = |new: &NewPath| match new.kind {
            PathKind::Directory => format!("root {}", new.path),
            PathKind::DataDirectory => format!("data {}", new.path),
            _ => format!("file {}", new.path),
        };
        let home = installation.home.as_deref().unwrap_or_default();
        self.on_host(installation, &["account", home], lines(paths.map(line))).await.map(drop)
    }

    async fn set_up(&self, installation: &Installation, join: &[Address]) -> Result<(), PortError> {
        let Recipe { mut texts, max_map_count, service, .. } =
            self.planned_recipe(installation, join).await?;
        let planned = installation.paths.iter().filter(|new| new.kind == PathKind::Configuration);
        let planned = BTreeSet::from_iter(planned.map(|new| new.path.as_str()));
        texts.retain(|file| !installation.existing.contains(&file.path));
        if let Some(count) = max_map_count.filter(|_| planned.contains(SYSCTL_FILE)) {
            texts.insert(
                0,
                Text {
                    path: SYSCTL_FILE.to_owned(),
                    mode: 0o644,
                    text: format!("vm.max_map_count = {count}\n"),
                },
            );
        }
        if let Some(path) =
            planned.symmetric_difference(&texts.iter().map(|file| file.path.as_str()).collect()).next()
        {
            return Err(self.model.changed_error(path));
        }
        let links = installation.paths.iter().filter_map(|new| match &new.kind {
            PathKind::Link { target } => Some(format!("{}\n{target}", new.path)),
            _ => None,
        });
        self.on_host(installation, &["link"], lines(links)).await?;
        if let Some(container) = &installation.container {
            let fingerprint = self.model.fingerprint(&container.image).await?;
            self.on_host(installation, &["tag", &fingerprint, &container.tag], String::new()).await?;
        }
        let write = async |file: Text| {
            let (mode, bytes) = (format!("{:o}", file.mode), file.text.len().to_string());
            self.on_host(installation, &["write", &file.path, &mode, &bytes], file.text).await
        };
        // The unit is written last, because a host that has one counts as installed.
        let unit = texts.pop();
        for file in texts {
            write(file).await?;
        }
        let program = service.program().map_err(|why| PortError::new(PortErrorKind::Config, why))?;
        self.on_host(installation, &["try", &program], String::new()).await?;
        if let Some(unit) = unit {
            write(unit).await?;
        }
        self.on_host(installation, &["reload"], String::new()).await.map(drop)
    }

    async fn on_host(
        &self,
        installation: &Installation,
        words: &[&str],
        input: String,
    ) -> Result<String, PortError> {
        self.host.run_target_script(account(installation), words, input).await
    }
}
