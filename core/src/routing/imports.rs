//! The rules for imported queues and exchanges, whose policies can differ from what clients declare.

use super::change::{Planner, check_length};
use super::queues::check_dead_letter_names;
use super::{DeclaredQueue, ExchangeRecord, QueueSettings, RoutingError};
use crate::access::Operation;
use crate::id::QueueName;
use crate::requests::EVENTS_EXCHANGE;

impl Planner<'_> {
    pub(super) fn import_queue(
        &mut self,
        name: &QueueName,
        settings: &QueueSettings,
        declared: &QueueSettings,
    ) -> Result<(), RoutingError> {
        let requester = self.context.requester;
        requester.check(Operation::Declare, None)?;
        let without_policy = (declared != settings).then(|| Box::new(declared.clone()));
        let Some(known) = self.table.queue(name).filter(|known| !known.is_implicit) else {
            if let Some(queue) = self.check_declaration(name, settings, false)? {
                self.put_queue(name, DeclaredQueue { without_policy, ..queue });
            }
            return Ok(());
        };
        self.table.check_unlocked(requester, name)?;
        check_dead_letter_names(settings)?;
        // Either side may leave the queue's type open.
        if let Some(setting) = declared.difference(known.as_declared())
            && known.as_declared().difference(declared).is_some()
        {
            return Err(RoutingError::differs(setting, name.as_str()));
        }
        if known.settings != *settings || known.without_policy != without_policy {
            self.put_queue(
                name,
                DeclaredQueue { settings: settings.clone(), without_policy, ..known.clone() },
            );
        }
        Ok(())
    }

    pub(super) fn import_exchange(
        &mut self,
        name: &str,
        record: &ExchangeRecord,
    ) -> Result<(), RoutingError> {
        self.context.requester.check(Operation::Declare, None)?;
        if let Some(alternate) = &record.alternate {
            self.context.requester.check_forwarding(alternate, None)?;
        }
        self.declare_exchange(name, record)?;
        if let Ok(known) = self.table.exchange(name)
            && known.alternate != record.alternate
        {
            if name == EVENTS_EXCHANGE {
                return Err(RoutingError::Reserved(name.to_owned()));
            }
            check_length("alternate exchange", record.alternate.as_deref().unwrap_or_default())?;
            self.put_exchange(name, ExchangeRecord { internal: known.internal, ..record.clone() });
        }
        Ok(())
    }
}
