//! A stream in both directions in which a plugin responds once to each request.

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

use crate::Plugin;

/// Each response has the plugin's time limit. Dropping it cancels the stream.
pub struct Conversation<Req, Res> {
    plugin: Plugin,
    requests: mpsc::Sender<Req>,
    responses: Streaming<Res>,
}

impl<Req, Res> Conversation<Req, Res> {
    /// Opens the stream, sends `first` and returns the first response: `None` if the plugin ends
    /// the stream instead.
    ///
    /// # Errors
    /// As [`Plugin::call`].
    pub async fn open<F>(
        plugin: &Plugin,
        first: Option<Req>,
        open: impl FnOnce(Channel, ReceiverStream<Req>) -> F,
    ) -> Result<(Self, Option<Res>), Status>
    where
        F: Future<Output = Result<Response<Streaming<Res>>, Status>>,
    {
        let (requests, queue) = mpsc::channel(1);
        if let Some(first) = first {
            // The queue is empty and open.
            let _ = requests.try_send(first);
        }
        let call = plugin.call(async |channel| {
            let mut responses = open(channel, queue.into()).await?.into_inner();
            Ok((responses.message().await?, responses))
        });
        let (response, responses) = call.await?;
        let conversation = Self {
            plugin: plugin.clone(),
            requests,
            responses,
        };
        Ok((conversation, response))
    }

    /// Sends a request and returns its response: `None` if the plugin ends the stream instead.
    ///
    /// # Errors
    /// As [`Plugin::call`].
    pub async fn exchange(&mut self, request: Req) -> Result<Option<Res>, Status> {
        let call = self.plugin.call(async |_| {
            // If the stream has ended, its status says why.
            let _ = self.requests.send(request).await;
            self.responses.message().await
        });
        call.await
    }
}
