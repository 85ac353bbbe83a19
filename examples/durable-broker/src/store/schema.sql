-- A commit appends to the log, and returns after the sync. macOS also needs `fullfsync` for that.
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA fullfsync = ON;
PRAGMA foreign_keys = ON;

BEGIN;

-- Names are blobs, because a client may send any bytes.
CREATE TABLE IF NOT EXISTS exchanges (
    name    BLOB PRIMARY KEY,
    kind    TEXT NOT NULL,
    durable INTEGER NOT NULL
);

CREATE TABLE IF NOT EXISTS queues (
    id          INTEGER PRIMARY KEY AUTOINCREMENT,
    name        BLOB NOT NULL UNIQUE,
    durable     INTEGER NOT NULL,
    auto_delete INTEGER NOT NULL,
    -- The client that has declared the queue as exclusive.
    owner       INTEGER,
    -- How many of its entries are ready. The triggers below count them.
    ready       INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX IF NOT EXISTS queues_by_owner ON queues (owner);

CREATE TABLE IF NOT EXISTS bindings (
    exchange    BLOB NOT NULL REFERENCES exchanges ON DELETE CASCADE,
    queue       INTEGER NOT NULL REFERENCES queues ON DELETE CASCADE,
    routing_key BLOB NOT NULL,
    arguments   BLOB NOT NULL,
    PRIMARY KEY (exchange, queue, routing_key, arguments)
);
-- SQLite does not index foreign keys by itself, and would read all bindings to delete one queue.
CREATE INDEX IF NOT EXISTS bindings_by_queue ON bindings (queue);

-- A message is stored once, however many queues it is in.
CREATE TABLE IF NOT EXISTS messages (
    id     INTEGER PRIMARY KEY,
    stored BLOB NOT NULL
);

-- The place of a message in a queue. AUTOINCREMENT never reuses an id, so a late ack for a deleted
-- queue cannot remove another message.
CREATE TABLE IF NOT EXISTS entries (
    id          INTEGER PRIMARY KEY AUTOINCREMENT,
    queue       INTEGER NOT NULL REFERENCES queues ON DELETE CASCADE,
    message     INTEGER NOT NULL,
    size        INTEGER NOT NULL,
    -- 0 while a client has the message.
    ready       INTEGER NOT NULL DEFAULT 1,
    redelivered INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX IF NOT EXISTS entries_by_queue ON entries (queue, ready, id);
CREATE INDEX IF NOT EXISTS entries_by_message ON entries (message);

CREATE TRIGGER IF NOT EXISTS entry_added AFTER INSERT ON entries BEGIN
    UPDATE queues SET ready = ready + 1 WHERE id = new.queue;
END;

CREATE TRIGGER IF NOT EXISTS entry_changed AFTER UPDATE OF ready ON entries BEGIN
    UPDATE queues SET ready = ready + new.ready - old.ready WHERE id = new.queue;
END;

CREATE TRIGGER IF NOT EXISTS entry_removed AFTER DELETE ON entries BEGIN
    UPDATE queues SET ready = ready - old.ready WHERE id = old.queue;
    DELETE FROM messages
    WHERE id = old.message AND NOT EXISTS (SELECT 1 FROM entries WHERE message = old.message);
END;

INSERT OR IGNORE INTO exchanges VALUES
    (CAST('amq.direct' AS BLOB), 'direct', 1),
    (CAST('amq.fanout' AS BLOB), 'fanout', 1),
    (CAST('amq.topic' AS BLOB), 'topic', 1),
    (CAST('amq.headers' AS BLOB), 'headers', 1),
    (CAST('amq.match' AS BLOB), 'headers', 1);

-- Recovery: drop what does not outlive the broker, and requeue what clients had not settled.
DELETE FROM exchanges WHERE NOT durable;
DELETE FROM queues WHERE NOT durable OR owner IS NOT NULL;
UPDATE entries SET ready = 1, redelivered = 1 WHERE NOT ready;

COMMIT;
