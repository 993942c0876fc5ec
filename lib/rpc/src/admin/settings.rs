//! The settings of running stores and schedulers.

use proto::tinykvext::settings_client::SettingsClient;
use proto::tinykvext::{ChangeSettingRequest, ListSettingsRequest};
use tonic::{Response, Status};

use super::{Admin, error};
use crate::dial::{Connection, dial, url};
use crate::error::Result;
use crate::exchange::unary;
use crate::failure::Failure;

impl Admin {
    /// Returns the certificates of this client.
    pub fn security(&self) -> &security::Security {
        &self.requests.config.security
    }

    /// Returns the effective settings of the server at an address, as a configuration file with the origin of each
    /// value. The client tries only once.
    pub async fn settings(&self, address: &str) -> Result<String> {
        let list = async |mut client: SettingsClient<Connection>| {
            client.list_settings(ListSettingsRequest {}).await
        };
        let listed = self.ask_server(address, list).await;
        let listed = listed.map_err(|failure| error("list the settings", address, &failure))?;
        Ok(listed.settings)
    }

    /// Changes a setting of the server at an address, until it restarts. The client tries only once.
    pub async fn change_setting(&self, address: &str, name: &str, value: &str) -> Result<()> {
        let request = ChangeSettingRequest { name: name.to_owned(), value: value.to_owned() };
        let change =
            async |mut client: SettingsClient<Connection>| client.change_setting(request).await;
        let changed = self.ask_server(address, change).await;
        changed.map_err(|failure| error("change the setting", address, &failure))?;
        Ok(())
    }

    async fn ask_server<T>(
        &self,
        address: &str,
        ask: impl AsyncFnOnce(SettingsClient<Connection>) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        let config = &self.requests.config;
        let url = url(address)?;
        let channel = dial(&url, config).await?;
        unary(config.store_timeout, ask(SettingsClient::new(channel))).await
    }
}
