//! Streams and pipes. Their names, their states and the jobs of pipes are simulated, but no rows.

use kwdb_scale_core::rows::{Pipe, StreamRow};
use kwdb_scale_core::topology::NodeId;
use kwdb_scale_core::topology::release::Feature;

use super::cluster::Cluster;
use super::state::{Member, Process};
use super::types::QueryError;

impl Cluster {
    /// Switches a stream on or off. Creates it if it does not exist.
    pub fn set_stream(&mut self, name: &str, is_enabled: bool) {
        let was_enabled = self.streams.get(name).map(|stream| stream.is_enabled);
        if was_enabled == Some(is_enabled) {
            return;
        }

        let is_stopping = was_enabled == Some(true);
        let end_time = is_stopping.then(|| self.now());
        let mut stream = StreamRow::new(name, is_enabled, end_time);
        stream.start_time = is_enabled.then(|| self.now());
        self.streams.insert(name.to_owned(), stream);
    }

    /// Switches a pipe off, and on again through `node`, which then runs its job. Creates it if it does not exist.
    /// `catches_up` is the opposite of the option `ignore_history`.
    pub fn run_pipe_on(&mut self, name: &str, node: NodeId, catches_up: bool) {
        self.disable_pipe(name);

        let description = format!("computes and persists global low-water mark for pipe {name}");
        let job = self.add_job("PIPE WATERMARK", "running", &description);
        self.run_job_on(job, node);
        let mut pipe = Pipe::default();
        pipe.job_id = Some(job);
        pipe.catches_up = catches_up;
        self.pipes.insert(name.to_owned(), StreamRow::of_pipe(name, true, pipe));
    }

    /// Switches a pipe off, which ends its job.
    pub fn disable_pipe(&mut self, name: &str) {
        let Some(pipe) = self.pipes.get_mut(name) else { return };
        pipe.is_enabled = false;
        if let Some(job) = pipe.pipe.as_mut().and_then(|pipe| pipe.job_id.take()) {
            self.set_job_status(job, "failed");
        }
    }

    /// Returns the node that runs the job of a pipe. If that node ends, the pipe's sink can miss rows.
    pub fn node_of_pipe(&self, name: &str) -> Option<NodeId> {
        let job_id = self.pipes.get(name)?.pipe?.job_id?;
        self.jobs.iter().find(|job| job.job_id == job_id)?.coordinator
    }

    /// Lets another member adopt the jobs of a node whose process ends. A real one needs a minute or more for that,
    /// during which no node captures the rows of a pipe (jobs/registry.go).
    pub(super) fn orphan_jobs_of(&mut self, node: NodeId) {
        let is_running =
            |member: &&Member| self.processes.get(member.process as usize).is_some_and(Process::is_running);
        let heir = self.members.iter().filter(is_running).map(|member| member.id).find(|id| *id != node);

        for job in self.jobs.iter_mut().filter(|job| job.coordinator == Some(node)) {
            job.coordinator = heir;
        }
    }

    pub(super) fn pipe_rows(&self) -> Result<Vec<StreamRow>, QueryError> {
        if !self.config.capabilities().has(Feature::Pipes) {
            return Err(QueryError::NoSuchTable);
        }

        // Each pipe has one table, which counts twice while it is being switched on (sql/alter_pipe.go).
        let needed = self.pipes.values().filter(|row| row.is_enabled).count() as u64 + 1;
        let limit = self.setting("ts.cdc.max_active_number").and_then(|limit| limit.parse::<u64>().ok());
        let mut rows = Vec::from_iter(self.pipes.values().cloned());
        for pipe in rows.iter_mut().filter_map(|row| row.pipe.as_mut()) {
            pipe.needed_limit = limit.is_some_and(|limit| needed > limit).then_some(needed);
        }
        Ok(rows)
    }

    pub(super) fn stream_rows(&self) -> Result<Vec<StreamRow>, QueryError> {
        if !self.config.capabilities().has(Feature::Streams) {
            return Err(QueryError::NoSuchTable);
        }
        Ok(self.streams.values().cloned().collect())
    }
}
