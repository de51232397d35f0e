// A local cluster, a faulty proxy and a scripted server.

import { execFile, spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync } from 'node:fs';
import http from 'node:http';
import net from 'node:net';
import { tmpdir } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

/** Limit for things that must happen eventually. It is reached only if a test fails. */
export const PATIENCE_MS = 90_000;

/** Returns the first true result of `condition`. Errors of a cluster that is not ready count as false. */
export async function eventually(condition) {
  let last;
  for (const deadline = performance.now() + PATIENCE_MS; performance.now() < deadline; await sleep(50)) {
    const result = await (async () => condition())().catch((error) => void (last = error));
    if (result) return result;
  }
  throw new Error(`the condition never held; last error: ${last}`);
}

/** Returns the next `count` items of a generator, and leaves it open. */
export async function take(items, count = Infinity) {
  const taken = [];
  for (let next; taken.length < count && !(next = await items.next()).done;) taken.push(next.value);
  return taken;
}

/** Skips to the first item that satisfies `condition`. */
export async function until(items, condition) {
  for (;;) {
    const { value, done } = await items.next();
    if (done || condition(value)) return value;
  }
}

export async function listen(server, port = 0) {
  await once(server.listen(port, '127.0.0.1'), 'listening');
  return `http://127.0.0.1:${server.address().port}`;
}

/** Returns a base port for `quorate dev`, below the ports that the kernel assigns. */
async function freePortRange() {
  for (;;) {
    const base = 20 * randomInt(500, 1500);
    const servers = Array.from({ length: 20 }, () => net.createServer());
    const bound = await Promise.allSettled(servers.map((server, n) => listen(server, base + n)));
    await Promise.all(servers.map((server) => new Promise((resolve) => server.close(resolve))));
    if (bound.every(({ status }) => status === 'fulfilled')) return base;
  }
}

/** Starts three nodes under `quorate dev`. */
export async function startCluster() {
  const [binary, port] = [process.env.QUORATE_BINARY, await freePortRange()];
  const directory = `${mkdtempSync(`${tmpdir()}/cluster-`)}/dev`;
  // A client without a token finds the owner's there.
  process.env.QUORATE_DEV_DIR = directory;
  const command = ['dev', '--dir', directory, '--port', String(port)];
  const supervisor = spawn(binary, command, { stdio: 'ignore' });
  process.on('exit', () => supervisor.kill());
  const dev = async (...rest) => (await promisify(execFile)(binary, [...command, ...rest])).stdout.trim();
  return {
    dev,
    port,
    urls: [1, 2, 3].map((n) => `http://127.0.0.1:${port + 10 + n}`),
    async ready() {
      for (const node of ['n1', 'n2', 'n3']) await eventually(() => dev(node, 'reg', 'put', 'ready', 'yes'));
    },
    async stop() {
      supervisor.kill();
      await once(supervisor, 'exit');
    },
  };
}

/** Starts a TCP proxy in front of a node, for the duration of a test. Its properties select the faults. */
export async function startProxy(test, upstream) {
  const sockets = new Set();
  const proxy = {
    connections: 0,
    /** A request that contains this reaches the node, and then its connection is closed. */
    dropsAnswerTo: undefined,
    /** A connection is closed after this many bytes of responses. */
    cutsAfter: Infinity,
    /** Requests and responses are discarded. */
    isSilent: false,
    cut: () => sockets.forEach((socket) => socket.destroy()),
  };
  const server = net.createServer({ noDelay: true }, (client) => {
    const node = net.connect({ port: Number(new URL(upstream).port), host: '127.0.0.1', noDelay: true });
    let [drops, relayed] = [false, 0];
    proxy.connections += 1;
    sockets.add(client);
    client.on('error', () => {}).on('close', () => (sockets.delete(client), node.destroy()));
    node.on('error', () => {}).on('close', () => client.end());
    client.on('data', (data) => {
      drops ||= proxy.dropsAnswerTo !== undefined && data.includes(proxy.dropsAnswerTo);
      if (!proxy.isSilent) node.write(data);
    });
    node.on('data', (data) => {
      if (proxy.isSilent) return;
      if (!drops) client.write(data.subarray(0, Math.max(proxy.cutsAfter - relayed, 0)));
      relayed += data.length;
      if (drops || relayed >= proxy.cutsAfter) node.destroy();
    });
  });
  test.after(() => (server.close(), proxy.cut()));
  return Object.assign(proxy, { url: await listen(server) });
}

/** Serves each `[status, content type, body]` once. `ids` has the `Last-Event-ID` of each request. */
export async function scripted(test, ...responses) {
  const ids = [];
  const server = http.createServer((request, response) => {
    ids.push(request.headers['last-event-id']);
    const [status, type, body] = responses.shift();
    request
      .resume()
      .on('end', () => response.writeHead(status, { 'Content-Type': type, Connection: 'close' }).end(body));
  });
  test.after(() => server.close());
  return { url: await listen(server), ids };
}

/** Returns a URL that refuses connections: its port is in use by the client side of a connection. */
export async function deadUrl(test) {
  const server = net.createServer();
  await listen(server);
  const socket = net.connect({ port: server.address().port, host: '127.0.0.1', localAddress: '127.0.0.1' });
  await once(socket, 'connect');
  test.after(() => (socket.end(), server.close()));
  return `http://127.0.0.1:${socket.localPort}`;
}
