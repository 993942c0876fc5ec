//! Generates the clients and the servers, each with a codec of their own.

use prost_build::{Service, ServiceGenerator};

pub(crate) struct Generator([Box<dyn ServiceGenerator>; 2]);

impl Default for Generator {
    fn default() -> Self {
        let builder = || tonic_prost_build::configure().build_transport(false);
        let clients = builder().build_server(false).codec_path("crate::codec::ClientCodec");
        let servers = builder().build_client(false).codec_path("crate::codec::ServerCodec");
        Generator([clients.service_generator(), servers.service_generator()])
    }
}

impl ServiceGenerator for Generator {
    fn generate(&mut self, service: Service, code: &mut String) {
        self.0.iter_mut().for_each(|side| side.generate(service.clone(), code));
    }

    fn finalize(&mut self, code: &mut String) {
        self.0.iter_mut().for_each(|side| side.finalize(code));
    }
}
