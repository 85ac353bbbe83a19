//! What an error says, and what the client makes of the broker's reply text.

mod causes;
mod reply_texts;
