//! Plans an installation, and performs its actions.

use std::collections::{BTreeMap, BTreeSet};

use super::copy::Transfer;
use super::model::{Files, Service, Text};
use super::obstacles;
use super::own_flags::own_flags;
use super::recipe::Place;
use super::recipe::{Recipe, data_directories, recipe};
use super::remote::{Account, Remote, lines};
use super::unit::Tools;
use crate::host_facts::installation::{
    InstallAction, InstallHost, Installation, NewContainer, NewPath, Obstacle, PathKind,
};
use crate::hosts::reply::{Reply, keyed};
use crate::ports::{HostTransport, PortError, PortErrorKind};
use crate::topology::Address;
use crate::util::canonical::sha256_hex;

/// The file in which plans of older versions set `vm.max_map_count`.
const SYSCTL_FILE: &str = "/etc/sysctl.d/60-kaiwudb.conf";

/// The item with which `target.sh look` reports that the node's user exists.
const USER_EXISTS: &str = "U";

pub(crate) struct Installer<'a, H: ?Sized> {
    pub(crate) host: Remote<'a, H>,
    pub(crate) model: Remote<'a, H>,
}

/// Describes the container of a service for a plan, with the size of the image to copy. `None` if the service
/// runs no container.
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
///
/// [`SYSCTL_FILE`] counts too, because plans of older versions list it.
fn is_in_recipe(recipe: &Recipe, new: &NewPath) -> bool {
    recipe.paths.get(&new.path) == Some(&new.kind)
        || new.path == SYSCTL_FILE && new.kind == PathKind::Configuration
}

/// Returns the paths of the recipe that the new host lacks. `found` is the reply of `target.sh look`, which
/// has a `D` item for each directory that exists there.
fn paths_to_create(recipe: &Recipe, found: &Reply<'_>, equal_files: &[String]) -> Vec<NewPath> {
    let has_user = found.has(USER_EXISTS);
    let has_directory = |path: &str| found.all('D').any(|directory| directory == path);

    let mut new = Vec::new();
    for (path, kind) in &recipe.paths {
        let is_left_alone = match kind {
            PathKind::Directory => has_directory(path),
            // A data directory is listed even if it exists, because it may need a `chown`. The exception is
            // the user's home below /home, if it or the user exists already.
            PathKind::DataDirectory => {
                let is_home = *path == recipe.service.home && path.starts_with("/home/");
                is_home && (has_user || has_directory(path))
            }
            _ => equal_files.contains(path),
        };
        if !is_left_alone {
            new.push(NewPath { path: path.clone(), kind: kind.clone() });
        }
    }
    new
}

fn account(installation: &Installation) -> Account<'_> {
    [&installation.user, &installation.group]
}

impl<H: HostTransport + ?Sized> Installer<'_, H> {
    /// Returns what has to be created on the host. Changes nothing. The error lists every obstacle.
    pub(crate) async fn plan(&self) -> Result<Installation, PortError> {
        // The `--join` list is not known yet. It affects no path, so the model's address stands in for it.
        let recipe = self.derive_recipe(&Vec::from_iter(self.model.host.rpc_address())).await?;
        let Recipe { paths, service, missing, .. } = &recipe;

        let account = [service.user.as_str(), &service.group];
        // The action `look` reports which of the paths exist on the new host, and whether the user does.
        let found = self.host.run_target_script(account, &["look"], lines(paths.keys().cloned())).await?;
        let found = Reply::read(&found);
        let existing = self.equal_files(&recipe, &found).await?;
        let mut container = container(service);

        let mut in_the_way = obstacles::missing_programs(&recipe);
        in_the_way.extend(obstacles::conflicts(paths, &found, &existing));
        let program = if container.is_none() { service.program().ok() } else { None };
        let needs = obstacles::required_access(
            program.as_deref(),
            &service.arguments_on_machine(),
            container.is_some(),
        );
        in_the_way.extend(obstacles::test_access(&self.host, account, "plan", needs).await?);
        if let Some(container) = &mut container
            && !missing.contains("docker")
        {
            in_the_way.extend(self.inspect_engine(service, container).await?);
        }

        if !in_the_way.is_empty() {
            let in_the_way =
                Vec::from_iter(in_the_way.iter().map(|Obstacle { what, cure }| format!("{what} ({cure})")));
            return Err(PortError::new(PortErrorKind::Config, in_the_way.join("; ")));
        }

        let mut limits = service.limits();
        if let Some(count) = recipe.max_map_count {
            limits.push(format!("vm.max_map_count={count}"));
        }

        let has_user = found.has(USER_EXISTS);
        Ok(Installation {
            model: self.model.host.name.clone(),
            user: service.user.clone(),
            group: service.group.clone(),
            // A home in the plan means that the user has to be created.
            home: (!has_user).then(|| service.home.clone()),
            paths: paths_to_create(&recipe, &found, &existing),
            command: Some(recipe.command.clone()),
            limits,
            unclear_lines: recipe.unclear.clone(),
            container: container.map(Box::new),
            existing,
        })
    }

    /// Returns the files and links that need not be installed, because the new host has them with the right
    /// content or target. `found` is the reply of `target.sh look`, which lists the paths that exist there.
    async fn equal_files(&self, recipe: &Recipe, found: &Reply<'_>) -> Result<Vec<String>, PortError> {
        // `on_host` and `in_recipe` map a path to its checksum, or to `link TARGET`. In the reply, an `F`
        // item has the path, and an `=` item that value.
        let on_host = BTreeMap::from_iter(found.all('F').zip(found.all('=')));
        let mut in_recipe =
            BTreeMap::from_iter(recipe.texts.iter().map(|file| (file.path.as_str(), sha256_hex(&file.text))));

        // The recipe lacks the checksums of programs. The model computes them with `sum PATH…`, and answers
        // with an `H` item for each path.
        let mut sum_command = vec!["sum"];
        for (path, kind) in recipe.paths.iter().filter(|(path, _)| on_host.contains_key(path.as_str())) {
            match kind {
                PathKind::Link { target } => {
                    in_recipe.insert(path, format!("link {target}"));
                }
                PathKind::Program { .. } => sum_command.push(path),
                _ => {}
            }
        }
        if sum_command.len() > 1 {
            let sums = self.model.run_model_script(&sum_command).await?;
            let reply = Reply::read(&sums);
            let programs = sum_command.into_iter().skip(1);
            for (path, checksum) in programs.zip(reply.all('H')) {
                in_recipe.insert(path, checksum.to_owned());
            }
        }

        let equal =
            in_recipe.into_iter().filter(|(path, identity)| on_host.get(path) == Some(&identity.as_str()));
        Ok(equal.map(|(path, _)| path.to_owned()).collect())
    }

    /// Checks that Docker on the new host can run the model's container, and that both hosts have the disk
    /// space to copy its image. Returns what is in the way. If the new host has the image already, clears
    /// `container.bytes`, which is the size to copy.
    async fn inspect_engine(
        &self,
        service: &Service,
        container: &mut NewContainer,
    ) -> Result<Vec<Obstacle>, PortError> {
        const IMAGE_IS_PRESENT: &str = "I";

        let account = [service.user.as_str(), &service.group];
        let fingerprint = self.model.fingerprint(&container.image).await?;
        let reply = self
            .host
            .run_target_script(account, &["engine", &fingerprint, &container.tag], String::new())
            .await?;
        let reply = Reply::read(&reply);

        let mut in_the_way = obstacles::from_reply(&reply, account);
        if let Some(file) = service.compose() {
            in_the_way.extend(obstacles::unmet_settings(&file, &reply));
        }

        let has_image = reply.has(IMAGE_IS_PRESENT);
        if has_image {
            container.bytes = None;
        }

        // The image is copied as an archive, which needs room on both hosts.
        let free = reply.items().iter().filter_map(|item| keyed(item)).find(|(key, _)| *key == "free");
        if let Some(bytes) = container.bytes
            && let Some((_, free)) = free
        {
            in_the_way.extend(obstacles::no_room(self.host.host.name.as_str(), bytes, free.parse().ok()));
            in_the_way.extend(obstacles::no_room(self.model.host.name.as_str(), bytes, service.free));
        }
        Ok(in_the_way)
    }

    /// Performs one action, and returns a one-line summary.
    pub(crate) async fn perform(&self, job: &InstallHost) -> Result<String, PortError> {
        let installation = &job.installation;
        let transfer = Transfer {
            model: &self.model,
            host: &self.host,
            account: account(installation),
            began: std::time::Instant::now(),
        };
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
            InstallAction::Service => self.set_up_service(installation, &job.join).await?,
            InstallAction::Remove => return self.remove(job, &transfer).await,
        }
        Ok("done".to_owned())
    }

    /// Removes what was installed, and returns a summary that names what had to stay.
    async fn remove(&self, job: &InstallHost, transfer: &Transfer<'_, H>) -> Result<String, PortError> {
        const STILL_IN_USE: char = 'S';

        let installation = &job.installation;
        let reply = self.run_on_host(installation, &["remove"], String::new()).await?;
        let mut kept = Vec::from_iter(
            Reply::read(&reply).all(STILL_IN_USE).map(|path| format!("{path}, which is in use")),
        );

        // The model may have died, which must not prevent an undo.
        if let Some(container) = &installation.container
            && transfer.discard_archive(container).await.is_err()
        {
            let archive = transfer.archive_path(container);
            kept.push(format!("{archive} on host {}, if it is there", installation.model));
        }

        let except =
            if kept.is_empty() { String::new() } else { format!(", except for {}", kept.join("; ")) };
        Ok(format!("what was installed on host {} is removed{except}", job.host))
    }

    /// Reads the model's service and files, and works out what to create on the new host, whose node will
    /// have `join` as its `--join` list. Changes nothing.
    async fn derive_recipe(&self, join: &[Address]) -> Result<Recipe, PortError> {
        let refuse = |why| {
            PortError::new(
                PortErrorKind::Config,
                format!(
                    "host {} cannot be copied (--install=HOST chooses another member): {why}",
                    self.model.host.name
                ),
            )
        };

        let reply = self.model.run_model_script(&["service", self.model.unit()]).await?;
        let service = Service::parse(&Reply::read(&reply)).map_err(refuse)?;
        let program = service.program().map_err(refuse)?;
        let arguments = service.arguments();

        // Checked here, so that a fault in the new host's flags is not reported as the model's.
        own_flags(&service.arguments_on_machine(), self.host.host, join)
            .map_err(|why| PortError::new(PortErrorKind::Config, why))?;

        // The model lists the files beside its program, without those in the node's data directories.
        let mut words = vec!["files", &program, &service.home];
        words.extend(data_directories(&arguments, Place::Machine));
        let reply = self.model.run_model_script(&words).await?;
        let files = Files::parse(&Reply::read(&reply)).map_err(refuse)?;

        let tools = self.find_tools(&service).await?;
        recipe(&service, &files, self.host.host, self.host.unit(), join, &tools).map_err(refuse)
    }

    /// Asks the new host where it has the programs that the unit may run.
    async fn find_tools(&self, service: &Service) -> Result<Tools, PortError> {
        let kind = if service.compose_file.is_some() { "container" } else { "bare" };
        let reply = self
            .host
            .run_target_script([&service.user, &service.group], &["tools", kind], String::new())
            .await?;

        let reply = Reply::read(&reply);
        // Each program that was found has an item `T` with `NAME=PATH`.
        let tools = reply.all('T').filter_map(|tool| tool.split_once('='));
        Ok(tools.map(|(name, path)| (name.to_owned(), path.to_owned())).collect())
    }

    /// Fails unless the model still yields the installation. Must pass before any action but the removal.
    ///
    /// An installation comes from a plan or a journal, and runs as root. Editing those must not be a way to
    /// write other files.
    pub(crate) async fn verify(&self, job: &InstallHost) -> Result<(), PortError> {
        self.planned_recipe(&job.installation, &job.join).await.map(drop)
    }

    /// Reads the model again, and returns what to create on the new host. Fails if the account, a file or the
    /// container no longer matches the planned `installation`, or if the new host lacks a program that the
    /// unit needs.
    async fn planned_recipe(
        &self,
        installation: &Installation,
        join: &[Address],
    ) -> Result<Recipe, PortError> {
        let recipe = self.derive_recipe(join).await?;
        let Service { user, group, home, .. } = &recipe.service;
        let has_other_home = installation.home.as_ref().is_some_and(|planned| planned != home);
        if account(installation) != [user, group] || has_other_home {
            return Err(self.model.changed_error("the node's account"));
        }

        let differs_from_model = |new: &&NewPath| !is_directory(&new.kind) && !is_in_recipe(&recipe, new);
        if let Some(new) = installation.paths.iter().find(differs_from_model) {
            return Err(self.model.changed_error(&new.path.escape_debug().to_string()));
        }

        // Ignore `bytes`, which is `None` if the new host has the image already.
        let without_size = |container: NewContainer| NewContainer { bytes: None, ..container };
        let current = container(&recipe.service).map(without_size);
        let planned = installation.container.as_deref().cloned().map(without_size);
        if current != planned {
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
        let paths = installation.paths.iter().filter(|new| is_in_recipe(&recipe, new));
        // The script creates a `root` directory for root, and a `data` directory for the node's user. For a
        // `file` it only checks that nothing is in the way.
        let line = |new: &NewPath| match new.kind {
            PathKind::Directory => format!("root {}", new.path),
            PathKind::DataDirectory => format!("data {}", new.path),
            _ => format!("file {}", new.path),
        };
        // The plan has no home if the user exists. With an empty one, the script creates no user.
        let home = installation.home.as_deref().unwrap_or_default();
        self.run_on_host(installation, &["account", home], lines(paths.map(line))).await.map(drop)
    }

    /// Returns the configuration files to write: `texts`, without those that the new host has already. Fails
    /// if their paths differ from those in the plan, which means that the model has changed since.
    fn planned_texts(
        &self,
        installation: &Installation,
        mut texts: Vec<Text>,
        max_map_count: Option<u64>,
    ) -> Result<Vec<Text>, PortError> {
        let planned = installation.paths.iter().filter(|new| new.kind == PathKind::Configuration);
        let planned = BTreeSet::from_iter(planned.map(|new| new.path.as_str()));

        texts.retain(|file| !installation.existing.contains(&file.path));
        // Only plans of older versions have this file. Newer ones set the value in the unit.
        if let Some(count) = max_map_count
            && planned.contains(SYSCTL_FILE)
        {
            let text = format!("vm.max_map_count = {count}\n");
            texts.insert(0, Text { path: SYSCTL_FILE.to_owned(), mode: 0o644, text });
        }

        let derived = BTreeSet::from_iter(texts.iter().map(|file| file.path.as_str()));
        if let Some(path) = planned.symmetric_difference(&derived).next() {
            return Err(self.model.changed_error(path));
        }
        Ok(texts)
    }

    /// Creates the links, the image's tag and the configuration files, tests that kwbase runs, and installs
    /// the unit.
    async fn set_up_service(&self, installation: &Installation, join: &[Address]) -> Result<(), PortError> {
        let Recipe { texts, max_map_count, service, .. } = self.planned_recipe(installation, join).await?;
        let mut texts = self.planned_texts(installation, texts, max_map_count)?;

        let links = installation.paths.iter().filter_map(|new| match &new.kind {
            PathKind::Link { target } => Some(format!("{}\n{target}", new.path)),
            _ => None,
        });
        self.run_on_host(installation, &["link"], lines(links)).await?;
        if let Some(container) = &installation.container {
            let fingerprint = self.model.fingerprint(&container.image).await?;
            self.run_on_host(installation, &["tag", &fingerprint, &container.tag], String::new()).await?;
        }

        // The unit is written last, because a host that has one counts as installed.
        let unit = texts.pop();
        for file in texts {
            self.write_file(installation, file).await?;
        }

        let program = service.program().map_err(|why| PortError::new(PortErrorKind::Config, why))?;
        self.run_on_host(installation, &["try", &program], String::new()).await?;

        if let Some(unit) = unit {
            self.write_file(installation, unit).await?;
        }
        self.run_on_host(installation, &["reload"], String::new()).await.map(drop)
    }

    async fn write_file(&self, installation: &Installation, file: Text) -> Result<(), PortError> {
        let mode = format!("{:o}", file.mode);
        let bytes = file.text.len().to_string();
        self.run_on_host(installation, &["write", &file.path, &mode, &bytes], file.text).await.map(drop)
    }

    async fn run_on_host(
        &self,
        installation: &Installation,
        words: &[&str],
        input: String,
    ) -> Result<String, PortError> {
        self.host.run_target_script(account(installation), words, input).await
    }
}
