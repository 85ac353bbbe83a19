//! The suite against private RabbitMQ nodes, and the program against what is none.

mod alarms;
mod blame;
mod brokers;
mod causes;
mod clients;
mod compare;
mod documents;
mod footprint;
mod fuzz;
mod known;
mod lost;
mod lost_midway;
mod neighbours;
mod other_brokers;
mod policies;
mod program;
mod reports;
mod runner;
mod setting;
mod sizes;
mod support;
mod switched_off;
mod targets;
mod texts;
mod tls;
mod upgrade;
