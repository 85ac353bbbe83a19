// The adapter for amqplib's promise API, and an example for any asynchronous client: see docs/writing-an-adapter.md.
const path = require('node:path');
const readline = require('node:readline');
const amqplib = require('amqplib');

const { version } = require(path.join(require.resolve('amqplib'), '../package.json'));
const OFFERS = ['concurrent-calls', 'confirm-outcomes', 'return-events', 'cancel-events', 'close-events', 'blocked-events'];

/** @typedef {Record<string, any>} Json */

/**
 * What an application would hold for one channel.
 * @typedef {object} Opened
 * @property {amqplib.Channel | amqplib.ConfirmChannel} channel
 * @property {string} mode
 * @property {Map<string, string>} consumerTags by queue
 * @property {Map<number, amqplib.Message>} messages by delivery tag
 */

/** @type {amqplib.ChannelModel} */
let connection;
/** @type {Map<string, Opened>} */
const channels = new Map();

/**
 * One function for each call. It returns what differs from the result `ok`, and throws errors.
 * amqplib has no transactions, so `commit` and `rollback` are missing.
 * @type {Record<string, (call: Json) => Promise<Json | void>>}
 */
const calls = {
  async connect({ host, port, user, password, vhost, heartbeat }) {
    connection = await amqplib.connect({ hostname: host, port, username: user, password, vhost, heartbeat });
    listen(connection, {});
    connection.on('blocked', () => say({ event: 'blocked' }));
    connection.on('unblocked', () => say({ event: 'unblocked' }));
  },

  async open({ channel: name, mode }) {
    if (mode === 'tx') return { result: 'unsupported' };
    const channel = await (mode === 'confirm' ? connection.createConfirmChannel() : connection.createChannel());
    channels.set(name, { channel, mode, consumerTags: new Map(), messages: new Map() });
    listen(channel, { channel: name });
    channel.on('return', ({ content }) => say({ event: 'return', channel: name, body: content.toString('hex') }));
  },

  async declare({ channel: name, queue }) {
    const { messageCount } = await find(channels, name).channel.assertQueue(queue);
    return { messages: messageCount };
  },

  async publish({ channel: name, exchange, routing_key: routingKey, mandatory, body, message_id: messageId, headers }) {
    const { channel, mode } = find(channels, name);
    const content = Buffer.from(body, 'hex');
    const options = { mandatory, messageId, headers };
    if (mode !== 'confirm') {
      channel.publish(exchange, routingKey, content, options);
      return;
    }
    const error = await new Promise((resolve) => channel.publish(exchange, routingKey, content, options, resolve));
    if (!error) return { result: 'acked' };
    // Only this text tells a nack from a closed channel.
    if (error.message === 'message nacked') return { result: 'nacked' };
    throw error;
  },

  async consume({ channel: name, queue }) {
    const opened = find(channels, name);
    const { consumerTag } = await opened.channel.consume(queue, (message) => {
      if (message === null) say({ event: 'cancelled', channel: name, queue });
      else say({ event: 'delivery', channel: name, queue, message: receive(opened, message) });
    });
    opened.consumerTags.set(queue, consumerTag);
  },

  async cancel({ channel: name, queue }) {
    const { channel, consumerTags } = find(channels, name);
    await channel.cancel(find(consumerTags, queue));
  },

  async get({ channel: name, queue }) {
    const opened = find(channels, name);
    const message = await opened.channel.get(queue);
    return { message: message ? receive(opened, message) : null };
  },

  async ack({ channel: name, tag, multiple }) {
    const { channel, messages } = find(channels, name);
    channel.ack(find(messages, tag), multiple);
  },

  async reject({ channel: name, tag, requeue }) {
    const { channel, messages } = find(channels, name);
    channel.reject(find(messages, tag), requeue);
  },

  async close_channel({ channel: name }) {
    await find(channels, name).channel.close();
  },

  async close() {
    await connection.close();
  },
};

/**
 * Adds the listeners that a connection and a channel both need. Without one for `error`, Node.js ends the process.
 * @param {NodeJS.EventEmitter} emitter
 * @param {Json} subject the fields that name it in an event
 */
function listen(emitter, subject) {
  emitter.on('error', console.error);
  emitter.on('handler-error', (error) => {
    console.error(error);
    if (!isFromAmqplib(error)) say({ event: 'mistake', text: error.stack });
  });
  emitter.on('close', () => say({ event: 'closed', ...subject }));
}

/**
 * Keeps a message for `ack` and `reject`, and describes it for the suite.
 * @param {Opened} opened
 * @param {amqplib.Message} message
 * @returns {Json}
 */
function receive(opened, message) {
  const { fields, properties, content } = message;
  opened.messages.set(fields.deliveryTag, message);
  return {
    tag: fields.deliveryTag,
    redelivered: fields.redelivered,
    routing_key: fields.routingKey,
    message_id: properties.messageId,
    headers: toJson(properties.headers),
    body: content.toString('hex'),
  };
}

/**
 * @param {any} value a header's value, as amqplib has decoded it
 * @returns {any}
 */
function toJson(value) {
  if (value === null || typeof value !== 'object') return value;
  if (Buffer.isBuffer(value)) return { bytes: value.toString('hex') };
  if (Array.isArray(value)) return value.map(toJson);
  if (value['!'] === 'timestamp') return value.value;
  if (value['!'] === 'decimal') return value.value.digits / 10 ** value.value.places;
  return Object.fromEntries(Object.entries(value).map(([name, item]) => [name, toJson(item)]));
}

/**
 * Throws here if the key is unknown, so that amqplib is not blamed for an `undefined`.
 * @template K, V
 * @param {Map<K, V>} map
 * @param {K} key
 * @returns {V}
 */
function find(map, key) {
  if (!map.has(key)) throw new Error(`the adapter does not know ${key}`);
  return map.get(key);
}

/**
 * Tells an error of the client from a mistake of this adapter, by where it was thrown.
 * @param {Error} error
 * @returns {boolean}
 */
function isFromAmqplib(error) {
  const origin = error.stack.split('\n').find((line) => /^ +at /.test(line) && !line.includes('node:'));
  return !origin?.includes(__filename);
}

/**
 * @param {Error & {code?: number | string}} error
 * @returns {Json}
 */
function failure(error) {
  if (!isFromAmqplib(error)) return { result: 'mistake', text: error.stack };
  // The code of a socket's error is a text, such as ECONNRESET.
  return { result: 'error', text: error.message, code: typeof error.code === 'number' ? error.code : undefined };
}

/** @param {Json} fields */
function say(fields) {
  console.log(JSON.stringify(fields));
}

const input = readline.createInterface({ input: process.stdin });
input.on('close', () => process.exit());
// Node.js does not wait for an async listener, so each call starts at once.
input.on('line', async (line) => {
  const call = JSON.parse(line);
  const result = Object.hasOwn(calls, call.call) ? await calls[call.call](call).catch(failure) : { result: 'unsupported' };
  say({ id: call.id, result: 'ok', ...result });
});
say({ event: 'ready', client: `amqplib ${version}`, offers: OFFERS });
