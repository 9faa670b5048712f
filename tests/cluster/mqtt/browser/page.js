// The part of the driver that runs in the page. mqtt.js acknowledges each message at once.

import mqtt from "/mqtt.js";

const TRY_AGAIN = [0x88, 0x89];
const UNKNOWN = -1;

const inbox = [];
let client;

export function connect({ port, clientId, expiry, password }) {
  client = mqtt.connect(`ws://127.0.0.1:${port}/mqtt`, {
    protocolVersion: 5,
    clientId,
    clean: expiry === 0,
    ...(password && { username: "device", password }),
    properties: { sessionExpiryInterval: expiry, receiveMaximum: 10 },
    reconnectPeriod: 100,
    reconnectOnConnackError: true,
  });
  client.on("message", (_, payload) => inbox.push(payload.toString()));
  client.on("error", (error) => console.log(error.message));
  return new Promise((resolve) => {
    let code = UNKNOWN;
    client.on("packetreceive", (packet) => (code = packet.reasonCode));
    client.on("connect", () => resolve(0));
    client.on("close", () => TRY_AGAIN.includes(code) || resolve(code));
  });
}

function codeOf(error) {
  return typeof error.code === "number" ? error.code : UNKNOWN;
}

export function publish({ messages, qos }) {
  const send = ({ topic, body, properties }) => {
    const options = { qos, properties: { userProperties: properties } };
    return client.publishAsync(topic, body, options).then(() => 0, codeOf);
  };
  return Promise.all(messages.map(send));
}

export function subscribe({ filter, qos }) {
  return client.subscribeAsync(filter, { qos }).then((granted) => granted[0].qos, codeOf);
}

export async function take() {
  if (inbox.length === 0) {
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
  return inbox.splice(0);
}
