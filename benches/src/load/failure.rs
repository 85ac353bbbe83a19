use std::error::Error;

/// Any error. A load treats all of them alike.
pub type Failure = Box<dyn Error + Send + Sync>;
