//! Requests and replies over RabbitMQ's direct reply-to, on a private node. A server squares numbers, and a client
//! sends it many requests at once. The replies go directly to the client's channel, without a queue.

#![allow(clippy::print_stdout, reason = "printing is what this example is for")]

use std::collections::HashMap;
use std::error::Error;
use std::time::Duration;

use amqp_client::{
    Channel, ConfirmChannel, Connection, Consume, Consumer, DIRECT_REPLY_TO, Delivery, Message,
    Outcome, QueueDeclare,
};
use amqp_tests::rabbitmq::{Broker, Version};
use tokio::time::timeout;

/// The queue for requests.
const SQUARES: &str = "rpc.square";

/// How long a reply may take. A request that no server has taken by then expires too.
const PATIENCE: Duration = Duration::from_secs(5);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let broker = Broker::start(Version::V4_0).await;
    let server = Connection::open(broker.uri()).await?;
    let channel = server.open_channel().await?;
    channel.queue_declare(QueueDeclare::new(SQUARES)).await?;
    let serving = tokio::spawn(async move {
        if let Err(error) = serve(channel).await {
            println!("the server has stopped: {error}");
        }
    });

    let connection = Connection::open(broker.uri()).await?;
    let mut client = Client::new(&connection).await?;
    let questions: Vec<String> = ["2", "12", "1000", "many"].map(String::from).into();
    for (question, answer) in client.ask(&questions).await? {
        println!("{question} squared is {answer}");
    }
    connection.close().await?;
    serving.abort();
    server.close().await?;
    Ok(())
}

/// Answers requests until the channel ends.
async fn serve(channel: Channel) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut questions = channel.consume(Consume::new(SQUARES).prefetch(10)).await?;
    while let Some(question) = questions.next().await {
        let question = question?;
        answer(&channel, &question).await?;
        // The request is acked after the reply. If this process dies before, another server handles the request.
        question.ack()?;
    }
    Ok(())
}

async fn answer(
    channel: &Channel,
    question: &Delivery,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let asked = question.properties();
    let (Some(reply_to), Some(id)) = (asked.reply_to, asked.correlation_id) else {
        return Ok(()); // It does not say where to.
    };
    let number = std::str::from_utf8(question.body()).map(str::parse::<u64>);
    let answer = match number {
        Ok(Ok(number)) => (u128::from(number).pow(2)).to_string(),
        Ok(Err(_)) | Err(_) => "not a question".to_owned(),
    };
    // The reply goes to the channel of the request. If that has closed, nobody waits for the reply.
    let answer = Message::new(answer).correlation_id(id.into_owned());
    channel.publish("", reply_to.into_owned(), answer).await?;
    Ok(())
}

/// Sends the requests over one channel, because replies go to the channel on which their request was published.
struct Client {
    channel: ConfirmChannel,
    replies: Consumer,
    asked: u64,
}

impl Client {
    async fn new(connection: &Connection) -> Result<Self, amqp_client::Error> {
        let channel = connection.open_channel().await?.confirm_select().await?;
        // The consumer must exist before the first request. Otherwise the broker refuses the request.
        let replies = channel.consume(Consume::direct_reply_to()).await?;
        Ok(Client {
            channel,
            replies,
            asked: 0,
        })
    }

    /// Sends all requests at once. Replies come in any order, and are matched to their requests by id.
    async fn ask(&mut self, questions: &[String]) -> Result<Vec<(String, String)>, Box<dyn Error>> {
        let mut open = HashMap::new();
        for question in questions {
            self.asked += 1;
            let id = format!("question-{}", self.asked);
            let message = Message::new(question.clone())
                .reply_to(DIRECT_REPLY_TO)
                .correlation_id(id.clone())
                .ttl(PATIENCE)
                .mandatory();
            // If the outcome is not an ack, no server has the request, or it is unknown. There may be no reply.
            match self.channel.publish("", SQUARES, message).await?.await {
                Outcome::Acked => open.insert(id, question.clone()),
                other => return Err(format!("not asked: {other:?}").into()),
            };
        }
        let mut answers = Vec::new();
        while !open.is_empty() {
            let reply = timeout(PATIENCE, self.replies.next()).await?;
            let reply = reply.ok_or("the consumer has ended")??;
            let id = reply.properties().correlation_id.unwrap_or_default();
            // Replies to requests that have timed out are ignored.
            if let Some(question) = open.remove(&*id.to_string_lossy()) {
                answers.push((question, String::from_utf8_lossy(reply.body()).into_owned()));
            }
        }
        Ok(answers)
    }
}
