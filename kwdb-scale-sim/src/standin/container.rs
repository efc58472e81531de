//! The files of a container installation, and stand-ins for `docker` and `docker-compose`.

use std::path::PathBuf;

use super::Standin;

const DOCKER: &str = include_str!("docker.sh");

/// Path at which the docker stand-in keeps the image's `kwbase`.
pub(super) const PROGRAM: &str = "/var/lib/docker/kwdb/bin/kwbase";

impl Standin {
    /// Returns the name of the image, which is line 3 of MODE.
    pub(super) fn image(&self) -> String {
        format!("kwdb/kwdb:{}", self.release)
    }

    fn container_security_flag(&self) -> &'static str {
        if self.secure { "--certs-dir=/kaiwudb/certs" } else { "--insecure" }
    }

    /// Returns the path, content and mode of the files that only a container installation has. One script
    /// stands in for both programs.
    pub(super) fn container_files(&self) -> Vec<(PathBuf, String, u32)> {
        vec![
            (self.at("/usr/bin/docker"), self.fill_in_script(DOCKER), 0o755),
            (self.at("/usr/bin/docker-compose"), self.fill_in_script(DOCKER), 0o755),
            (self.at("/etc/kaiwudb/script/docker-compose.yml"), self.compose_file(), 0o755),
        ]
    }

    pub(super) fn container_kw_status(&self) -> String {
        let flag = self.container_security_flag();
        format!(
            "\n#!/bin/bash\ndocker exec -i kaiwudb-container ./kwbase node status {flag} --host=127.0.0.1:26257\n"
        )
    }

    pub(super) fn container_unit(&self) -> String {
        let extra_lines: String = self.service.iter().map(|line| format!("{line}\n")).collect();
        format!(
            "\n[Unit]\nDescription=KaiwuDB Service\nAfter=network.target\nWants=network.target\n[Service]\nUser=root\n\
             Group=root\nType=simple\nLimitMEMLOCK=infinity\nLimitNOFILE=1048576\nWorkingDirectory={script}\n\
             ExecStart={compose} --compatibility up\nExecStop={compose} stop\n# Restart=on-failure\n{extra_lines}[Install]\n\
             WantedBy=multi-user.target\n",
            script = self.at("/etc/kaiwudb/script").display(),
            compose = self.at("/usr/bin/docker-compose").display(),
        )
    }

    /// Returns the compose file. As in V3.0.0, the brpc port is the same inside and outside. Later releases
    /// publish 27257 under another number, which the other nodes do not dial.
    fn compose_file(&self) -> String {
        let Self { address, port, http_port, brpc_port, .. } = self;
        format!(
            "version: '3.3'\nservices:\n  kaiwudb-container:\n    image: {image}\n    container_name: kaiwudb-container\n    \
             hostname: kaiwudb-container\n    ports:\n      - {http_port}:8080\n      - {port}:26257\n      - \
             {brpc_port}:{brpc_port}\n    \n    ulimits:\n      memlock: -1\n      nofile: 1048576\n    volumes:\n      - \
             {certs}:/kaiwudb/certs\n      - {data}:/kaiwudb/deploy/kaiwudb-container\n      - /dev:/dev\n    networks: \n      \
             - default\n    restart: on-failure\n    ipc: shareable\n    privileged: true\n    environment:\n      - \
             LD_LIBRARY_PATH=/kaiwudb/lib\n    env_file:\n      - /etc/kaiwudb/script/kaiwudb_env\n    tty: true\n    \
             working_dir: /kaiwudb/bin\n    command: \n      - /bin/bash\n      - -c\n      - |\n        /kaiwudb/bin/kwbase  \
             {mode} $KAIWUDB_START_ARG {security} --listen-addr=0.0.0.0:26257 --advertise-addr={address}:{port} \
             --http-addr=0.0.0.0:8080 --brpc-addr=0.0.0.0:{brpc_port} --store=/kaiwudb/deploy/kaiwudb-container  --join \
             {join}\n\n",
            image = self.image(),
            certs = self.at("/etc/kaiwudb/certs").display(),
            data = self.data_root().display(),
            mode = self.mode,
            security = self.container_security_flag(),
            join = self.join.clone().unwrap_or_else(|| format!("{address}:{port}")),
        )
    }
}
