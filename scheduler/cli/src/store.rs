//! `windlass store status` and `windlass store rewrite`, the commands for the store of a running server.

use std::time::Duration;

use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::ErrorCode;
use windlass_protocol::requests::ops::{self, StoreStatus};

use super::output;
use crate::connect::{ClientArgs, Server, block_on};
use crate::error::{CliError, Exit};
use crate::output::Output;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the namespace that the command names, or else all that the caller may list. `None` is the
/// namespace of the token.
async fn namespaces(client: &ClientArgs) -> Result<Vec<Option<NamespaceName>>, CliError> {
    if let Some(name) = client.named_namespace()? {
        return Ok(vec![Some(name)]);
    }
    match Server::connect(client).await?.call(ops::ListNamespaces).await {
        Ok(all) => Ok(all.into_iter().map(|it| Some(it.name)).collect()),
        Err(error) if error.code == ErrorCode::Denied.name() => Ok(vec![None]),
        Err(error) => Err(error),
    }
}

async fn rewrite(server: &Server) -> Result<StoreStatus, CliError> {
    let mut status = server.call(ops::RewriteStore).await?;
    while status.is_rewriting {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (epoch, now) = (status.epoch, server.call(ops::GetStore).await?);
        status = if now.epoch == epoch { now } else { server.call(ops::RewriteStore).await? };
        if let Some(obstacle) = &status.obstacle {
            let text = format!("the store cannot be rewritten: {obstacle}; the server goes on when it can");
            return Err(CliError::new(Exit::Refused, text));
        }
    }
    Ok(status)
}

fn describe(status: &StoreStatus) -> String {
    let keys = match &status.keys[..] {
        [] => "not encrypted".to_owned(),
        [key] => format!("needs the key {key}"),
        keys => format!("needs the keys {}", keys.join(", ")),
    };
    let plain = if status.has_plain_data { "; some data is not encrypted yet" } else { "" };
    let rewrite = match &status.obstacle {
        Some(obstacle) => format!("; a rewrite is waiting: {obstacle}"),
        None if status.is_rewriting => "; a rewrite is running".to_owned(),
        None => String::new(),
    };
    format!("{keys}{plain}{rewrite}")
}

/// Prints the status of each namespace, after its rewrite if `rewrites` is set.
pub fn run(client: &ClientArgs, rewrites: bool, out: Output) -> Result<(), CliError> {
    block_on(async {
        let mut all = Vec::new();
        for name in namespaces(client).await? {
            let subject = name.as_ref().map_or("store".to_owned(), |name| format!("namespace {name}"));
            let server = Server::connect(&client.in_namespace(name.clone())).await;
            let asked =
                async { if rewrites { rewrite(&server?).await } else { server?.call(ops::GetStore).await } };
            let status = asked.await.map_err(|error| error.about(&subject))?;
            if !out.json {
                out.line(format!(
                    "{subject}: {}{}",
                    if rewrites { "rewritten; " } else { "" },
                    describe(&status)
                ))?;
            }
            let mut json = serde_json::json!(status);
            json["namespace"] = serde_json::json!(name);
            all.push(json);
        }
        if rewrites && all.iter().any(|status| status["keys"] != serde_json::json!([])) {
            output::note(
                "earlier backups still need their keys, which `windlass store check TARGET --verify` lists",
            );
        }
        if out.json { out.json_value(&all) } else { Ok(()) }
    })
}
