// A relay made of the npm packages @nostr-relay/*, in memory, on a port of the system's choosing. With
// DEMAND_AUTH in its environment, events are taken from authenticated clients alone.
const { WebSocketServer } = require('ws');
const { NostrRelay } = require('@nostr-relay/core');
const { Validator } = require('@nostr-relay/validator');
const { EventRepositorySqlite } = require('@nostr-relay/event-repository-sqlite');

async function main() {
  const events = new EventRepositorySqlite(':memory:');
  await events.init();
  const server = new WebSocketServer({ host: '127.0.0.1', port: 0 });
  const relay = new NostrRelay(events, { hostname: '127.0.0.1', filterResultCacheTtl: 0 });
  const validator = new Validator();
  server.on('connection', (socket) => {
    relay.handleConnection(socket);
    socket.on('close', () => relay.handleDisconnect(socket));
    socket.on('message', async (data) => {
      try {
        const message = await validator.validateIncomingMessage(data);
        if (message[0] === 'EVENT' && process.env.DEMAND_AUTH && !relay.isAuthorized(socket)) {
          socket.send(JSON.stringify(['OK', message[1].id, false, 'auth-required: who are you?']));
        } else {
          await relay.handleMessage(socket, message);
        }
      } catch (error) {
        socket.send(JSON.stringify(['NOTICE', String(error.message)]));
      }
    });
  });
  server.on('listening', () => console.log(server.address().port));
}

main();
