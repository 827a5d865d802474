//! `windlass token`: manages access tokens.

use std::time::Duration;

use clap::Subcommand;
use windlass_protocol::access::{QueuePattern, TokenRole, plain_name};
use windlass_protocol::requests::{
    AccessTokenSpec, AccessTokenView, ApiError, CreatedAccessToken, ErrorCode, ops,
};
use windlass_protocol::time::millis;

use crate::connect::{ClientCommand, Server, block_on};
use crate::error::CliError;
use crate::output::{Output, TableCell, cell, relative};
use crate::value;

/// Arguments of `windlass token`.
pub type TokenArgs = ClientCommand<TokenVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Create the first token, after which every port requires a token
  windlass token create me --role admin
  # Create tokens that are restricted to some queues
  windlass token create shop --role producer --queue 'mail*'
  windlass token create mailer --role worker --queue mail --expires 90d
  # Revoke a token by its name
  windlass token revoke shop")]
pub enum TokenVerb {
    /// Create a token and print it; it cannot be shown again
    Create(CreateArgs),
    /// List tokens, without their secrets
    #[command(visible_alias = "ls")]
    List,
    /// Revoke a token immediately on all ports, including open connections
    #[command(visible_alias = "rm")]
    Revoke {
        /// Name or id of the token, or the token itself
        #[arg(value_name = "NAME|ID")]
        token: String,
        /// Revoke a token for all namespaces, even if --server names one of them
        #[arg(long)]
        all_namespaces: bool,
    },
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass token create me --role admin > token; chmod 600 token
  windlass token create shop --role producer --queue 'mail*' --queue bulk
  windlass token create blog --role worker --queue 'blog*' --queue amq.topic \\
      --topic 'posts.#'
  windlass token create sidekick --role worker --faktory
  windlass --namespace shop token create site --role web
  windlass token create ops --role admin --all-namespaces

Roles:
  producer  Enqueue jobs; get or wait for one; cancel or update unstarted jobs
  web       Also list, cancel and retry single jobs and workflows
  worker    Everything a producer can do, and run jobs
  support   See jobs without their data; retry and cancel single jobs
  viewer    Read jobs, lists and metrics
  operator  Enqueue, read, and manage jobs, queues and schedules
  admin     Everything, including managing tokens")]
pub struct CreateArgs {
    /// Name of the token, shown in lists and in the audit log
    name: String,
    /// Role of the token: producer, web, worker, support, viewer, operator or admin
    #[arg(long)]
    role: TokenRole,
    /// Restrict the token to this queue, or to a name prefix such as 'mail*'; may be repeated
    /// [default: all queues]
    #[arg(long = "queue", value_name = "QUEUE")]
    queues: Vec<QueuePattern>,
    /// Let a token with --queue subscribe to the topics that this pattern covers, such as 'orders.#'; may be
    /// repeated [default: none]
    #[arg(long = "topic", value_name = "PATTERN")]
    topics: Vec<String>,
    /// How long the token is valid, such as 30d [default: no expiry]
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    expires: Option<Duration>,
    /// Also create a password for the Faktory port; the Faktory protocol requires the server to store it
    /// unhashed
    #[arg(long)]
    faktory: bool,
    /// Create the token of a proxy that signs people in, and gives them at most --role
    #[arg(long, conflicts_with = "faktory")]
    proxy: bool,
    /// Create a cluster token, which is valid in all namespaces [default: only in the current namespace]
    #[arg(long, conflicts_with = "faktory")]
    all_namespaces: bool,
}

/// Runs `windlass token`.
pub fn run(args: TokenArgs, out: Output) -> Result<(), CliError> {
    let is_for_all = matches!(
        args.verb,
        TokenVerb::Create(CreateArgs { all_namespaces: true, .. })
            | TokenVerb::Revoke { all_namespaces: true, .. }
    );
    if is_for_all && args.client.namespace.is_some() {
        return Err(CliError::usage("token: pass either --namespace or --all-namespaces"));
    }
    let client = if is_for_all { args.client.in_namespace(None) } else { args.client };
    block_on(async move {
        let server = Server::connect(&client).await?;
        match args.verb {
            TokenVerb::Create(args) => create(&server, args, out).await,
            TokenVerb::List => list(&server, client.token()?.is_some(), out).await,
            TokenVerb::Revoke { token, .. } => {
                let token = server.about("token").call(ops::RevokeToken { token }).await?;
                if out.json {
                    return out.json_value(&[token]);
                }
                out.line(format!("token {} ({}) revoked", plain_name(&token.name), token.id))
            }
        }
    })
}

async fn create(server: &Server, args: CreateArgs, out: Output) -> Result<(), CliError> {
    let CreateArgs { name, role, queues, topics, expires, faktory, proxy, all_namespaces } = args;
    let (name, role) = role
        .for_proxy(proxy)
        .to_stored(name)
        .map_err(|error| CliError::api(&ApiError::new(ErrorCode::Invalid, error.0)).about("token"))?;
    let spec = AccessTokenSpec { name, role, queues, topics, expires_in_ms: expires.map(millis), faktory };
    let (server, print) = (server.about("token"), |made: CreatedAccessToken| announce(&made, out));
    match all_namespaces {
        true => server.show(ops::CreateClusterToken { spec }, out, print).await,
        false => server.show(ops::CreateToken { spec }, out, print).await,
    }
}

fn announce(made: &CreatedAccessToken, out: Output) -> Result<(), CliError> {
    out.hint(format!(
        "created token {} ({}) with role {}; save it now, because it cannot be shown again. Pass it in \
         WINDLASS_ACCESS_TOKEN, with --token-file, or as Authorization: Bearer …",
        plain_name(&made.view.name),
        made.view.id,
        TokenRole::of(&made.view.name, made.view.role)
    ));
    out.line(&made.secret)?;
    match &made.faktory_password {
        Some(password) => {
            out.hint("password for Faktory clients, as in tcp://:PASSWORD@host:7419:");
            out.line(password)
        }
        None => Ok(()),
    }
}

async fn list(server: &Server, has_token: bool, out: Output) -> Result<(), CliError> {
    let own = server.call(ops::ListTokens).await?;
    // The admin of one namespace may not see the cluster tokens.
    let for_all = server
        .call(ops::ListClusterTokens)
        .await
        .or_else(|error| if error.code == ErrorCode::Denied.name() { Ok(Vec::new()) } else { Err(error) })?;
    let listed = |token, all_namespaces| ListedToken { token, all_namespaces };
    let tokens = own.into_iter().map(|token| listed(token, false));
    let tokens: Vec<ListedToken> =
        tokens.chain(for_all.into_iter().map(|token| listed(token, true))).collect();
    if out.json {
        return out.json_value(&tokens);
    }
    if tokens.is_empty() {
        out.hint(if has_token {
            "this namespace has no tokens; create one with `windlass token create`"
        } else {
            "no tokens exist, so anyone who can reach this server has full access; create one with \
             `windlass token create`"
        });
        return Ok(());
    }
    print(&tokens, out)
}

/// A token of the current namespace, or a cluster token.
#[derive(serde::Serialize)]
struct ListedToken {
    #[serde(flatten)]
    token: AccessTokenView,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    all_namespaces: bool,
}

fn print(tokens: &[ListedToken], out: Output) -> Result<(), CliError> {
    let now = value::now();
    let row = |ListedToken { token, all_namespaces }: &ListedToken| -> Vec<TableCell> {
        let queues: Vec<&str> = token.queues.iter().map(QueuePattern::as_str).collect();
        let queues = if queues.is_empty() { "all".to_owned() } else { cell(&queues.join(",")) };
        let topics = match (token.queues.is_empty(), token.topics.is_empty()) {
            (true, _) => "all".to_owned(),
            (false, true) => "none".to_owned(),
            (false, false) => cell(&token.topics.join(",")),
        };
        let expires: TableCell = match token.expires_at {
            None => "never".into(),
            Some(at) if at <= now => TableCell::coloured(31, "expired"),
            Some(at) => relative(at, now).into(),
        };
        let ports = if token.faktory { "all" } else { "native, HTTP, AMQP" };
        vec![
            plain_name(&token.name).into(),
            token.id.to_string().into(),
            format!(
                "{}{}",
                TokenRole::of(&token.name, token.role),
                if *all_namespaces { " in all namespaces" } else { "" }
            )
            .into(),
            queues.into(),
            topics.into(),
            ports.into(),
            relative(token.created_at, now).into(),
            expires,
        ]
    };
    out.table(
        &["TOKEN", "ID", "ROLE", "QUEUES", "TOPICS", "PORTS", "CREATED", "EXPIRES"],
        tokens.iter().map(row).collect(),
    )
}
