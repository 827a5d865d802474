//! This module starts the nodes of a benchmark and creates their namespaces.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::ops;
use windlass_worker::Client;

use super::quota::Quota;
use crate::server_process::OwnServer;
use windlass_cli::connect::{token_of_environment, translate};
use windlass_cli::error::CliError;
use windlass_support::system::cpu_seconds;

/// How long the nodes may take to spread the namespaces evenly. It allows for several moves.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The owner of each namespace, by name.
pub(super) type Owners = BTreeMap<String, Option<String>>;

/// The nodes of one measurement.
#[derive(Default)]
pub(super) struct BenchCluster {
    nodes: Vec<OwnServer>,
    quotas: Vec<Quota>,
}

impl BenchCluster {
    pub(super) async fn start(&mut self, url: &str, nodes: usize) -> Result<(), CliError> {
        for number in 1..=nodes {
            let node = OwnServer::start_node(url, &format!("bench-{number}"), self.nodes.first()).await?;
            self.nodes.push(node);
        }
        Ok(())
    }

    /// Returns the address of the first node. Clients get no other address.
    pub(super) fn address(&self) -> &str {
        self.nodes.first().map_or("", OwnServer::native)
    }

    async fn call<C: ops::Call>(&self, call: C) -> Result<C::Output, CliError> {
        let mut builder = Client::builder(self.address());
        if let Some(token) = token_of_environment() {
            builder = builder.token(token);
        }
        let response = async { builder.connect().await?.call(call).await };
        response.await.map_err(|error| translate(self.address(), &error))
    }

    /// Creates namespaces until there are `count` with `default`, and returns all their names.
    pub(super) async fn create_namespaces(&self, count: usize) -> Result<Vec<String>, CliError> {
        let mut names = vec![NamespaceName::default().to_string()];
        for number in 1..count {
            let name: NamespaceName = format!("bench-{number}").parse().expect("the name is valid");
            names.push(name.to_string());
            self.call(ops::CreateNamespace { name, change: Box::default() }).await?;
        }
        Ok(names)
    }

    pub(super) async fn owners(&self) -> Result<Owners, CliError> {
        let all = self.call(ops::ListNamespaces).await?;
        Ok(all.into_iter().map(|view| (view.name.to_string(), view.owner)).collect())
    }

    /// Waits until every namespace has an owner, and the nodes own equally many, within one.
    pub(super) async fn wait_until_even(&self) -> Result<Owners, CliError> {
        let begun = Instant::now();
        loop {
            let owners = self.owners().await?;
            let load = |number| {
                owners.values().flatten().filter(|owner| **owner == format!("bench-{number}")).count()
            };
            let loads: Vec<usize> = (1..=self.nodes.len()).map(load).collect();
            let fewest = loads.iter().min().copied().unwrap_or(0);
            if loads.iter().sum::<usize>() == owners.len() && loads.iter().all(|load| *load <= fewest + 1) {
                return Ok(owners);
            }
            if begun.elapsed() > PLACEMENT_TIMEOUT {
                let text =
                    format!("bench nodes: the namespaces were not spread evenly; the nodes own {loads:?}");
                return Err(CliError::failure(text));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Limits each node to `cores`.
    pub(super) fn limit(&mut self, cores: f64) -> Result<(), CliError> {
        for (number, node) in self.nodes.iter().enumerate() {
            let quota = Quota::create(number, cores).and_then(|quota| quota.add(node.pid()).map(|()| quota));
            let failed = |error| {
                CliError::failure(format!("bench nodes: cannot limit a node's CPU: {error}; use --cpu off"))
            };
            self.quotas.push(quota.map_err(failed)?);
        }
        Ok(())
    }

    /// Returns the CPU time that all nodes have used.
    pub(super) fn cpu_seconds(&self) -> Option<f64> {
        self.nodes.iter().map(|node| cpu_seconds(node.pid())).sum()
    }

    /// Returns the sum of [`Quota::periods`] over all nodes.
    pub(super) fn periods(&self) -> (u64, u64) {
        self.quotas.iter().map(Quota::periods).fold((0, 0), |sum, more| (sum.0 + more.0, sum.1 + more.1))
    }

    /// Stops all nodes at the same time, and then removes their cgroups.
    pub(super) async fn stop(self) {
        futures_util::future::join_all(self.nodes.into_iter().map(OwnServer::stop)).await;
        drop(self.quotas);
    }
}
