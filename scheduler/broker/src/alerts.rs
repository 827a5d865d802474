//! Holds the URLs and the stored rules for the alerts of a namespace. `dispatch::alerts` gathers facts and
//! sends messages, and [`windlass_core::alert`] decides what is sent.

mod webhook;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use serde::Serialize;
use serde::de::DeserializeOwned;
use windlass_core::alert::{AlertRules, Deaths, MissingLimits};
use windlass_core::id::QueueName;
use windlass_core::requests::ApiError;
use windlass_core::requests::ops::Accepted;
use windlass_core::store::keys::meta_key;
use windlass_core::store::{ReadError, Write};

pub(crate) use self::webhook::Refusal;
pub use self::webhook::Webhook;

use crate::mutex::lock;
use crate::queue::unwritten;
use crate::store::writer::StoreWriter;

const RULES: &str = "alert-rules";

/// The settings `alert_url`, `ping_url` and `dashboard_url`.
#[derive(Debug, Clone, Default)]
pub struct AlertSettings {
    /// Receives the alerts.
    pub url: Option<Webhook>,
    /// Is called at intervals, so that a monitor can detect a server that has stopped.
    pub ping: Option<Webhook>,
    /// It has no slash at its end.
    pub dashboard: Option<String>,
}

/// The alert settings, rules and cached state of a namespace.
#[derive(Default)]
pub struct Alerts {
    pub(crate) settings: AlertSettings,
    rules: Mutex<Arc<AlertRules>>,
    changing: tokio::sync::Mutex<()>,
    /// The error of the last request to each URL that fails, by the name of its setting.
    pub(crate) errors: Mutex<BTreeMap<&'static str, String>>,
    pub(crate) deaths: Mutex<BTreeMap<QueueName, Deaths>>,
    pub(crate) missing_limits: Mutex<MissingLimits>,
}

impl Alerts {
    /// Reads the operator's rules from the store.
    pub fn load(settings: AlertSettings, writer: &StoreWriter) -> Result<Alerts, ReadError> {
        Ok(Alerts { settings, rules: Mutex::new(Arc::new(read(writer, RULES)?)), ..Alerts::default() })
    }

    pub(crate) fn rules(&self) -> Arc<AlertRules> {
        Arc::clone(&lock(&self.rules))
    }

    pub(crate) async fn change(
        &self,
        writer: &StoreWriter,
        change: impl FnOnce(&mut AlertRules) -> Result<(), ApiError>,
    ) -> Result<Accepted, ApiError> {
        let _changing = self.changing.lock().await;
        let mut rules = AlertRules::clone(&self.rules());
        change(&mut rules)?;
        writer.write(writes(RULES, &rules), true).await.map_err(unwritten)?;
        *lock(&self.rules) = Arc::new(rules);
        Ok(Accepted::default())
    }
}

pub(crate) fn read<T: DeserializeOwned + Default>(writer: &StoreWriter, name: &str) -> Result<T, ReadError> {
    let Some(json) = writer.store().get(&meta_key(name))? else { return Ok(T::default()) };
    serde_json::from_slice(&json).map_err(|error| ReadError::Damaged(format!("{name}: {error}")))
}

pub(crate) fn writes(name: &str, value: &impl Serialize) -> Vec<Write> {
    let json = serde_json::to_vec(value).expect("the value has only texts and numbers");
    vec![Write::Put { key: meta_key(name), value: json.into() }]
}
